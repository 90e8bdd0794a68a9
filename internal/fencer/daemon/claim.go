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
func (s *server) claim() error {
	f, err := sys.OpenControlFile(s.own, s.opts.DataDir)
	if err != nil {
		return nil //nolint:nilerr // there is no usable data directory to protect
	}
	if s.claimed != nil && sameFile(s.claimed, f) {
		return f.Close()
	}
	if err := sys.LockFile(f, sys.LockTimeout); errors.Is(err, unix.EWOULDBLOCK) {
		return errors.Join(fencer.ErrClaimed, f.Close())
	} else if err != nil {
		s.log.Warn("could not lock the data directory; make sure that no other machine or container uses it", "error", err.Error())
	}
	if s.claimed != nil {
		_ = s.claimed.Close() // the data directory was replaced
	}
	s.claimed = f
	return nil
}

// unlockRemovedDataDir releases the lock on a removed data directory, because NFS keeps a directory that contains an
// open file. It checks the disk without holding opMu, so a hung disk cannot delay a kill.
func (s *server) unclaim() {
	if f := s.claimedNow(nil); f != nil {
		if _, err := os.Lstat(filepath.Join(s.opts.DataDir, "global", "pg_control")); errors.Is(err, os.ErrNotExist) {
			s.claimedNow(f)
		}
	}
}

// currentDataLock returns the locked file, or nil if there is none or an operation is in progress. If the locked file
// is removed, it is closed first.
func (s *server) claimedNow(gone *os.File) *os.File {
	if !s.opMu.TryLock() {
		return nil
	}
	defer s.opMu.Unlock()
	if gone != nil && s.claimed == gone {
		_ = gone.Close()
		s.claimed = nil
	}
	return s.claimed
}

func sameFile(a, b *os.File) bool {
	x, err := a.Stat()
	y, err2 := b.Stat()
	return err == nil && err2 == nil && os.SameFile(x, y)
}
