package daemon

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// lockDataDir locks the current data directory. If the file system does not support locks, it logs a warning and
// continues.
func (s *server) lockDataDir() error {
	f, err := sys.OpenControlFile(s.opts.DataDir)
	if err != nil {
		return nil //nolint:nilerr // there is no usable data directory to protect
	}
	if s.dataLock != nil && sameFile(s.dataLock, f) {
		return f.Close()
	}
	if err := sys.LockFile(f, sys.LockTimeout); errors.Is(err, unix.EWOULDBLOCK) {
		return errors.Join(fencer.ErrDataDirLocked, f.Close())
	} else if err != nil {
		s.log.Warn("could not lock the data directory; make sure that no other machine or container uses it", "error",
			err.Error())
	}
	if s.dataLock != nil {
		_ = s.dataLock.Close() // the data directory was replaced
	}
	s.dataLock = f
	return nil
}

// unlockRemovedDataDir releases the lock on a removed data directory, because NFS keeps a directory that contains an
// open file. It checks the disk without holding opMu, so a hung disk cannot delay a kill.
func (s *server) unlockRemovedDataDir() {
	if f := s.currentDataLock(nil); f != nil {
		if _, err := os.Lstat(filepath.Join(s.opts.DataDir, "global", "pg_control")); errors.Is(err, os.ErrNotExist) {
			s.currentDataLock(f)
		}
	}
}

// currentDataLock returns the locked file, or nil if there is none or an operation is in progress. If the locked file
// is removed, it is closed first.
func (s *server) currentDataLock(removed *os.File) *os.File {
	if !s.opMu.TryLock() {
		return nil
	}
	defer s.opMu.Unlock()
	if removed != nil && s.dataLock == removed {
		_ = removed.Close()
		s.dataLock = nil
	}
	return s.dataLock
}

func sameFile(a, b *os.File) bool {
	x, err := a.Stat()
	y, err2 := b.Stat()
	return err == nil && err2 == nil && os.SameFile(x, y)
}
