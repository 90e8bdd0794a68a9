package fencer

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// Two containers or machines may share a volume by mistake. Neither can see the other's processes, so PostgreSQL would
// start on a data directory that is in use and corrupt it. The lock in the run directory does not prevent this, because
// that directory may be outside the volume. The fencer therefore also locks the data directory for its whole lifetime.
// The lock is on pg_control, which is only ever replaced together with the rest of the data.

// ErrDataDirLocked is returned when another fencer holds the lock on the data directory.
var ErrDataDirLocked = errors.New("data directory is locked by another agent (in another container, on another machine, " +
	"or with a different pgha.state_dir): give each member a separate volume and data_dir, or stop the other agent. " +
	"If you changed pgha.state_dir, the lock belongs to this member's fencer: restore the old value until " +
	"PostgreSQL is stopped")

// CheckUnlocked returns ErrDataDirLocked if another process holds the lock on the run directory or the data directory.
func CheckUnlocked(opts Options) error {
	if opts.runDirLocked() || opts.dataDirLocked(0) {
		return fmt.Errorf("%s: %w", opts.DataDir, ErrDataDirLocked)
	}
	return nil
}

func (o Options) runDirLocked() bool {
	f, err := os.OpenFile(filepath.Join(o.Dir, sys.LockName), os.O_RDWR|unix.O_NOFOLLOW, 0)
	return err == nil && isLocked(f, 0)
}

func (o Options) dataDirLocked(timeout time.Duration) bool {
	f, err := sys.OpenControlFile(o.DataDir)
	return err == nil && isLocked(f, timeout)
}

func isLocked(f *os.File, timeout time.Duration) bool {
	err := sys.LockFile(f, timeout)
	return errors.Is(errors.Join(err, f.Close()), unix.EWOULDBLOCK)
}
