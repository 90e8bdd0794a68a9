package sys

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// Owner is the PostgreSQL user. A fencer that runs as root does every file operation in directories
// of that user with that user's rights: the names in them are not root's to trust.
type Owner struct{ UID, GID int }

// Foreign says that the process is root and acts for somebody else.
func (o Owner) Foreign() bool { return os.Geteuid() == 0 && o.UID > 0 }

// Do calls fn with the file system identity of the owner.
func (o Owner) Do(fn func() error) error {
	if !o.Foreign() {
		return fn()
	}
	runtime.LockOSThread()
	if err := o.Assume(); err != nil {
		// The thread's identity is in doubt: it stays locked and ends with its goroutine.
		return fmt.Errorf("act as uid %d: %w", o.UID, err)
	}
	defer func() {
		if errors.Join(unix.Setfsuid(0), unix.Setfsgid(0)) == nil {
			runtime.UnlockOSThread()
		}
	}()
	return fn()
}

// Assume gives this thread the identity of do for good: it may look at the server's processes then without CAP_SYS_PTRACE, which containers do not have.
func (o Owner) Assume() error {
	if !o.Foreign() {
		return nil
	}
	return errors.Join(unix.Setfsgid(o.GID), unix.Setfsuid(o.UID))
}

// AsRoot runs fn as root once more, on a thread that stays with the owner's identity.
func (o Owner) AsRoot(fn func() error) error {
	if !o.Foreign() {
		return fn()
	}
	err := errors.Join(unix.Setfsuid(0), unix.Setfsgid(0), fn())
	return errors.Join(err, o.Assume())
}

// Credential for child processes; nil if the process is that user already.
func (o Owner) Credential() *syscall.Credential {
	if !o.Foreign() {
		return nil
	}
	return &syscall.Credential{Uid: uint32(o.UID), Gid: uint32(o.GID), Groups: o.groups()}
}

// groups are the supplementary ones (the one that may read the TLS key, for instance). A user
// without an entry has none.
func (o Owner) groups() []uint32 {
	u, err := user.LookupId(strconv.Itoa(o.UID))
	if err != nil {
		return nil
	}
	ids, err := u.GroupIds()
	if err != nil {
		return nil
	}
	var groups []uint32
	for _, id := range ids {
		if n, err := strconv.ParseUint(id, 10, 32); err == nil {
			groups = append(groups, uint32(n))
		}
	}
	return groups
}

// OpenLog opens a log file for appending.
func (o Owner) OpenLog(path string) (*os.File, error) {
	var f *os.File
	err := o.Do(func() error {
		var err error
		f, err = os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	return f, nil
}

// CreateDurably makes an empty file and returns when file and directory are on disk. A file that
// is there already is made durable as well: who wrote it may not have.
func (o Owner) CreateDurably(path string) error {
	return o.Do(func() error {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return fmt.Errorf("sync %s: %w", path, err)
		}
		return syncDir(filepath.Dir(path))
	})
}

// RemoveDurably removes a file and syncs its directory if there was one.
func (o Owner) RemoveDurably(path string) error {
	return o.Do(func() error {
		err := os.Remove(path)
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		return syncDir(filepath.Dir(path))
	})
}

// ReplaceFile writes a file whole or not at all, as seen by other processes. It does not sync: the
// content has to outlive a process, not the machine. The file before it is kept for the next time, so that a disk
// that is full by then stands in the way of none.
func (o Owner) ReplaceFile(path string, content []byte) error {
	const space = 8 << 10 // always as long, so that no more is ever needed
	if pad := space - len(content); pad > 0 {
		content = append(slices.Clip(content), bytes.Repeat([]byte{'\n'}, pad)...)
	}
	return o.Do(func() error {
		spare := path + ".tmp"
		err := overwrite(spare, content)
		if errors.Is(err, os.ErrPermission) && os.Remove(spare) == nil { // of the owner before
			err = overwrite(spare, content)
		}
		if err != nil {
			return err
		}
		err = unix.Renameat2(unix.AT_FDCWD, spare, unix.AT_FDCWD, path, unix.RENAME_EXCHANGE)
		if err == nil {
			return nil
		}
		if err := os.Rename(spare, path); err != nil {
			return err
		}
		if errors.Is(err, unix.ENOENT) {
			_ = overwrite(spare, content) // for the next time
		}
		return nil
	})
}

func overwrite(path string, content []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err == nil {
		err = f.Truncate(int64(len(content)))
	}
	return errors.Join(err, f.Close())
}

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	if err := errors.Join(d.Sync(), d.Close()); err != nil {
		return fmt.Errorf("sync %s: %w", dir, err)
	}
	return nil
}
