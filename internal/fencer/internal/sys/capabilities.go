package sys

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// FencerCapabilities is the set of capabilities that the fencer uses if it has them: for the network fence, real-time
// priority, locked memory and the exemption from the OOM killer. No other process should have them.
const FencerCapabilities uint32 = 1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_SYS_NICE | 1<<unix.CAP_IPC_LOCK |
	1<<unix.CAP_SYS_RESOURCE

type capabilitySets [2]unix.CapUserData

// readCapabilities returns the sets of a process, or of the calling thread if pid is 0.
func readCapabilities(pid int) (sets capabilitySets, err error) {
	err = unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3, Pid: int32(pid)}, &sets[0])
	return sets, err
}

func (s *capabilitySets) applyToAllThreads() error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_CAPSET,
		uintptr(unsafe.Pointer(&header)), uintptr(unsafe.Pointer(&s[0])), 0)
	return allThreadsError(errno)
}

func allThreadsError(errno syscall.Errno) error {
	switch {
	case errno == 0:
		return nil
	case errors.Is(errno, unix.ENOTSUP):
		return errors.New("could not drop capabilities in a binary built with cgo: build it with CGO_ENABLED=0")
	}
	return fmt.Errorf("could not drop capabilities: %w", errno)
}

// Capabilities returns the FencerCapabilities that a process has or can enable. pid 0 is this process. The result is
// empty if the process does not exist.
func Capabilities(pid int) uint32 {
	sets, _ := readCapabilities(pid)
	return sets[0].Permitted & FencerCapabilities
}

// AmbientCapabilities returns the ambient set with which a child has the same FencerCapabilities as this process.
func AmbientCapabilities() (list []uintptr) {
	if os.Geteuid() == 0 {
		return nil
	}
	for held, n := Capabilities(0), uintptr(0); held != 0; held, n = held>>1, n+1 {
		if held&1 != 0 {
			list = append(list, n)
		}
	}
	return list
}

// InheritOnThread makes the program that the calling thread executes inherit FencerCapabilities. The thread must be
// locked to its goroutine.
func InheritOnThread() error {
	held := AmbientCapabilities()
	if len(held) == 0 {
		return nil
	}
	sets, err := readCapabilities(0)
	if err == nil {
		sets[0].Inheritable |= sets[0].Permitted & FencerCapabilities
		err = unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	}
	for _, capability := range held {
		err = cmp.Or(err, unix.Prctl(unix.PR_CAP_AMBIENT, unix.PR_CAP_AMBIENT_RAISE, capability, 0, 0))
	}
	if err != nil {
		return fmt.Errorf("could not pass on capabilities: %w", err)
	}
	return nil
}

// WithholdOnThread keeps the children of the calling thread from inheriting FencerCapabilities, unless they are started
// with AmbientCapabilities. The thread must be locked to its goroutine.
func WithholdOnThread() error {
	sets, err := readCapabilities(0)
	if err == nil && sets[0].Inheritable&FencerCapabilities != 0 {
		sets[0].Inheritable &^= FencerCapabilities // this also clears the ambient set
		err = unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	}
	if err != nil {
		return fmt.Errorf("could not drop capabilities: %w", err)
	}
	return nil
}

// DropCapabilities is like WithholdOnThread for all threads. Unless keep is true, this process loses the capabilities
// too.
func DropCapabilities(keep bool) error {
	sets, err := readCapabilities(0)
	if err != nil {
		return fmt.Errorf("could not drop capabilities: %w", err)
	}
	before := sets
	sets[0].Inheritable &^= FencerCapabilities
	if !keep {
		sets[0].Effective &^= FencerCapabilities
		sets[0].Permitted &^= FencerCapabilities
	}
	if sets == before {
		return nil
	}
	return sets.applyToAllThreads()
}

// SwitchUser permanently changes a process of root to another user. It keeps only FencerCapabilities, which children do
// not inherit.
func SwitchUser(uid, gid int, groups []int) error {
	keepCapabilities := func(on uintptr) error {
		_, _, errno := syscall.AllThreadsSyscall(unix.SYS_PRCTL, unix.PR_SET_KEEPCAPS, on, 0)
		return allThreadsError(errno)
	}
	held := Capabilities(0)
	if err := keepCapabilities(1); err != nil {
		return err
	}
	if err := errors.Join(syscall.Setgroups(groups), syscall.Setgid(gid), syscall.Setuid(uid)); err != nil {
		return err
	}
	sets := capabilitySets{{Permitted: held, Effective: held}}
	return errors.Join(sets.applyToAllThreads(), keepCapabilities(0))
}
