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

// Owner is the PostgreSQL user. A fencer that runs as root accesses that user's directories only with that user's
// permissions, because root must not trust the paths in them.
type Owner struct{ UID, GID int }

// Foreign reports whether the process is root and acts for another user.
func (o Owner) Foreign() bool { return os.Geteuid() == 0 && o.UID > 0 }

// Do calls fn with the file system identity of the owner.
func (o Owner) Do(fn func() error) error {
	if !o.Foreign() {
		return fn()
	}
	runtime.LockOSThread()
	if err := o.Assume(); err != nil {
		// The thread's identity is now undefined. Leave it locked so that it exits with its goroutine.
		return fmt.Errorf("could not switch to uid %d: %w", o.UID, err)
	}
	defer func() {
		if errors.Join(unix.Setfsuid(0), unix.Setfsgid(0)) == nil {
			runtime.UnlockOSThread()
		}
	}()
	return fn()
}

// Assume permanently gives the calling thread the owner's file system identity. The thread can then inspect the
// server's processes without CAP_SYS_PTRACE, which containers lack.
func (o Owner) Assume() error {
	if !o.Foreign() {
		return nil
	}
	return errors.Join(unix.Setfsgid(o.GID), unix.Setfsuid(o.UID))
}

// AsRoot temporarily runs fn as root on a thread that has called Assume.
func (o Owner) AsRoot(fn func() error) error {
	if !o.Foreign() {
		return fn()
	}
	err := errors.Join(unix.Setfsuid(0), unix.Setfsgid(0), fn())
	return errors.Join(err, o.Assume())
}

// Credential returns the credential for child processes, or nil if this process already runs as the owner.
func (o Owner) Credential() *syscall.Credential {
	if !o.Foreign() {
		return nil
	}
	return &syscall.Credential{Uid: uint32(o.UID), Gid: uint32(o.GID), Groups: o.groups()}
}

// groups returns the owner's supplementary groups, such as the group that may read the TLS key. A user without a passwd
// entry has none.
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
		return nil, fmt.Errorf("could not open log file: %w", err)
	}
	return f, nil
}

// CreateDurably creates an empty file and syncs it and its directory. An existing file is synced too, because its
// creator may not have done so.
func (o Owner) CreateDurably(path string) error {
	return o.Do(func() error {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			return fmt.Errorf("could not sync %s: %w", path, err)
		}
		return syncDir(filepath.Dir(path))
	})
}

// RemoveDurably removes a file and syncs its directory. A missing file is not an error.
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

// ReplaceFile replaces a file atomically. It does not sync, because the content must survive a process crash but not a
// reboot. The previous file is kept and reused for the next write, which therefore succeeds on a full disk.
func (o Owner) ReplaceFile(path string, content []byte) error {
	const space = 8 << 10 // fixed size, so that later writes allocate nothing
	if pad := space - len(content); pad > 0 {
		content = append(slices.Clip(content), bytes.Repeat([]byte{'\n'}, pad)...)
	}
	return o.Do(func() error {
		spare := path + ".tmp"
		err := overwrite(spare, content)
		if errors.Is(err, os.ErrPermission) && os.Remove(spare) == nil { // left by a previous owner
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
			_ = overwrite(spare, content) // reserve space for the next write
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
		return fmt.Errorf("could not sync %s: %w", dir, err)
	}
	return nil
}
