package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/election"
)

// walSpace is the least that a fresh copy gets for the WAL that arrives while it is made and after.
const walSpace = 64 << 20

// CopyPlan is what Volumes measures.
type CopyPlan struct {
	Source  Source
	Options []Option
	// AtLeast is what an earlier try found the copy to take.
	AtLeast int64
	// Old and Superseded are paths of retired data, as in election.Volume.
	Old, Superseded []string
}

// Volumes measures the file systems that a fresh copy of the source would need space on. Need is what the
// source says that it holds, with something for WAL; if it does not say, what the present data takes.
func (s *Server) Volumes(ctx context.Context, p CopyPlan) ([]election.Volume, error) {
	rctx, cancel := context.WithTimeout(ctx, remoteTime)
	defer cancel()
	m, opts := measure{}, s.placed(rctx, p.Source, p.Options)
	main, err := m.at(s.opt.DataDir)
	if err != nil {
		return nil, fmt.Errorf("free space: %w", err)
	}
	links, err := s.links()
	if err != nil {
		s.log.Warn("size of the data directory without what it links to", zap.Error(err))
	}
	dirs := s.clusterEntries()
	for _, l := range links {
		dirs = append(dirs, l.target)
		if _, err := m.at(l.target); err != nil {
			return nil, fmt.Errorf("free space: %w", err)
		}
	}
	places, err := s.sourceSizes(rctx, p.Source)
	if err != nil {
		s.log.Warn("the source does not say how large it is: the present data is the measure", zap.Error(err))
	}
	for place, size := range places {
		v := main
		if place != "" {
			if v, err = m.at(mapped(place, opts)); err != nil {
				return nil, fmt.Errorf("free space: %w", err)
			}
		}
		m.volumes[v].Need += size
	}
	m.held(ctx, func(v *election.Volume, n int64) { v.Own += n }, dirs...)
	m.held(ctx, func(v *election.Volume, n int64) { v.Old += n }, withLinked(p.Old)...)
	m.held(ctx, func(v *election.Volume, n int64) { v.Superseded += n }, withLinked(p.Superseded)...)
	for i := range m.volumes {
		v := &m.volumes[i]
		if len(places) == 0 {
			v.Need = v.Own
		}
		v.Need += v.Need / 20
	}
	if v := &m.volumes[main]; v.Need > 0 || p.AtLeast > 0 {
		v.Need = max(v.Need, p.AtLeast+p.AtLeast/20) + max(walSpace, treeSize(ctx, s.inData("pg_wal")))
	}
	return m.volumes, ctx.Err()
}

// clusterEntries are the parts of the data directory that a copy replaces.
func (s *Server) clusterEntries() (paths []string) {
	entries, _ := os.ReadDir(s.opt.DataDir) // see held
	for _, e := range entries {
		if ofCluster(s.opt.DataDir, e) {
			paths = append(paths, s.inData(e.Name()))
		}
	}
	return paths
}

// withLinked adds what was renamed together with each path.
func withLinked(paths []string) (out []string) {
	for _, path := range paths {
		out = append(append(out, linkedRetired(path)...), path)
	}
	return out
}

// measure collects file systems by their device.
type measure struct {
	devices []uint64
	volumes []election.Volume
}

// at finds the file system that a path is on, or will be on once it is made.
func (m *measure) at(path string) (int, error) {
	var st unix.Stat_t
	err := unix.Stat(path, &st)
	for errors.Is(err, fs.ErrNotExist) && path != "/" {
		path = filepath.Dir(path)
		err = unix.Stat(path, &st)
	}
	if err != nil {
		return 0, fmt.Errorf("%s: %w", path, err)
	}
	for i, dev := range m.devices {
		if dev == st.Dev {
			return i, nil
		}
	}
	free, err := FreeSpace(path)
	if err != nil {
		return 0, err
	}
	m.devices = append(m.devices, st.Dev)
	m.volumes = append(m.volumes, election.Volume{Path: path, Free: free})
	return len(m.volumes) - 1, nil
}

// held adds up what lies below the directories, by file system. What vanishes meanwhile, or cannot be
// read, counts for nothing: too little is found then, and the data stays where it is.
func (m *measure) held(ctx context.Context, add func(*election.Volume, int64), dirs ...string) {
	for _, dir := range dirs {
		walkSizes(ctx, dir, func(st *syscall.Stat_t) {
			for i, dev := range m.devices {
				if dev == st.Dev {
					add(&m.volumes[i], st.Blocks*512)
				}
			}
		})
	}
}

func treeSize(ctx context.Context, dir string) (n int64) {
	if target, err := filepath.EvalSymlinks(dir); err == nil {
		dir = target
	}
	walkSizes(ctx, dir, func(st *syscall.Stat_t) { n += st.Blocks * 512 })
	return n
}

func walkSizes(ctx context.Context, dir string, each func(*syscall.Stat_t)) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || ctx.Err() != nil {
			return ctx.Err() // see held
		}
		if info, err := e.Info(); err == nil {
			if st, ok := info.Sys().(*syscall.Stat_t); ok {
				each(st)
			}
		}
		return nil
	})
}

// FreeSpace is what PostgreSQL may still write to the file system of a path.
func FreeSpace(path string) (int64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(path, &st); err != nil {
		return 0, &os.PathError{Op: "statfs", Path: path, Err: err}
	}
	return int64(st.Bavail) * st.Bsize, nil
}

// mapped is where pg_basebackup puts a tablespace.
func mapped(location string, options []Option) string {
	for _, o := range options {
		from, to, ok := strings.Cut(o.Value, "=")
		if ok && o.Name == "tablespace-mapping" && filepath.Clean(from) == location {
			return to
		}
	}
	return location
}

// sourceSizes asks a source how much it holds, by the location of its tablespaces; "" is the data directory
// itself. The rewind role need not be allowed to ask for tablespaces: without any, databases say the same.
func (s *Server) sourceSizes(ctx context.Context, src Source) (map[string]int64, error) {
	conn, err := s.connectSource(ctx, src)
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	const spaces = "SELECT count(*) FROM pg_catalog.pg_tablespace WHERE spcname NOT IN ('pg_default', 'pg_global')"
	var n int
	if err := conn.QueryRow(ctx, spaces).Scan(&n); err != nil {
		return nil, fmt.Errorf("source %s: %w", src, err)
	}
	query := "SELECT '', sum(pg_catalog.pg_database_size(oid))::bigint FROM pg_catalog.pg_database"
	if n > 0 {
		query = "SELECT pg_catalog.pg_tablespace_location(oid), coalesce(sum(pg_catalog.pg_tablespace_size(oid)), 0)::bigint FROM pg_catalog.pg_tablespace GROUP BY 1"
	}
	rows, err := conn.Query(ctx, query)
	if err != nil {
		return nil, fmt.Errorf("source %s: %w", src, err)
	}
	out := make(map[string]int64)
	var place string
	var size int64
	if _, err := pgx.ForEachRow(rows, []any{&place, &size}, func() error { out[place] = size; return nil }); err != nil {
		return nil, fmt.Errorf("source %s: size: %w", src, err)
	}
	return out, nil
}
