package setup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// This file proves that the hosts share a repository that is a directory. The first host writes the cluster's marker,
// which the leader later records in the store. The others must find it.

// chooseBackupMarker sets the value of the marker on the first host. It follows from the secret, so a repeated init
// leaves only one marker.
func (p *plan) chooseBackupMarker() {
	if p.first {
		p.BackupMarker = ""
	}
	if tool := p.backup.PgBackRest; p.first && p.Backup != "" && tool != nil && tool.Repos[0].Volume != nil {
		p.BackupMarker = fmt.Sprintf("%x", sha256.Sum256([]byte("backup marker "+p.Secrets[0])))[:backup.MarkerLength]
	}
}

// backupMarkers returns the values of the markers by directory. The token's applies unless a running cluster has its own.
func (p *plan) backupMarkers(ctx context.Context) map[string]string {
	values := map[string]string{}
	if p.BackupMarker != "" {
		values[p.backup.PgBackRest.Global["repo1-path"]] = p.BackupMarker
	}
	if !p.flags.Join {
		return values
	}
	_ = p.withCluster(func(_ *admin.Client, store dcs.Store) error { // the other checks of --join report a failure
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
