package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// This file clears what a crash or a deleted data directory leaves behind and PostgreSQL refuses to overwrite.

// lockWriteTime is how long a starting server may take to fill a lock file that it has created.
const lockWriteTime = 2 * time.Second

// RemoveStaleLock removes a lock file if the server's output shows that this is why it exited, and no other server uses
// the file. A power loss can leave it empty or filled with garbage, and after a reboot its PID can belong to another
// process. It reports whether another start is worthwhile.
func (s *Server) RemoveStaleLock(ctx context.Context, output string) bool {
	m := regexp.MustCompile(`lock file "([^"]+)" (?:is empty|already exists)|bogus data in lock file "([^"]+)"`).
		FindStringSubmatch(output)
	if m == nil {
		return false
	}
	path := m[1] + m[2]
	if !filepath.IsAbs(path) {
		path = s.Data.Path(path)
	}
	st, err := os.Lstat(path)
	if err != nil || time.Since(st.ModTime()).Abs() < lockWriteTime || s.Data.RequireStopped() != nil ||
		path != s.Data.Path("postmaster.pid") && !s.staleSocketLock(ctx, path) {
		return false
	}
	if err := fsutil.Remove(path); err != nil {
		s.log.Warn("could not remove a stale lock file; remove it manually", zap.String("path", path), zap.Error(err))
		return false
	}
	s.log.Warn("removed a stale lock file that prevented the start of PostgreSQL", zap.String("path", path))
	return true
}

// staleSocketLock reports whether path is the lock file of a Unix socket on which no server listens, and does not name
// the data directory of another server, which may be starting.
func (s *Server) staleSocketLock(ctx context.Context, path string) bool {
	socket, isLock := strings.CutSuffix(path, ".lock")
	if !isLock || !strings.HasPrefix(filepath.Base(path), ".s.PGSQL.") { // the path comes from the log
		return false
	}
	content, err := fsutil.ReadSmall(path, fsutil.SmallFileMax)
	if err != nil {
		return false
	}
	if lines := strings.Split(string(content), "\n"); len(lines) > 2 && !sameFile(lines[1], s.opt.DataDir) {
		if _, err := os.Stat(filepath.Join(lines[1], "postmaster.pid")); !errors.Is(err, os.ErrNotExist) {
			return false
		}
	}
	conn, err := (&net.Dialer{Timeout: localConnectTimeout}).DialContext(ctx, "unix", socket)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, os.ErrNotExist)
}

// target is a directory that a clone fills. link is the corresponding path in the source's data directory.
type target struct {
	datadir.Target
	link string
}

// targets returns the WAL and tablespace directories outside the data directory that are filled with these options.
func (s *Server) targets(spaces []tablespace, options []Option) (out []target) {
	for _, o := range options {
		if o.Name == "waldir" {
			out = append(out, target{datadir.Target{Path: o.Value, WAL: true}, "pg_wal"})
		}
	}
	for _, sp := range spaces {
		if dir := mappedLocation(sp.Location, options); !s.Data.Contains(dir) {
			out = append(out, target{datadir.Target{Path: dir}, "pg_tblspc/" + sp.ID})
		}
	}
	return out
}

// isOrphan reports whether t holds only files of a former data directory, which preserveOrphans would move away. src is
// the zero Source for initdb. It returns an error if it cannot determine whether src uses t.
func (s *Server) isOrphan(ctx context.Context, src Source, t target) (bool, error) {
	major, err := s.programMajor(ctx, "postgres")
	entries, _ := os.ReadDir(t.Path)
	orphan := err == nil && len(entries) > 0 && datadir.IsOrphan(t.Target, major)
	if !orphan || src.Host == "" {
		return orphan, nil
	}
	shared, err := s.sharesWith(ctx, src, t)
	if err != nil {
		return false, fmt.Errorf("could not check whether the source uses the files in %s (move them away if it does not): %w",
			t.Path, err)
	}
	return !shared, nil
}

// sharesWith reports whether the source uses the same directory, on shared storage or from another container. It tests
// whether a new file there is visible to the source.
func (s *Server) sharesWith(ctx context.Context, src Source, t target) (bool, error) {
	conn, err := s.connectSource(ctx, src)
	if err != nil {
		return false, err
	}
	defer closeConn(conn)
	// The name is one that IsOrphan accepts, in case a crash leaves the file behind.
	pattern := "xlogtemp.pgha"
	if entries, _ := os.ReadDir(t.Path); !t.WAL && len(entries) > 0 {
		pattern = entries[0].Name() + ".pgha"
	}
	probe, err := os.CreateTemp(t.Path, pattern)
	if err != nil {
		return false, err
	}
	defer func() { _ = errors.Join(probe.Close(), os.Remove(probe.Name())) }()
	visible := false
	err = conn.QueryRow(ctx, "SELECT size IS NOT NULL FROM pg_catalog.pg_stat_file($1, true)",
		t.link+"/"+filepath.Base(probe.Name())).Scan(&visible)
	return visible, err
}

// preserveOrphans empties the targets that hold files of a former data directory. The data directory must be empty.
func (s *Server) preserveOrphans(ctx context.Context, src Source, targets []target) error {
	for _, t := range targets {
		orphan, err := s.isOrphan(ctx, src, t)
		if err != nil {
			return err
		}
		if !orphan {
			continue // the program that fills it reports any other content
		}
		var source SourceInfo
		if src.Host != "" {
			if source, err = s.IdentifySource(ctx, src); err != nil {
				return err
			}
		}
		if err := s.Data.PreserveOrphan(ctx, t.Target, source.SystemID); err != nil {
			return fmt.Errorf("%w: %w", datadir.ErrWrongState, err)
		}
	}
	return nil
}
