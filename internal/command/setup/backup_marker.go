package setup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/hostfile"
)

// This file proves that the hosts share a repository that is a directory. The first host writes the cluster's marker,
// which the leader later records in the store. The others must find it.

// newBackupMarker returns the value of the marker that the first host writes, or "" if the repository needs none. It
// follows from the secret, so a repeated init leaves only one marker.
func newBackupMarker(h *hostfile.Host, backups config.Backup) string {
	tool := backups.PgBackRest
	if h.Backup == "" || tool == nil || tool.Repos[0].Volume == nil {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte("backup marker "+h.Secrets[0])))[:backup.MarkerLength]
}

// tokenMarkers returns the value of the token's marker by directory.
func (r repository) tokenMarkers() map[string]string {
	values := map[string]string{}
	if r.host.BackupMarker != "" {
		values[r.backup.PgBackRest.Global["repo1-path"]] = r.host.BackupMarker
	}
	return values
}

// clusterMarkers returns the markers of the running cluster, or tokenMarkers if it has none.
func (r repository) clusterMarkers(ctx context.Context) map[string]string {
	values := r.tokenMarkers()
	_ = withCluster(r.host, func(_ *admin.Client, store dcs.Store) error { // the other checks of --join report a failure
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		snapshot, err := store.Load(ctx)
		if markers, ok := backup.MarkersKey.In(snapshot); ok {
			values = markers.Values
		}
		return err
	})
	return values
}

// markerPaths returns the markers that the directories of tool must have.
func (r probeRequest) markerPaths(tool repo.Tool) (paths []string) {
	for _, name := range tool.Repos() {
		if dir := tool.Directory(name); dir != "" && r.Markers[dir] != "" {
			paths = append(paths, backup.MarkerPath(dir, r.Cluster, r.Markers[dir]))
		}
	}
	return paths
}

// findMarkers returns a result with a problem unless all markers exist.
func (r probeRequest) findMarkers(tool repo.Tool, hint string) probeResult {
	for _, path := range r.markerPaths(tool) {
		if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
			return probeResult{
				Problem: "this host does not share the directory with the others: it lacks the cluster's file " + path,
				Hint: "mount the same storage there on all hosts\n" +
					"if it was not mounted on the first host, mount it, and run pghactl backup adopt there",
			}
		} else if err != nil {
			return probeResult{Problem: "could not read the repository: " + err.Error(), Hint: hint}
		}
	}
	return probeResult{}
}

// writeMarkers creates the markers on the first host.
func (r probeRequest) writeMarkers(tool repo.Tool) error {
	for _, path := range r.markerPaths(tool) {
		if err := backup.WriteMarker(path); err != nil {
			return err
		}
	}
	return nil
}
