package sys

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// netAdmin is the capability that the network fence needs. Only the fencer should have it, not the agent or PostgreSQL.
const netAdmin = uint32(1) << unix.CAP_NET_ADMIN

// CanKill reports whether this process may kill processes of other users.
func CanKill() bool {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	return unix.Capget(&header, &sets[0]) != nil || sets[0].Effective&(1<<unix.CAP_KILL) != 0
}

// DropNetAdmin drops CAP_NET_ADMIN in all threads of this process and for its future children. A process that has
// switched from root to another user has already lost it.
func DropNetAdmin() error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return fmt.Errorf("could not drop CAP_NET_ADMIN: %w", err)
	}
	if (sets[0].Permitted|sets[0].Inheritable)&netAdmin == 0 {
		return nil
	}
	sets[0].Effective &^= netAdmin
	sets[0].Permitted &^= netAdmin
	sets[0].Inheritable &^= netAdmin // this also clears the ambient bit
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_CAPSET,
		uintptr(unsafe.Pointer(&header)), uintptr(unsafe.Pointer(&sets[0])), 0)
	return dropError(errno)
}

// AmbientNetAdmin returns the ambient capabilities that a child needs to manage the network fence as this process does.
// It returns nil if this process is root or lacks CAP_NET_ADMIN.
func AmbientNetAdmin() []uintptr {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if os.Geteuid() == 0 || unix.Capget(&header, &sets[0]) != nil || sets[0].Permitted&netAdmin == 0 {
		return nil
	}
	return []uintptr{unix.CAP_NET_ADMIN}
}

// ClearAmbientNetAdmin prevents children from inheriting CAP_NET_ADMIN. If the executable has the file capability, as
// in the container image, the backup fencer still gets it.
func ClearAmbientNetAdmin() error {
	set, err := unix.PrctlRetInt(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_IS_SET, unix.CAP_NET_ADMIN, 0, 0)
	if err != nil || set == 0 {
		return nil //nolint:nilerr // the kernel has no ambient capabilities
	}
	_, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_LOWER,
		unix.CAP_NET_ADMIN, 0, 0, 0)
	return dropError(errno)
}

func dropError(errno syscall.Errno) error {
	switch {
	case errno == 0:
		return nil
	case errors.Is(errno, unix.ENOTSUP):
		return errors.New("could not drop CAP_NET_ADMIN: not supported in a binary built with cgo")
	}
	return fmt.Errorf("could not drop CAP_NET_ADMIN: %w", errno)
}
