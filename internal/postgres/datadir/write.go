package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/fsutil"
)

// writeDurably replaces a file so that after a crash it has either the old or the new content:
// a temporary file beside it, fsync, rename, fsync of the directory. The owner is set when the
// agent is root, so that PostgreSQL can read it.
func (d *Dir) WriteFile(path string, content []byte, mode fs.FileMode) error {
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, "."+filepath.Base(path)+".new-*")
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	tmp := f.Name()
	_, err = f.Write(content)
	err = errors.Join(err, f.Chmod(mode), d.Chown(f), f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(tmp, path)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, errors.Join(err, os.Remove(tmp)))
	}
	if err := fsutil.Sync(dir); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// giveFile gives a file to the server's user, for an agent that is root.
func (d *Dir) Chown(f *os.File) error {
	if d.owner == nil {
		return nil
	}
	return f.Chown(int(d.owner.Uid), int(d.owner.Gid))
}

// SaveState keeps a file of the agent's in the state directory, durably. Nothing to keep removes it.
func (d *Dir) SaveState(name string, content []byte) error {
	if len(content) == 0 {
		return fsutil.Remove(d.StatePath(name))
	}
	_, err := d.WriteIfChanged(d.StatePath(name), content, 0o600)
	return err
}

// saveJSON keeps a value in the state directory, durably.
func (d *Dir) SaveJSON(name string, value any) error {
	b, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return d.SaveState(name, b)
}

// loadJSON reads what saveJSON has kept.
func (d *Dir) LoadJSON(name string, value any) error {
	b, err := fsutil.ReadSmall(d.StatePath(name), fsutil.SmallFileMax)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, value)
}

// writeIfDifferent is writeDurably, but leaves a file alone that already has this content and
// mode: its time stamp is what others look at.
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

// ensureDir makes a directory of the server's user, with the parents that are missing.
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

// fileMode is the mode of files made for the server: like the data directory's, readable for
// the group where that is (row H-228).
func (d *Dir) FileMode() fs.FileMode {
	if st, err := os.Stat(d.path); err == nil && st.Mode().Perm()&0o050 == 0o050 {
		return 0o640
	}
	return 0o600
}

// syncTree makes everything below the data directory durable, also what hangs on symbolic links
// (pg_wal, tablespaces): one call per file system rather than one per file. It reports write
// errors that happened since the file system was mounted or last asked (Linux 5.8).
func (d *Dir) SyncAll() error {
	dirs, err := ways(d.path)
	if err != nil {
		return fmt.Errorf("sync: %w", err)
	}
	done := map[uint64]bool{}
	for _, dir := range append(dirs, d.path) {
		f, err := os.Open(dir)
		if err != nil {
			return fmt.Errorf("sync: %w", err)
		}
		var st unix.Stat_t
		err = unix.Fstat(int(f.Fd()), &st)
		if err == nil && !done[st.Dev] {
			done[st.Dev] = true
			err = unix.Syncfs(int(f.Fd()))
		}
		if err = errors.Join(err, f.Close()); err != nil {
			return fmt.Errorf("sync %s: %w", dir, err)
		}
	}
	return fsutil.Sync(filepath.Dir(d.path))
}
