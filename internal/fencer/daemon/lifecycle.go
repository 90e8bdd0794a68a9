package daemon

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

const (
	standbySignal  = "standby.signal"
	promoteFile    = "promote"
	recoverySignal = "recovery.signal"
)

// start starts a postmaster. A writable start requires a token, which is checked immediately before and after the fork.
func (s *server) start(spec fencer.StartSpec) (int, error) {
	s.opMu.Lock()
	defer s.opMu.Unlock()
	if err := s.checkCanStart(spec); err != nil {
		return 0, err
	}
	if err := s.lockDataDir(); err != nil {
		return 0, err
	}
	if err := s.prepareDataDir(spec); err != nil {
		return 0, err
	}
	s.setEndpoint(spec.NetFence, true)
	r, err := s.newInstance(spec)
	if err != nil {
		return 0, err
	}
	if err := s.fork(spec, r); err != nil {
		s.abandon(r)
		return 0, err
	}
	warn(s.log, errors.Join(resetOOM(r.pid, s.oom), s.reniceServer(r.pid)))
	s.identify(r)
	s.setCurrent(r)
	// The deadline may have passed since the check, and the kill may have scanned /proc just before the process
	// existed.
	if spec.Primary && s.checkToken(spec.Arm) != nil || s.sh.state() == stateFenced {
		s.watch.requestKill(reasonRequested)
	}
	_ = s.save() // a failure is reported in State.Problems
	s.log.Info("postmaster started", slog.Int("pid", r.pid), slog.Bool("primary", spec.Primary))
	return r.pid, nil
}

// checkCanStart returns an error while any process uses the data directory.
func (s *server) checkCanStart(spec fencer.StartSpec) error {
	s.findUnknownServer()
	if err := s.checkNoServer(); err != nil {
		return err
	}
	if spec.Primary {
		if err := s.checkToken(spec.Arm); err != nil {
			return err
		}
	}
	if err := s.updateDataDirID(); err != nil {
		return err
	}
	if pids := s.dataDirProcesses(); len(pids) > 0 {
		return fmt.Errorf("%w: %v", fencer.ErrOrphans, pids)
	}
	return nil
}

// dataDirProcesses returns the processes that use the data directory, including those in uninterruptible sleep.
func (s *server) dataDirProcesses() []int {
	var pids []int
	s.withScanner(func() {
		found, err := s.scan.scan()
		if err != nil {
			pids = []int{-1}
		}
		for _, p := range found {
			pids = append(pids, p.pid)
		}
	})
	return pids
}

// prepareDataDir writes or removes the signal files that determine the server's role.
func (s *server) prepareDataDir(spec fencer.StartSpec) error {
	signal := filepath.Join(s.opts.DataDir, standbySignal)
	if spec.Primary {
		if err := sys.RemoveDurably(signal); err != nil {
			return fmt.Errorf("could not remove %s: %w", standbySignal, err)
		}
	} else if err := sys.CreateDurably(signal); err != nil {
		return fmt.Errorf("could not write %s: %w", standbySignal, err)
	}
	// PostgreSQL also removes a stale promotion request, but doing it here covers every version. An unrequested
	// recovery.signal, as found in a restored backup, would survive the promotion and make the next start fail.
	gone := []string{promoteFile, recoverySignal}
	if spec.Primary && spec.Recover {
		gone = gone[:1]
		if err := sys.CreateDurably(filepath.Join(s.opts.DataDir, recoverySignal)); err != nil {
			return fmt.Errorf("could not write %s: %w", recoverySignal, err)
		}
	}
	for _, name := range gone {
		if err := sys.RemoveDurably(filepath.Join(s.opts.DataDir, name)); err != nil {
			return fmt.Errorf("could not remove %s: %w", name, err)
		}
	}
	return s.removeStalePidFile()
}

// removeStalePidFile removes postmaster.pid if its PID now belongs to another process, or if a power failure left the
// file without a PID. PostgreSQL refuses to start in both cases, and containers reuse the same small PIDs after every
// restart. checkCanStart has verified that no process uses the data directory, and no other postmaster can replace the
// file while the PID is in use, so the removed file is the one that was read.
func (s *server) removeStalePidFile() error {
	path := filepath.Join(s.opts.DataDir, "postmaster.pid")
	pid, err := readPidFile(path)
	if errors.Is(err, errNoPid) && s.oldFile(path) {
		s.log.Info("removing postmaster.pid because it contains no process ID")
		if err := sys.RemoveDurably(path); err != nil {
			return fmt.Errorf("could not remove empty postmaster.pid: %w", err)
		}
		return nil
	}
	if err != nil {
		return nil //nolint:nilerr // missing or unreadable; PostgreSQL reports any problem
	}
	if unix.Kill(pid, 0) == unix.ESRCH {
		return nil // PostgreSQL handles this case
	}
	s.log.Info("removing stale postmaster.pid: its PID belongs to another process", slog.Int("pid", pid))
	if err := sys.RemoveDurably(path); err != nil {
		return fmt.Errorf("could not remove stale postmaster.pid: %w", err)
	}
	return nil
}

// oldFile reports whether a file's modification time is too far from now, in either direction, for a write to be in
// progress.
func (s *server) oldFile(path string) bool {
	const written = 2 * time.Second
	info, err := os.Stat(path)
	return err == nil && time.Since(info.ModTime()).Abs() > written
}

// newInstance creates the record of a server and saves it before the fork. If the fencer dies in between, its successor
// finds the pending start.
func (s *server) newInstance(spec fencer.StartSpec) (*instance, error) {
	r := &instance{pidfd: -1, primary: spec.Primary, known: true}
	c, err := readControl(s.opts.DataDir)
	switch {
	case err == nil:
		r.control = c.digest
	case !errors.Is(err, os.ErrNotExist):
		return nil, err
	}
	if s.groups.usable() {
		r.cgroup, err = s.groups.next()
		if err != nil {
			s.log.Warn("could not create a cgroup for PostgreSQL; fencing will scan /proc instead",
				slog.String("error", err.Error()))
		}
	}
	s.mu.Lock()
	s.d.Server = r.saved()
	s.mu.Unlock()
	_ = s.save() // a failure is reported in State.Problems
	return r, nil
}

func (r *instance) saved() *savedServer {
	d := &savedServer{
		Pid: r.pid, Start: r.start, Primary: r.primary, Promoted: r.promoted,
		Control: r.control, ExeDev: r.exeDev, ExeIno: r.exeIno,
	}
	if r.cgroup != nil {
		d.Cgroup = r.cgroup.path
	}
	return d
}

func (s *server) abandon(r *instance) {
	s.mu.Lock()
	s.d.Server = nil
	s.sh.setCgroup("")
	if r.cgroup != nil {
		r.cgroup.close()
		s.staleGroups = append(s.staleGroups, r.cgroup.path)
	}
	s.mu.Unlock()
	s.saveSoon()
}

// fork starts the process with a new session, a new cgroup and no capabilities. Its working directory is the data
// directory from the beginning, so a scan finds it.
func (s *server) fork(spec fencer.StartSpec, r *instance) error {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("could not prepare the server process: %w", err)
	}
	defer func() { _ = null.Close() }()
	out := os.Stderr.Fd()
	if spec.LogFile != "" {
		log, err := sys.OpenLog(spec.LogFile)
		if err != nil {
			return fmt.Errorf("could not prepare the server process: %w", err)
		}
		defer func() { _ = log.Close() }()
		out = log.Fd()
	}
	env := spec.Env
	if env == nil {
		env = os.Environ()
	}
	attr := func() *syscall.ProcAttr {
		return &syscall.ProcAttr{
			Dir: s.opts.DataDir, Env: env, Files: []uintptr{null.Fd(), out, out},
			Sys: &syscall.SysProcAttr{Setsid: true},
		}
	}
	if r.cgroup != nil {
		s.sh.setCgroup(r.cgroup.path)
		a := attr()
		a.Sys.UseCgroupFD, a.Sys.CgroupFD = true, int(r.cgroup.dir.Fd())
		if done, err := s.forkChecked(spec, a, r); done {
			return err
		}
		s.log.Warn("could not start PostgreSQL in a cgroup; retrying without one", slog.String("cgroup", r.cgroup.path))
		s.sh.setCgroup("")
		r.cgroup.close()
		warn(s.log, removeCgroup(r.cgroup.path))
		r.cgroup = nil
	}
	_, err = s.forkChecked(spec, attr(), r)
	return err
}

// forkChecked checks the token and forks. done is false if the cgroup may have caused the failure, so a retry without
// it makes sense.
func (s *server) forkChecked(spec fencer.StartSpec, attr *syscall.ProcAttr, r *instance) (done bool, err error) {
	if spec.Primary {
		if err := s.checkToken(spec.Arm); err != nil {
			return true, err
		}
	}
	c, err := s.reap.start(spec.Bin, spec.Args, attr)
	if err != nil {
		missing := errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENOEXEC)
		return missing || !attr.Sys.UseCgroupFD, err
	}
	r.child = c
	r.pid = c.pid
	r.pidfd = c.pidfd
	r.since = time.Now()
	return true, nil
}

// identify records the start time and the executable of a running process.
func (s *server) identify(r *instance) {
	if start, err := sys.ProcessStartTime(r.pid); err == nil {
		r.start = start
	}
	var st unix.Stat_t
	if unix.Stat("/proc/"+strconv.Itoa(r.pid)+"/exe", &st) == nil {
		r.exeDev, r.exeIno = st.Dev, st.Ino
	}
}

// identifyAgain handles a postgres wrapper that execs the real server. Without it, a wrapper script would make every
// shell in the data directory count as a server process. It reports whether such an exec may still happen.
func (s *server) identifyAgain(r *instance) (young bool) {
	const settled = 10 * time.Second
	now := instance{pid: r.pid}
	s.identify(&now)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.srv == r && now.start == r.start && now.exeIno != 0 && (now.exeDev != r.exeDev || now.exeIno != r.exeIno) {
		r.exeDev, r.exeIno = now.exeDev, now.exeIno
		s.d.Server = r.saved()
		s.sh.exeDev.Store(r.exeDev)
		s.sh.exeIno.Store(r.exeIno)
		s.saveSoon()
	}
	return time.Since(r.since).Abs() < settled
}

// setCurrent makes r the current server and passes it to the deadline thread.
func (s *server) setCurrent(r *instance) {
	s.mu.Lock()
	s.srv = r
	s.d.Server = r.saved()
	s.sh.exeDev.Store(r.exeDev)
	s.sh.exeIno.Store(r.exeIno)
	s.sh.postmaster.Store(int64(r.pid))
	group := noGroup()
	if r.cgroup != nil {
		group = r.cgroup.fds
		s.sh.setCgroup(r.cgroup.path)
	}
	s.mu.Unlock()
	s.watch.watch(r.pidfd, group)
	s.wakeMonitor()
}

// promote writes the promote file and signals the postmaster. The token is checked before the write, because any
// SIGUSR1 from the postmaster's children makes it notice the file. It is checked again afterward, because the write may
// have waited for the disk. If the deadline passed in between, the server is being killed and the file is removed.
func (s *server) promote(arm uint64) error {
	s.opMu.Lock()
	defer s.opMu.Unlock()
	if err := s.checkToken(arm); err != nil {
		return err
	}
	s.mu.Lock()
	r := s.srv
	if r != nil {
		r.promoted = true
		s.d.Server = r.saved()
	}
	s.mu.Unlock()
	if r == nil {
		return fencer.ErrNotRunning
	}
	// Persist the promotion before it can happen.
	_ = s.save() // a failure is reported in State.Problems
	path := filepath.Join(s.opts.DataDir, promoteFile)
	if err := s.checkToken(arm); err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err == nil {
		err = f.Close()
	}
	if err != nil {
		return fmt.Errorf("could not request promotion: %w", err)
	}
	if err := s.checkToken(arm); err != nil {
		return errors.Join(err, sys.RemoveDurably(path))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.srv != r {
		return fencer.ErrNotRunning
	}
	if err := unix.PidfdSendSignal(r.pidfd, unix.SIGUSR1, nil, 0); err != nil {
		return fmt.Errorf("could not request promotion: %w", err)
	}
	s.log.Info("promotion requested", slog.Uint64("epoch", arm), slog.Int("pid", r.pid))
	return nil
}

// notWritable returns nil only if no server is running or the server is provably not writable. The caller must hold
// opMu.
func (s *server) notWritable() error {
	s.mu.Lock()
	r := s.srv
	s.mu.Unlock()
	if r == nil {
		if s.watch.busy() {
			return fencer.ErrBusy
		}
		return nil
	}
	if r.primary || r.promoted {
		return fmt.Errorf("%w: postmaster %d was started as a primary or promoted", fencer.ErrWritable, r.pid)
	}
	c, err := readControl(s.opts.DataDir)
	if err != nil {
		return fmt.Errorf("%w: %w", fencer.ErrWritable, err)
	}
	if c.writableSince(r.control, r.since) {
		return fmt.Errorf("%w: the state in pg_control is \"in production\"", fencer.ErrWritable)
	}
	if !r.known {
		// It is unknown how the server was started. It must already be in recovery, and standby.signal must exist so
		// that recovery does not end automatically.
		_, err := os.Stat(filepath.Join(s.opts.DataDir, standbySignal))
		if err != nil || c.production {
			return fmt.Errorf("%w: postmaster %d was not started by pgha", fencer.ErrWritable, r.pid)
		}
	}
	return nil
}

// kill runs the kill procedure and waits until it completes or the requester disconnects.
func (s *server) kill(gone <-chan struct{}) error {
	s.opMu.Lock()
	defer s.opMu.Unlock()
	s.mu.Lock()
	none := s.srv == nil
	s.mu.Unlock()
	if none {
		switch err := s.updateDataDirID(); {
		case errors.Is(err, unix.ENOENT):
			return nil
		case err != nil:
			return err
		}
	}
	s.watch.requestKill(reasonRequested)
	for {
		s.mu.Lock()
		end := s.downCh
		busy := s.watch.busy()
		s.mu.Unlock()
		if !busy {
			return nil
		}
		select {
		case <-end:
		case <-gone:
			return fencer.ErrClosed
		}
	}
}

func warn(log *slog.Logger, err error) {
	if err != nil {
		log.Warn("fencer could not complete a step; continuing", slog.String("error", err.Error()))
	}
}

// This section handles the reports of the deadline thread.

// handle processes one report of the deadline thread.
func (s *server) handle(n report) {
	switch n.kind {
	case reportFenced:
		s.mu.Lock()
		s.d.FencedAt = n.at
		arm := s.d.Token.Arm
		s.mu.Unlock()
		s.log.Warn("fencing: killing PostgreSQL because the leader lease was not renewed before its deadline",
			slog.Duration("late", n.at-n.until), slog.Duration("until", n.until))
		s.emit(fencer.Event{
			Kind: fencer.EventFenced, At: n.at, Arm: arm,
			Reason: "leader lease was not renewed before its deadline",
		})
	case reportExpired:
		s.expired(n)
	case reportExited:
		s.exited(n)
	case reportDown:
		s.down(n)
	}
}

// expired handles a deadline that passed under PolicyObserve.
func (s *server) expired(n report) {
	s.mu.Lock()
	over := s.d.Armed && s.sh.state() == stateIdle // otherwise a new token was armed in the meantime
	if over {
		s.d.Armed = false
	}
	arm := s.d.Token.Arm
	s.mu.Unlock()
	if !over {
		return
	}
	s.removeFenceOfStandby()
	s.log.Warn("leader lease expired; PostgreSQL is not fenced because the cluster is paused",
		slog.Duration("until", n.until))
	s.emit(fencer.Event{
		Kind: fencer.EventExpired, At: n.at, Arm: arm,
		Reason: "leader lease was not renewed before its deadline",
	})
	s.saveSoon()
	s.wakeMonitor() // after the event, so that the monitor's events follow it
}

func (s *server) exited(n report) {
	s.mu.Lock()
	if s.srv == nil || s.srv.pidfd != n.server {
		s.mu.Unlock()
		return
	}
	status := fencer.ExitStatus{}
	if s.srv.child != nil {
		status = s.reap.exitStatus(s.srv.child)
	}
	pid := s.srv.pid
	s.srv.exitReported = true
	s.lastExitPid, s.lastExit = pid, status
	s.mu.Unlock()
	// before logging, which may block
	s.emit(fencer.Event{Kind: fencer.EventExited, Pid: pid, Status: status, At: n.at})
	s.log.Info("postmaster exited", slog.Int("pid", pid), slog.Any("status", status))
}

func (s *server) down(n report) {
	s.mu.Lock()
	unreported := s.srv != nil && s.srv.pidfd == n.server && !s.srv.exitReported
	s.mu.Unlock()
	if unreported { // a killed postmaster in uninterruptible sleep cannot run again
		s.exited(n)
	}
	lingering := s.lingering()
	s.netFence.mu.Lock()
	s.mu.Lock()
	pid := 0
	if s.srv != nil && s.srv.pidfd == n.server {
		pid = s.srv.pid
		s.forget()
	}
	if n.reason == reasonDeadline {
		s.d.Armed = false
		s.d.EndedArm = max(s.d.EndedArm, s.d.Token.Arm)
		s.sh.disarm()
	}
	s.watch.active.Add(-1)
	close(s.downCh)
	s.downCh = make(chan struct{})
	s.mu.Unlock()
	s.removeFenceIfUnarmed()
	s.netFence.mu.Unlock()
	s.saveSoon()
	s.wakeMonitor()
	s.emit(fencer.Event{Kind: fencer.EventDown, Pid: pid, At: n.at, Reason: n.reason.String(), Lingering: lingering})
	s.log.Info("all PostgreSQL processes have exited", slog.Int("pid", pid), slog.String("reason", n.reason.String()),
		slog.Any("lingering", lingering))
	s.removeStaleGroups()
}

// forget clears the current server. The caller must hold mu.
func (s *server) forget() {
	_ = unix.Close(s.srv.pidfd)
	if s.srv.cgroup != nil {
		s.srv.cgroup.close()
		s.staleGroups = append(s.staleGroups, s.srv.cgroup.path)
	}
	s.srv = nil
	s.d.Server = nil
	s.sh.postmaster.Store(0)
	s.sh.setCgroup("")
}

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
