package daemon

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// reaper reaps all children: those that the fencer started and orphans that it inherits as a subreaper or PID 1. It is
// the only caller of wait, so no exit status is lost.
type reaper struct {
	// forking is held by start, which can last as long as loading the executable from disk, and by reap.
	forking sync.Mutex
	// missed is set if reap was called while forking was held. Whoever releases the lock then reaps.
	missed atomic.Bool

	mu       sync.Mutex // never held while blocking
	children map[int]*child
}

// child is a process that the fencer started.
type child struct {
	pid    int
	pidfd  int // owned by the caller of start
	exited chan struct{}
	status fencer.ExitStatus // valid when exited is closed
}

func newReaper() *reaper { return &reaper{children: make(map[int]*child)} }

// start forks and registers the child atomically, so an immediate exit is not missed. The lock also keeps reap from
// racing with the wait that ForkExec uses to collect a child whose exec failed. The child has only the
// capabilities in attr.Sys.AmbientCaps.
func (r *reaper) start(argv0 string, argv []string, attr *syscall.ProcAttr) (*child, error) {
	r.forking.Lock()
	defer func() {
		r.forking.Unlock()
		r.reapMissed()
	}()
	pidfd := -1
	if attr.Sys == nil {
		attr.Sys = &syscall.SysProcAttr{}
	}
	attr.Sys.PidFD = &pidfd
	runtime.LockOSThread() // capabilities belong to a thread
	defer runtime.UnlockOSThread()
	if err := sys.WithholdOnThread(); err != nil {
		return nil, fmt.Errorf("could not start %s: %w", argv0, err)
	}
	pid, err := syscall.ForkExec(argv0, argv, attr)
	if err != nil {
		return nil, fmt.Errorf("could not execute %s: %w", argv0, err)
	}
	if pidfd < 0 {
		_ = unix.Kill(pid, unix.SIGKILL) // not yet reaped, so the PID is still valid
		return nil, fmt.Errorf("could not start %s: the kernel returned no pidfd", argv0)
	}
	c := &child{pid: pid, pidfd: pidfd, exited: make(chan struct{})}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.children[pid] = c
	return c, nil
}

// reap collects all exited children without blocking, or leaves that to a concurrent call or start. Call it on SIGCHLD.
func (r *reaper) reap() {
	r.missed.Store(true)
	r.reapMissed()
}

func (r *reaper) reapMissed() {
	for r.missed.Load() && r.forking.TryLock() {
		r.missed.Store(false)
		r.mu.Lock()
		r.collect(-1)
		r.mu.Unlock()
		r.forking.Unlock()
	}
}

// collect reaps the exited child with this PID, or all exited children if it is -1. The caller holds mu.
func (r *reaper) collect(selector int) {
	for {
		var ws unix.WaitStatus
		pid, err := unix.Wait4(selector, &ws, unix.WNOHANG, nil)
		if err == unix.EINTR {
			continue
		}
		if err != nil || pid <= 0 {
			return
		}
		if !ws.Exited() && !ws.Signaled() {
			continue
		}
		if c, ok := r.children[pid]; ok {
			c.status = statusOf(ws)
			close(c.exited)
			delete(r.children, pid)
		}
		if pid == selector {
			return
		}
	}
}

// exitStatus returns the status of a child, which is unknown while it runs. It does not wait for a concurrent start.
func (r *reaper) exitStatus(c *child) fencer.ExitStatus {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.children[c.pid] == c {
		r.collect(c.pid)
	}
	return c.status
}

func statusOf(ws unix.WaitStatus) fencer.ExitStatus {
	if ws.Signaled() {
		return fencer.ExitStatus{Known: true, Signal: int(ws.Signal())}
	}
	return fencer.ExitStatus{Known: true, Code: ws.ExitStatus()}
}
