// Package fsutil provides the file system primitives that several packages share.
package fsutil

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// Sync flushes a file, or the entries of a directory, to disk.
func Sync(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	err = f.Sync()
	return errors.Join(err, f.Close())
}

// Replace atomically replaces a file with one of mode 0600: it writes a temporary file and renames it. Unless finish is
// nil, it is called before the temporary file is closed, for example to sync it or to set its owner. The caller must
// sync the directory if the rename has to survive a crash.
func Replace(path string, content []byte, finish func(*os.File) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".new-*")
	if err != nil {
		return err
	}
	if _, err = f.Write(content); err == nil && finish != nil {
		err = finish(f)
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}

// ReplaceIfChanged is like Replace, but does not touch a file that already has this content.
func ReplaceIfChanged(path string, content []byte, finish func(*os.File) error) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, content) {
		return nil
	}
	return Replace(path, content, finish)
}

// Remove durably deletes a file. A missing file is not an error.
func Remove(path string) error {
	err := os.Remove(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return Sync(filepath.Dir(path))
}

// Sequence runs steps in order and returns the first error.
func Sequence(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// SmallFileMax is the size limit of ReadSmall in bytes, far above the size of any file that is polled.
const SmallFileMax = 1 << 20

// ReadSmall reads up to n bytes of a regular file. Use it for files that are polled: os.ReadFile first tries to
// register the descriptor with the network poller, which more than doubles the number of system calls.
func ReadSmall(path string, n int) ([]byte, error) {
	fail := func(op string, err error) ([]byte, error) {
		return nil, &fs.PathError{Op: op, Path: path, Err: err}
	}
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	for errors.Is(err, unix.EINTR) {
		fd, err = unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	}
	if err != nil {
		return fail("open", err)
	}
	defer func() { _ = unix.Close(fd) }()
	buf := make([]byte, min(n, 2048))
	for have := 0; ; {
		got, err := unix.Read(fd, buf[have:])
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			return fail("read", err)
		case got == 0, have+got == n:
			return buf[:have+got], nil
		}
		have += got
		if have > SmallFileMax {
			return fail("read", fmt.Errorf("file is larger than %d bytes", SmallFileMax))
		}
		if have == len(buf) {
			buf = append(buf, make([]byte, min(len(buf), n-len(buf)))...)
		}
	}
}

// Inside reports whether path is dir or a descendant of dir.
func Inside(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && rel != ".." && !strings.HasPrefix(rel, "../")
}

// CopyFile copies and syncs one file. setOwner sets the owner and mode of the new file. The caller must sync the
// directory.
func CopyFile(from, to string, setOwner func(*os.File) error) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }()
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, setOwner(out), out.Sync(), out.Close())
}

// EmptyDir durably deletes the contents of a directory, except for lost+found. It fails like RefuseMounts.
func EmptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if err = cmp.Or(err, RefuseMounts(dir)); err != nil {
		return err
	}
	for _, e := range entries {
		if e.Name() == "lost+found" {
			continue
		}
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			return err
		}
	}
	return Sync(dir)
}

// RemoveAll is like os.RemoveAll, but removes nothing if a volume is, or may be, mounted at or below path.
func RemoveAll(path string) error {
	path = filepath.Clean(path)
	parent, err := resolve(filepath.Dir(path)) // path itself may be a link, which is not followed
	if parent == "" {
		return err
	}
	if err := refuseMountsAt(filepath.Join(parent, filepath.Base(path)), ""); err != nil {
		return err
	}
	return os.RemoveAll(path)
}

// RefuseMounts returns an error if a volume is mounted below dir, because a recursive deletion would empty it. It also
// does so if that cannot be determined.
func RefuseMounts(dir string) error {
	dir, err := resolve(dir)
	if dir == "" {
		return err
	}
	return refuseMountsAt(dir, dir)
}

// resolve returns a path in the form of the mount table: absolute, and without links. It returns "" on an error, and
// without an error if the path does not exist.
func resolve(path string) (string, error) {
	resolved, err := filepath.Abs(path)
	if err == nil {
		resolved, err = filepath.EvalSymlinks(resolved)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", nil
	case err != nil:
		return "", fmt.Errorf("could not check for volumes that are mounted below %s: %w", path, err)
	}
	return resolved, nil
}

func refuseMountsAt(path, except string) error {
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		// The cause is not wrapped, because callers take fs.ErrNotExist to mean that there is nothing to delete.
		return fmt.Errorf("could not check for volumes that are mounted below %s: %s", path, err.Error())
	}
	for _, mount := range mounts {
		point := mount.Mountpoint
		if point == except || !Inside(point, path) {
			continue
		}
		if info, err := os.Stat(point); err != nil || info.IsDir() { // a mounted file cannot be removed
			return fmt.Errorf("%s is a mount point: mount the volume elsewhere, and link to it", point)
		}
	}
	return nil
}
