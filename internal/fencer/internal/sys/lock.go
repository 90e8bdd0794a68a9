package sys

import (
	"errors"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// LockTimeout is how long a fencer waits for a lock whose holder may be exiting.
	LockTimeout = 2 * time.Second
	// LockRetryInterval is the interval between attempts to take a lock.
	LockRetryInterval = 10 * time.Millisecond
)

// OpenControlFile opens pg_control, on which the lock of a data directory is taken.
func OpenControlFile(dataDir string) (*os.File, error) {
	// NFS grants an exclusive lock only on a file that is open for writing.
	return os.OpenFile(filepath.Join(dataDir, "global", "pg_control"), os.O_RDWR|unix.O_NOFOLLOW, 0)
}

// LockFile takes an exclusive lock on f. It retries until the timeout, because the previous holder may be exiting, and
// then returns EWOULDBLOCK.
func LockFile(f *os.File, timeout time.Duration) error {
	for until := Now() + timeout; ; Sleep(LockRetryInterval) {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if again := errors.Is(err, unix.EWOULDBLOCK) || errors.Is(err, unix.EINTR); !again || Now() > until {
			return err
		}
	}
}
