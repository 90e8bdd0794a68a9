package sys

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// ErrKernelFile means that a path leads to a kernel interface such as /proc or /sys.
var ErrKernelFile = errors.New("files of /proc and /sys are not allowed")

// checkOrdinary returns ErrKernelFile if fd is a file of a kernel interface. The kernel authorizes access to those by
// the process that opened them, so /proc/self/mem would give the holder of fd the fencer's memory and capabilities. The
// descriptor is checked because symbolic links can disguise a path. Pipes, terminals and sockets are ordinary.
func checkOrdinary(fd int) error {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(fd, &fs); err != nil {
		return os.NewSyscallError("fstatfs", err)
	}
	switch fs.Type {
	case unix.PROC_SUPER_MAGIC, unix.SYSFS_MAGIC, unix.CGROUP_SUPER_MAGIC, unix.CGROUP2_SUPER_MAGIC,
		unix.DEBUGFS_MAGIC, unix.TRACEFS_MAGIC, unix.SECURITYFS_MAGIC:
		return ErrKernelFile
	}
	return nil
}

// openOrdinary opens a path that an unprivileged process can choose or redirect; see checkOrdinary.
func openOrdinary(path string, flags int) (*os.File, error) {
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, err
	}
	if err := checkOrdinary(int(f.Fd())); err != nil {
		_ = f.Close()
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return f, nil
}
