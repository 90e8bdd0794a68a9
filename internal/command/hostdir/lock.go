package hostdir

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
)

// LockUnchanged is like Lock, but fails if another command has changed host.json since Load or Save. It locks nothing on
// a new host, whose directory may not exist.
func (d *Dir) LockUnchanged() (unlock func(), _ error) {
	if d.stored == "" {
		return func() {}, nil
	}
	unlock, err := d.Lock()
	if err != nil {
		return nil, err
	}
	if text, _ := ReadOwnFile(d.hostFile()); string(text) != d.stored {
		unlock()
		return nil, errhint.With(errors.New("another command has changed this host meanwhile"), "repeat the command")
	}
	return unlock, nil
}

// Lock excludes other commands that change this host, such as a rotation.
func (d *Dir) Lock() (unlock func(), _ error) {
	dir, err := os.Open(filepath.Dir(d.configFile))
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return func() { _ = dir.Close() }, nil // it was only read
}
