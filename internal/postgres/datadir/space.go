package datadir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// WALReserve is the minimum space, in bytes, reserved for WAL that arrives during and after a base backup.
const WALReserve = 64 << 20

// Demand describes the disk space that a base backup needs.
type Demand struct {
	// Sizes maps each local target directory to the bytes that the source stores there. The key "" is the data
	// directory. Sizes is empty if the size of the source is unknown.
	Sizes map[string]int64
	// AtLeast is a lower bound in bytes, from an earlier attempt.
	AtLeast int64
	// Old and Superseded are paths of preserved data, as in pgstate.Volume.
	Old, Superseded []string
}

// Volumes measures the file systems that a base backup would use. Need is the size of the source plus a reserve for
// WAL. If the size of the source is unknown, the size of the current data is used instead.
func (d *Dir) Volumes(ctx context.Context, p Demand) ([]pgstate.Volume, error) {
	var m volumeSet
	main, err := m.indexOf(d.path)
	if err != nil {
		return nil, fmt.Errorf("could not determine free disk space: %w", err)
	}
	links, err := d.Links()
	if err != nil {
		d.log.Warn("could not resolve pg_wal and tablespace links; the disk space estimate excludes them",
			zap.Error(err))
	}
	dirs := d.clusterEntries()
	for _, l := range links {
		dirs = append(dirs, l.Target)
		if _, err := m.indexOf(l.Target); err != nil {
			return nil, fmt.Errorf("could not determine free disk space: %w", err)
		}
	}
	for place, size := range p.Sizes {
		v := main
		if place != "" {
			if v, err = m.indexOf(place); err != nil {
				return nil, fmt.Errorf("could not determine free disk space: %w", err)
			}
		}
		m.volumes[v].Need += size
	}
	m.addUsage(ctx, func(v *pgstate.Volume, n int64) { v.Current += n }, dirs...)
	m.addUsage(ctx, func(v *pgstate.Volume, n int64) { v.Old += n }, withLinked(p.Old)...)
	m.addUsage(ctx, func(v *pgstate.Volume, n int64) { v.Superseded += n }, withLinked(p.Superseded)...)
	for i := range m.volumes {
		v := &m.volumes[i]
		if len(p.Sizes) == 0 {
			v.Need = v.Current
		}
		v.Need += v.Need / 20
	}
	if v := &m.volumes[main]; v.Need > 0 || p.AtLeast > 0 {
		v.Need = max(v.Need, p.AtLeast+p.AtLeast/20) + max(WALReserve, TreeSize(ctx, d.Path("pg_wal")))
	}
	return m.volumes, ctx.Err()
}

// clusterEntries returns the top-level paths in the data directory that a clone replaces.
func (d *Dir) clusterEntries() (paths []string) {
	entries, _ := os.ReadDir(d.path) // errors are ignored; see addUsage
	for _, e := range entries {
		if isClusterEntry(d.path, e) {
			paths = append(paths, d.Path(e.Name()))
		}
	}
	return paths
}

// withLinked returns paths together with the link targets that were preserved with them.
func withLinked(paths []string) (out []string) {
	for _, path := range paths {
		out = append(append(out, preservedTargets(path)...), path)
	}
	return out
}

// volumeSet collects file systems by device number.
type volumeSet struct {
	devices []uint64
	volumes []pgstate.Volume
}

// indexOf returns the index of the file system that contains path, or that will contain it once it is created.
func (m *volumeSet) indexOf(path string) (int, error) {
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
	m.volumes = append(m.volumes, pgstate.Volume{Path: path, Free: free})
	return len(m.volumes) - 1, nil
}

// addUsage sums the disk usage of dirs per file system. Files that vanish or are unreadable count as zero. This
// underestimates the reclaimable space, which is safe because it never causes data to be deleted.
func (m *volumeSet) addUsage(ctx context.Context, add func(*pgstate.Volume, int64), dirs ...string) {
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

// TreeSize returns the disk usage of a directory in bytes, ignoring unreadable files.
func TreeSize(ctx context.Context, dir string) (n int64) {
	if target, err := filepath.EvalSymlinks(dir); err == nil {
		dir = target
	}
	walkSizes(ctx, dir, func(st *syscall.Stat_t) { n += st.Blocks * 512 })
	return n
}

func walkSizes(ctx context.Context, dir string, each func(*syscall.Stat_t)) {
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || ctx.Err() != nil {
			return ctx.Err() // errors are ignored; see addUsage
		}
		if info, err := e.Info(); err == nil {
			if st, ok := info.Sys().(*syscall.Stat_t); ok {
				each(st)
			}
		}
		return nil
	})
}

// WALSpace measures the volume that holds pg_wal. free is its free space in bytes.
func (d *Dir) WALSpace() (space pgstate.WALSpace, free int64, err error) {
	c, err := d.Control()
	if err != nil {
		return space, 0, err
	}
	entries, err := os.ReadDir(d.Path("pg_wal"))
	if err != nil {
		return space, 0, err
	}
	size := pgstate.LSN(c.WALSegmentSize)
	var segments []pgstate.LSN
	for _, e := range entries {
		if _, n, ok := wal.ParseFileName(e.Name(), size); ok {
			segments = append(segments, n)
		}
	}
	free, err = FreeSpace(d.Path("pg_wal"))
	if err != nil || len(segments) == 0 {
		return space, 0, err
	}
	return pgstate.WALSpace{
		Oldest: slices.Min(segments) * size, FullAt: (slices.Max(segments)+1)*size + pgstate.LSN(free),
		Segment: int64(size),
	}, free, nil
}

// FreeSpace returns the number of bytes available to unprivileged users on the file system that contains path.
func FreeSpace(path string) (int64, error) {
	_, free, err := VolumeSpace(path)
	return free, err
}

// VolumeSpace returns the size of the file system that contains path, and its FreeSpace, in bytes. The size leaves out
// the blocks that are reserved for root, so that percentages agree with df.
func VolumeSpace(path string) (size, free int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(path, &st); err != nil {
		return 0, 0, &os.PathError{Op: "statfs", Path: path, Err: err}
	}
	return int64(st.Blocks-st.Bfree+st.Bavail) * st.Bsize, int64(st.Bavail) * st.Bsize, nil
}

const (
	// maxInspected limits the entries that one check visits.
	maxInspected = 10000
	// maxBackupPath is the longest path in bytes that the tar format of a base backup allows.
	maxBackupPath = 99
)

// CheckReplaceable returns an error if a clone could not replace the data directory.
func (d *Dir) CheckReplaceable() error {
	if _, err := d.Links(); err != nil {
		return err
	}
	for _, rel := range slices.Sorted(maps.Values(d.InnerTablespaces())) {
		if err := d.checkSameVolume(rel); err != nil {
			return err
		}
	}
	return nil
}

// CheckMounts returns an error if a volume is mounted inside the data directory. It would move with the preserved data,
// and prevents a clone into a directory that has to be emptied.
func (d *Dir) CheckMounts() error {
	entries, _ := os.ReadDir(d.path) // CheckCopyable reports the error
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		if err := d.checkSameVolume(e.Name()); err != nil {
			return err
		}
	}
	return nil
}

func (d *Dir) checkSameVolume(rel string) error {
	switch same, err := sameVolume(d.path, d.Path(rel)); {
	case errors.Is(err, fs.ErrNotExist): // removed meanwhile
	case err != nil:
		return fmt.Errorf("could not check whether %s is a mount point: %w", d.Path(rel), err)
	case !same:
		return fmt.Errorf("%s is a mount point inside the data directory: mount it elsewhere and link to it",
			d.Path(rel))
	}
	return nil
}

// CheckCopyable returns an error if a base backup of the data directory would fail or be incomplete. It inspects the
// places where people and tools put files, and not the files of each table.
func (d *Dir) CheckCopyable(ctx context.Context) error {
	visited := 0
	return fs.WalkDir(os.DirFS(d.path), ".", func(rel string, e fs.DirEntry, err error) error {
		visited++
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil // removed meanwhile
		case err != nil:
			return err
		case visited > maxInspected || ctx.Err() != nil:
			return fs.SkipAll
		}
		if err := d.checkEntry(rel, e); err != nil {
			return err
		}
		if e.IsDir() && (filepath.Dir(rel) == "base" || strings.HasPrefix(e.Name(), "PG_") ||
			rel != "base" && slices.Contains(ClusterDirs(), rel)) {
			return fs.SkipDir
		}
		return nil
	})
}

// checkEntry checks one entry, given by its path relative to the data directory.
func (d *Dir) checkEntry(rel string, e fs.DirEntry) error {
	path, access := d.Path(rel), uint32(unix.R_OK)
	switch {
	case e.Type()&fs.ModeSymlink != 0:
		// A base backup creates the other directories of the cluster empty, or follows the link.
		needed := strings.Fields("base global pg_commit_ts pg_logical pg_multixact pg_tblspc pg_twophase pg_xact")
		if filepath.Dir(rel) == "base" || slices.Contains(needed, rel) {
			return fmt.Errorf(
				"%s is a symbolic link, which pg_basebackup skips: move its target there, or use a tablespace", path,
			)
		}
		return nil
	case e.IsDir():
		access |= unix.X_OK
	case !e.Type().IsRegular():
		return nil // skipped with a warning
	}
	if len(rel) > maxBackupPath {
		return fmt.Errorf("the name of %s is too long for pg_basebackup: move it out of the data directory", path)
	}
	if errors.Is(unix.Access(path, access), fs.ErrPermission) {
		return fmt.Errorf("PostgreSQL cannot read %s: change its owner, or move it out of the data directory", path)
	}
	return nil
}
