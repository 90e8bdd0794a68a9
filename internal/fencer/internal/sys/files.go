package sys

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// OpenLog opens a log file for appending. It returns ErrKernelFile for a file of /proc or /sys.
func OpenLog(path string) (*os.File, error) {
	f, err := openOrdinary(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|unix.O_NOFOLLOW)
	if err != nil {
		return nil, fmt.Errorf("could not open log file: %w", err)
	}
	return f, nil
}

// maxFileSize is far above the size of any file that the fencer reads.
const maxFileSize = 64 << 10

// ReadSmallFile reads a file that other processes can replace. It limits the size, because the OOM killer spares the
// fencer, and does not wait for a FIFO.
func ReadSmallFile(path string) ([]byte, error) {
	f, err := openOrdinary(path, os.O_RDONLY|unix.O_NONBLOCK)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() || st.Size() > maxFileSize {
		return nil, cmp.Or(err, fmt.Errorf("%s is not a regular file of at most %d bytes", path, maxFileSize))
	}
	return io.ReadAll(io.LimitReader(f, maxFileSize))
}

// CreateDurably creates an empty file and syncs it and its directory. An existing file is synced too, because its
// creator may not have done so.
func CreateDurably(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("could not sync %s: %w", path, err)
	}
	return syncDir(filepath.Dir(path))
}

// RemoveDurably removes a file and syncs its directory. A missing file is not an error.
func RemoveDurably(path string) error {
	err := os.Remove(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return syncDir(filepath.Dir(path))
}

// ReplaceFile replaces a file atomically. It does not sync, because the content must survive a process crash but not a
// reboot. The previous file is kept and reused for the next write, which therefore succeeds on a full disk.
func ReplaceFile(path string, content []byte) error {
	const space = 8 << 10 // fixed size, so that later writes allocate nothing
	if pad := space - len(content); pad > 0 {
		content = append(slices.Clip(content), bytes.Repeat([]byte{'\n'}, pad)...)
	}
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
