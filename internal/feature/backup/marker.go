package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// A mount point without its storage is an ordinary, writable directory. A directory therefore receives WAL, backups or
// dumps only if it has the cluster's marker: an empty file whose name has a random value, which is also in the store.

// MarkersKey holds the markers. It has the prefix of the keys that survive pgha-agent recover.
const MarkersKey storekey.Key[Markers] = "pgha/archive/markers"

// Markers is the value of MarkersKey.
type Markers struct {
	// Values maps each directory that the cluster has used to the value of its marker.
	Values map[string]string `json:"values,omitempty"`
	// Established is true once all configured directories have had a marker. Before, the cluster may have stored files
	// in a directory without one.
	Established bool `json:"established,omitempty"`
}

const (
	markerPrefix = "pgha-marker-"
	// MarkerLength is the number of hexadecimal digits in the value of a marker.
	MarkerLength = 16
	// markerTimeout limits an access to a directory, which blocks while an NFS server is down.
	markerTimeout = 25 * time.Second
)

// MarkerPath returns the path of a cluster's marker in dir.
func MarkerPath(dir, scope, value string) string {
	return filepath.Join(dir, markerPrefix+value+"-"+url.PathEscape(scope))
}

// WriteMarker durably creates a marker, and its directory if that is missing.
func WriteMarker(path string) error {
	dir := filepath.Dir(path)
	return fsutil.Sequence(
		func() error { return os.MkdirAll(dir, 0o750) },
		func() error { return os.WriteFile(path, nil, 0o600) },
		func() error { return fsutil.Sync(dir) },
	)
}

// findMarker returns the value of a cluster's marker in dir, or "" if there is none.
func findMarker(dir, scope string) (string, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	for _, e := range entries {
		value, _, _ := strings.Cut(strings.TrimPrefix(e.Name(), markerPrefix), "-")
		if len(value) == MarkerLength && filepath.Join(dir, e.Name()) == MarkerPath(dir, scope, value) {
			return value, nil
		}
	}
	return "", err
}

// ErrUnmarked means that no leader has given a directory its marker yet.
var ErrUnmarked = errors.New("has no marker of this cluster yet")

// ErrMarkerMissing means that a directory is not the storage that the cluster has used.
var ErrMarkerMissing = errors.New("may not be mounted")

const markerRemedy = "mount the same shared storage there on all members; if you have emptied or replaced it on " +
	"purpose, run pghactl backup adopt"

// Destination is where a Job stores its files.
type Destination struct {
	// Directory returns the configured directory, or "" if there is none.
	Directory func() string
	// Holds reports whether the directory has the result of the job's last successful run.
	Holds func(ctx context.Context, last backupclient.JobStatus) (bool, error)
	// Expiring returns what the next run would delete under other settings.
	Expiring func(ctx context.Context, next config.Backup) Deletion
}

func (j Job) storesIn(dir string) bool {
	return j.Destination != nil && j.Destination.Directory() == dir
}

func (m *Manager) scope() string { return m.host.Settings().Config.Scope }

// checkMarkers returns an error unless each repository that is a directory has its marker.
func (m *Manager) checkMarkers(ctx context.Context, tool repo.Tool) error {
	for _, name := range tool.Repos() {
		if err := m.CheckMarker(ctx, tool.Directory(name)); err != nil {
			return err
		}
	}
	return nil
}

// directories returns the configured repositories and destinations that are directories.
func (m *Manager) directories() (dirs []string) {
	if tool := m.Tool(); tool != nil {
		for _, name := range tool.Repos() {
			dirs = append(dirs, tool.Directory(name))
		}
	}
	for _, j := range m.jobs {
		if j.Destination != nil {
			dirs = append(dirs, j.Destination.Directory())
		}
	}
	slices.Sort(dirs)
	return slices.DeleteFunc(slices.Compact(dirs), func(dir string) bool { return dir == "" })
}

// Marker returns the path of the marker that dir must have. If none is known, no file has that path.
func (m *Manager) Marker(dir string) (path string, known bool) {
	markers, _ := MarkersKey.In(m.host.Snapshot())
	value, known := markers.Values[dir]
	return MarkerPath(dir, m.scope(), cmp.Or(value, "unknown")), known
}

// CheckMarker returns an error unless dir is "" or has the cluster's marker. On the leader, it first marks a
// directory that the cluster has not used before.
func (m *Manager) CheckMarker(ctx context.Context, dir string) error {
	if dir == "" {
		return nil
	}
	if _, known := m.Marker(dir); !known {
		if m.host.Member.LeaderFor() <= 0 || !m.host.Member.State().Running {
			return fmt.Errorf("directory %s %w", dir, ErrUnmarked)
		}
		if err := m.mark(ctx, dir); err != nil {
			return err
		}
	}
	path, _ := m.Marker(dir)
	_, err := m.access(ctx, "check "+path, func() (string, error) {
		_, err := os.Lstat(path)
		return "", err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return errhint.With(fmt.Errorf("directory %s lacks the file %s, and %w", dir, filepath.Base(path),
			ErrMarkerMissing), markerRemedy)
	}
	return withAccessHint(err, dir)
}

func withAccessHint(err error, dir string) error {
	if errors.Is(err, fs.ErrPermission) {
		return errhint.With(err, "give PostgreSQL's system user write access to %s and everything in it", dir)
	}
	return err
}

// leftToMarkers reports whether an error of CheckMarker is for watchMarkers to report. The other failures of a standby
// show in its test of write access.
func (m *Manager) leftToMarkers(err error) bool {
	return errors.Is(err, ErrMarkerMissing) || errors.Is(err, ErrUnmarked) || err != nil && m.host.Member.LeaderFor() > 0
}

// access runs f, and stops waiting for it after markerTimeout. Concurrent calls with the same description share one
// run, so that storage that hangs blocks only one thread.
func (m *Manager) access(ctx context.Context, description string, f func() (string, error)) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, markerTimeout, fmt.Errorf("no response within %s", markerTimeout))
	defer cancel()
	var err error
	select {
	case r := <-m.accessing.DoChan(description, func() (any, error) { return f() }):
		if value, _ := r.Val.(string); r.Err == nil {
			return value, nil
		}
		err = r.Err
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	return "", fmt.Errorf("could not %s: %w", description, err)
}

// mark records the cluster's marker in dir, which it creates unless init or a former cluster of this name has.
func (m *Manager) mark(ctx context.Context, dir string) error {
	if err := m.checkRecordedFiles(ctx, dir); err != nil {
		return err
	}
	readOnly := m.opt.Server().StandbyCluster
	forJob := slices.ContainsFunc(m.jobs, func(j Job) bool { return j.storesIn(dir) })
	value, err := m.access(ctx, "mark the directory "+dir, func() (string, error) {
		value, err := findMarker(dir, m.scope())
		if value != "" || err != nil || readOnly {
			return value, err
		}
		if _, err := os.Stat(filepath.Dir(dir)); err != nil && forJob { // pgha-dump creates no parent either
			return "", err
		}
		random := make([]byte, MarkerLength/2)
		_, _ = rand.Read(random) // it never fails
		value = hex.EncodeToString(random)
		return value, WriteMarker(MarkerPath(dir, m.scope(), value))
	})
	if err != nil {
		return withAccessHint(err, dir)
	} else if value == "" {
		return fmt.Errorf("directory %s %w", dir, ErrUnmarked)
	}
	return m.updateMarkers(ctx, func(markers *Markers) {
		if markers.Values == nil {
			markers.Values = map[string]string{}
		}
		markers.Values[dir] = cmp.Or(markers.Values[dir], value)
	})
}

// updateMarkers adds to the markers in the store, and waits until the member's snapshot has the addition.
func (m *Manager) updateMarkers(ctx context.Context, add func(*Markers)) error {
	ctx, cancel := context.WithTimeout(ctx, markerTimeout)
	defer cancel()
	want, err := MarkersKey.Update(ctx, m.host.Store, add)
	for err == nil {
		seen, _ := MarkersKey.In(m.host.Snapshot())
		if len(seen.Values) >= len(want.Values) && (seen.Established || !want.Established) {
			break
		}
		err = wait.For(ctx, 20*time.Millisecond)
	}
	return err
}

// checkRecordedFiles returns an error if the cluster has stored backups or dumps in dir before it had markers, and they
// are not there now.
func (m *Manager) checkRecordedFiles(ctx context.Context, dir string) error {
	snapshot := m.host.Snapshot()
	if markers, _ := MarkersKey.In(snapshot); markers.Established {
		return nil
	}
	lacking := errhint.With(fmt.Errorf("directory %s lacks the cluster's last backup, and %w", dir, ErrMarkerMissing),
		markerRemedy)
	s, tool := readState(snapshot), m.Tool()
	for name, r := range s.Repos {
		if tool == nil || !slices.Contains(tool.Repos(), name) || tool.Directory(name) != dir ||
			r.Location != "" && tool.Location(name) != r.Location {
			continue
		}
		c, err := tool.Backups(ctx, name)
		if !slices.ContainsFunc(c.Backups, func(b backupapi.Backup) bool { return !b.Stop.Before(r.LastFull) }) {
			return cmp.Or(err, lacking)
		}
	}
	for _, j := range m.jobs {
		if !j.storesIn(dir) || s.Jobs[j.Kind].LastSuccess.IsZero() {
			continue
		}
		if holds, err := j.Destination.Holds(ctx, s.Jobs[j.Kind]); !holds {
			return cmp.Or(err, lacking)
		}
	}
	return nil
}

// Remark writes the markers that are missing in the leader's directories, with their former values, and reports whether
// there was any. The operator has confirmed that the directories are the right storage.
func (m *Manager) Remark(ctx context.Context) (changed bool, _ error) {
	for _, dir := range m.directories() {
		err := m.CheckMarker(ctx, dir)
		if !errors.Is(err, ErrMarkerMissing) {
			continue // any other failure is reported as a problem, and concerns only this directory
		}
		changed = true
		if path, known := m.Marker(dir); known {
			_, err = m.access(ctx, "write "+path, func() (string, error) { return "", WriteMarker(path) })
		} else if err = m.establish(ctx); err == nil {
			err = m.mark(ctx, dir)
		}
		if err != nil {
			return changed, err
		}
	}
	return changed, nil
}

func (m *Manager) establish(ctx context.Context) error {
	return m.updateMarkers(ctx, func(markers *Markers) { markers.Established = true })
}

// markerGrace is the number of checks that a standby may miss a marker, because NFS clients cache directories.
const markerGrace = 2

// watchMarkers reports the directories that lack their marker. It runs on every member, so that storage that is not
// shared or not mounted shows before a failover.
func (m *Manager) watchMarkers(ctx context.Context, env feature.Env) error {
	misses := 0
	configured := func() bool { return m.Settings().Archives() || m.Settings().Logical != nil }
	for range env.Every(ctx, recheckInterval, configured) {
		leads := env.Member.LeaderFor() > 0
		var problems []problem.Problem
		marked := leads && configured()
		for _, dir := range m.directories() {
			err := m.CheckMarker(ctx, dir)
			marked = marked && err == nil
			if m.leftToMarkers(err) && !errors.Is(err, ErrUnmarked) && ctx.Err() == nil {
				problems = append(problems, markerProblem(err, leads))
			}
		}
		if markers, _ := MarkersKey.In(env.Snapshot()); marked && !markers.Established {
			_ = m.establish(ctx) // the next round tries again
		}
		if misses++; len(problems) == 0 {
			misses = 0
		}
		if !leads && (misses <= markerGrace || !m.opt.Server().MayLead) {
			problems = nil
		}
		env.Problems.Set("markers", problems...)
	}
	return nil
}

func markerProblem(err error, leads bool) problem.Problem {
	remedy := cmp.Or(errhint.Of(err), "check that the storage is mounted, and responds")
	if leads {
		return Codes().New(BackupRepositoryUnusable, "this member stores nothing there: %v", err).
			About(problem.Repository, "").WithRemedy("%s", remedy)
	}
	return Codes().New(BackupRepositoryNotShared, "this member could store nothing there as the leader: %v", err).
		WithRemedy("%s", remedy)
}
