// Package priority gives the agent precedence over PostgreSQL for CPU and memory, and withholds it from child
// processes.
//
// A child inherits the nice value and the OOM score, so the agent must start programs with Start or Run. Only the
// stand-in and the embedded etcd, which also keep the leader alive, are started directly.
package priority

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	// Nice gives a thread the weight of nine backends. It is below the fencer's priority, and it is not real-time,
	// because requests to the REST API must not be able to starve PostgreSQL.
	Nice = -10
	// oomScore still lets the kernel kill an agent that has itself used up the memory.
	oomScore = -900
)

// These describe attributes of the process, so they are global although they change.
var (
	niceRaised atomic.Bool
	oom        oomState
)

// Raise lowers the nice value and the OOM score of this process, which needs CAP_SYS_NICE and CAP_SYS_RESOURCE. Both
// outlast the capabilities. The error names the parts that failed.
func Raise() error { return errors.Join(raiseCPU(), oom.protect(oomScore)) }

// raiseCPU does not use SCHED_RESET_ON_FORK, which would also reset the threads that the Go runtime starts later.
func raiseCPU() error {
	if nice, err := NiceOf(0); err != nil || nice != 0 {
		return err // the operator has chosen a value, which the children must inherit
	}
	nice := Nice
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_SETPRIORITY, unix.PRIO_PROCESS, 0, uintptr(nice)); errno != 0 {
		return fmt.Errorf("could not set nice value %d: %w", Nice, errno)
	}
	niceRaised.Store(true)
	return nil
}

// NiceOf returns the nice value of a process or thread, or of the calling thread if pid is 0.
func NiceOf(pid int) (int, error) {
	raw, err := unix.Getpriority(unix.PRIO_PROCESS, pid)
	return 20 - raw, err
}

// LockMemory keeps the pages that this process uses from being paged out. It loads none, and children do not inherit
// it. It requires an unlimited RLIMIT_MEMLOCK, because an allocation beyond the limit would crash the process.
func LockMemory() error {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_MEMLOCK, &limit) != nil || limit.Cur != unix.RLIM_INFINITY {
		return errors.New("RLIMIT_MEMLOCK is not unlimited")
	}
	return unix.Mlockall(unix.MCL_CURRENT | unix.MCL_FUTURE | unix.MCL_ONFAULT)
}

// Start starts cmd with the priority that this process had before Raise. done receives the result of cmd.Wait.
func Start(cmd *exec.Cmd) (done <-chan error, err error) {
	results := make(chan error, 2)
	go func() {
		// The thread ends with this goroutine, because it cannot undo resetOnFork. That must not happen before the
		// child has exited, because it triggers Pdeathsig.
		runtime.LockOSThread()
		resetOnFork()
		oom.addForks(1)
		err := cmd.Start()
		oom.addForks(-1)
		results <- err
		if err == nil {
			results <- cmd.Wait()
		}
	}()
	return results, <-results
}

// Run is like Start, but waits for the program.
func Run(cmd *exec.Cmd) error {
	done, err := Start(cmd)
	if err != nil {
		return err
	}
	return <-done
}

// resetOnFork gives the children of the calling thread the nice value 0.
func resetOnFork() {
	attr := unix.SchedAttr{Policy: unix.SCHED_NORMAL, Flags: unix.SCHED_FLAG_RESET_ON_FORK, Nice: Nice}
	if niceRaised.Load() && unix.SchedSetAttr(0, &attr, 0) != nil {
		_ = unix.Setpriority(unix.PRIO_PROCESS, 0, 0) // fails only if the value is already higher
	}
}

// oomState restores the original OOM score while a child is being started. Changing the child's score afterwards
// would miss the processes that it has started by then.
type oomState struct {
	mu sync.Mutex
	// file stays open, because it belongs to root once the process has changed its user.
	file                *os.File
	original, protected int
	forks               int
}

func (o *oomState) protect(score int) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	file, err := os.OpenFile("/proc/self/oom_score_adj", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("could not set the OOM score: %w", err)
	}
	text, err := io.ReadAll(file)
	if err == nil {
		o.original, err = strconv.Atoi(strings.TrimSpace(string(text)))
	}
	if err == nil {
		o.protected = min(score, o.original)
		_, err = fmt.Fprint(file, o.protected)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("could not set the OOM score: %w", err), file.Close())
	}
	o.file = file
	return nil
}

// addForks changes the number of children that are being started.
func (o *oomState) addForks(n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.forks += n
	score := o.protected
	if o.forks > 0 {
		score = o.original
	}
	if o.file != nil {
		fmt.Fprint(o.file, score) // a return to the last score that was set with the capability needs none
	}
}
