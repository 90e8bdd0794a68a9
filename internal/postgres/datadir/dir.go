// Package datadir inspects and modifies a PostgreSQL data directory through the file system alone.
//
// Two rules protect the data. First, a long operation writes a durable marker outside the directory before its first
// change, and removes the marker only after the result is on disk, so an incomplete directory is never mistaken for a
// cluster. Second, data is deleted only on the caller's explicit request; otherwise it is preserved by renaming it.
package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// ErrWrongState is returned when the state of the data directory does not permit the operation.
var ErrWrongState = errors.New("data directory is in the wrong state for this operation")

// Dir is a data directory together with its state directory, which holds markers, the data ID and preserved data.
// Several Dirs can be used at the same time if their state directories differ. Methods are safe for concurrent use,
// but the caller must serialize the operations that replace the data.
type Dir struct {
	// ReadControl implements Control. It may be replaced before the first use.
	ReadControl func(dataDir string) (wal.ControlData, error)

	path     string
	stateDir string
	owner    *syscall.Credential // nil unless the process runs as root
	log      *zap.Logger

	idMu sync.Mutex // guards the data ID, on disk and in memory
	// idDisk and idKnown cache the disk and the data ID for the lifetime of one postmaster.
	idDisk  diskCache
	idKnown idRecord

	damageMu sync.Mutex // serializes the writers of damage
	damage   atomic.Pointer[Damage]

	createdDir bool // the data directory was created here, with no earlier one to take the mode from
}

// New returns the Dir for path, which must be absolute and not a symbolic link. stateDir must be outside path. If
// owner is not nil, new files are given to that user. New does not access the disk.
func New(path, stateDir string, owner *syscall.Credential, log *zap.Logger) *Dir {
	return &Dir{ReadControl: wal.ReadControl, path: path, stateDir: stateDir, owner: owner, log: log}
}

// Path returns the path of the data directory, joined with elem.
func (d *Dir) Path(elem ...string) string {
	return filepath.Join(append([]string{d.path}, elem...)...)
}

// StatePath returns the path of a file in the state directory.
func (d *Dir) StatePath(name string) string { return filepath.Join(d.stateDir, name) }

// Control reads the pg_control file of the data directory.
func (d *Dir) Control() (wal.ControlData, error) { return d.ReadControl(d.path) }

// WriteFile atomically and durably replaces a file: it writes and syncs a temporary file, renames it, and syncs the
// directory. When running as root, it gives the file to the PostgreSQL user.
func (d *Dir) WriteFile(path string, content []byte, mode fs.FileMode) error {
	err := fsutil.Replace(path, content, func(f *os.File) error {
		return errors.Join(f.Chmod(mode), d.Chown(f), f.Sync())
	})
	if err == nil {
		err = fsutil.Sync(filepath.Dir(path))
	}
	if err != nil {
		return fmt.Errorf("could not write %s: %w", path, err)
	}
	return nil
}

// Chown gives f to the PostgreSQL user when running as root. Otherwise it does nothing.
func (d *Dir) Chown(f *os.File) error {
	if d.owner == nil {
		return nil
	}
	return f.Chown(int(d.owner.Uid), int(d.owner.Gid))
}

// SaveState durably writes a file in the state directory. Empty content removes the file.
func (d *Dir) SaveState(name string, content []byte) error {
	if len(content) == 0 {
		return fsutil.Remove(d.StatePath(name))
	}
	_, err := d.WriteIfChanged(d.StatePath(name), content, 0o600)
	return err
}

// SaveJSON durably writes value to a file in the state directory.
func (d *Dir) SaveJSON(name string, value any) error {
	b, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return d.SaveState(name, b)
}

// LoadJSON reads a file written by SaveJSON.
func (d *Dir) LoadJSON(name string, value any) error {
	b, err := fsutil.ReadSmall(d.StatePath(name), fsutil.SmallFileMax)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, value)
}

// WriteIfChanged is like WriteFile, but does not touch a file that already has this content and mode, because other
// programs rely on its modification time.
func (d *Dir) WriteIfChanged(path string, content []byte, mode fs.FileMode) (written bool, err error) {
	old, err := os.ReadFile(path)
	if err == nil && bytes.Equal(old, content) {
		st, err := os.Stat(path)
		if err == nil && st.Mode().Perm() == mode {
			return false, nil
		}
	}
	return true, d.WriteFile(path, content, mode)
}

// EnsureDir creates a directory owned by the PostgreSQL user, along with any missing parents.
func (d *Dir) EnsureDir(dir string) error {
	if st, err := os.Stat(dir); err == nil && st.IsDir() {
		return nil
	}
	parent := filepath.Dir(dir)
	if _, err := os.Stat(parent); errors.Is(err, fs.ErrNotExist) {
		if err := os.MkdirAll(parent, 0o755); err != nil {
			return err
		}
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if d.owner != nil {
		if err := os.Chown(dir, int(d.owner.Uid), int(d.owner.Gid)); err != nil {
			return err
		}
	}
	return fsutil.Sync(parent)
}

// FileMode returns the mode for new files: 0640 if the data directory allows group access (row H-228), otherwise 0600.
func (d *Dir) FileMode() fs.FileMode {
	if st, err := os.Stat(d.path); err == nil && st.Mode().Perm()&0o050 == 0o050 {
		return 0o640
	}
	return 0o600
}

// SyncAll flushes the data directory and the targets of pg_wal and the tablespace links, with one syncfs(2) per file
// system instead of one fsync per file. Since Linux 5.8, syncfs reports write errors that occurred since the mount or
// the previous call.
func (d *Dir) SyncAll() error {
	dirs, err := linkPaths(d.path)
	if err != nil {
		return fmt.Errorf("could not sync the data directory: %w", err)
	}
	done := map[uint64]bool{}
	for _, dir := range append(dirs, d.path) {
		f, err := os.Open(dir)
		if err != nil {
			return fmt.Errorf("could not sync the data directory: %w", err)
		}
		var st unix.Stat_t
		err = unix.Fstat(int(f.Fd()), &st)
		if err == nil && !done[st.Dev] {
			done[st.Dev] = true
			err = unix.Syncfs(int(f.Fd()))
		}
		if err = errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("could not sync %s: %w", dir, err)
		}
	}
	return fsutil.Sync(filepath.Dir(d.path))
}
