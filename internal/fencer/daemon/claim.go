package daemon

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// claim takes the lock on the data that is there now. Where locks are not to be had, it goes without.
func (s *server) claim() error {
	f, err := sys.OpenControlFile(s.own, s.opts.DataDir)
	if err != nil {
		return nil //nolint:nilerr // no data that could be ruined, or none that a server can use
	}
	if s.claimed != nil && sameFile(s.claimed, f) {
		return f.Close()
	}
	if err := sys.LockFile(f, sys.LockTimeout); errors.Is(err, unix.EWOULDBLOCK) {
		return errors.Join(fencer.ErrClaimed, f.Close())
	} else if err != nil {
		s.log.Warn("nothing keeps another machine from this data directory", "error", err.Error())
	}
	if s.claimed != nil {
		_ = s.claimed.Close() // of data that was replaced
	}
	s.claimed = f
	return nil
}

// unclaim lets go of data that was removed: NFS keeps the directory of a file that is open. A disk may hang, and whoever kills the server
// must not wait for that: it is looked at without the lock.
func (s *server) unclaim() {
	if f := s.claimedNow(nil); f != nil {
		if _, err := os.Lstat(filepath.Join(s.opts.DataDir, "global", "pg_control")); errors.Is(err, os.ErrNotExist) {
			s.claimedNow(f)
		}
	}
}

// claimedNow is the file that the lock is on; nil: there is none, or an operation is under way. If it is still gone, the lock ends.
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
