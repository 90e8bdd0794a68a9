package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// File descriptors that the backup fencer inherits.
const (
	backupMemoryFD = 3
	backupKickFD   = 4
	backupFencerFD = 5 // pidfd of the fencer
)

const (
	backupRestartDelay = time.Second
	// backupDelay is how long after T the backup fencer kills the server if the fencer still exists, since the fencer
	// may be frozen. It is much less than the safety margin and much more than the fencer needs.
	backupDelay = 50 * time.Millisecond
	// backupAssistDelay replaces backupDelay once the fencer has begun to kill the server.
	backupAssistDelay = time.Second
	// backupPollInterval is how often a backup fencer whose fencer has died checks for a new one.
	backupPollInterval = 100 * time.Millisecond
	// jointKillWindow is the maximum time between the deaths of a fencer and an agent that were killed together.
	jointKillWindow = 20 * time.Millisecond
)

// backupSupervisor runs the backup fencer, a process that shares T through memory and kills the server at T if the
// fencer does not. The server is therefore fenced even if the agent and the fencer are both killed.
type backupSupervisor struct {
	s    *server
	kick int
}

func newBackupSupervisor(s *server) *backupSupervisor {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		s.problems = append(s.problems, "could not create an eventfd for the backup fencer: "+err.Error())
		fd = -1
	}
	return &backupSupervisor{s: s, kick: fd}
}

func (s *server) kickBackup() {
	if s.backup != nil && s.backup.kick >= 0 {
		kick(s.backup.kick)
	}
}

// run keeps a backup fencer running. When ctx is canceled, the last one is left running. It detects the fencer's exit
// and stays for as long as a token is armed.
func (t *backupSupervisor) run(ctx context.Context) {
	for {
		var exited <-chan struct{}
		c, err := t.start()
		if err != nil {
			t.s.log.Error("could not start the backup fencer; retrying", slog.String("error", err.Error()))
			exited = nil
		} else {
			exited = c.exited
		}
		restart := time.NewTimer(backupRestartDelay)
		if exited != nil {
			select {
			case <-exited:
				t.s.sh.spare[spareBackup].Store(0)
				t.s.log.Warn("backup fencer exited unexpectedly; restarting it", slog.Int("pid", c.pid),
					slog.Any("status", c.status))
			case <-ctx.Done():
				restart.Stop()
				return
			}
		}
		select {
		case <-restart.C:
		case <-ctx.Done():
			restart.Stop()
			return
		}
	}
}

func (t *backupSupervisor) start() (*child, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, fmt.Errorf("could not start the backup fencer: %w", err)
	}
	defer func() { _ = null.Close() }()
	self, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return nil, fmt.Errorf("could not start the backup fencer: %w", err)
	}
	defer func() { _ = unix.Close(self) }()
	err2 := os.Stderr.Fd()
	args := append([]string{os.Args[0], "--backup"}, t.s.opts.commandLine()...)
	c, err := t.s.reap.start(sys.SelfExe, args, &syscall.ProcAttr{
		Dir: "/", Env: os.Environ(),
		Files: []uintptr{null.Fd(), err2, err2, uintptr(t.s.shFD), uintptr(t.kick), uintptr(self)},
		Sys:   &syscall.SysProcAttr{Setsid: true, AmbientCaps: sys.AmbientCapabilities()},
	})
	if err != nil {
		return nil, fmt.Errorf("could not start the backup fencer: %w", err)
	}
	_ = unix.Close(c.pidfd)
	t.s.sh.spare[spareBackup].Store(int64(c.pid))
	t.s.emitHealth()
	return c, nil
}

// backupFencer is the state of the backup fencer process.
type backupFencer struct {
	sh    *shared
	kill  *killer
	timer int
	ready int
	opts  ServerOptions
	log   *slog.Logger
	// relaunched is set after the first attempt to replace a dead fencer.
	relaunched bool
	launching  chan struct{}
}

// runBackup is the main function of the backup fencer. It returns when the fencer has exited and no deadline is left to
// enforce.
func runBackup(opts ServerOptions) error {
	prepareRuntime()
	if err := closeOnExec(backupMemoryFD); err != nil {
		return fmt.Errorf("backup fencer could not set close-on-exec: %w", err)
	}
	sh, err := mapShared(backupMemoryFD)
	if err != nil {
		return err
	}
	kill, err := newKiller(sh)
	if err != nil {
		return err
	}
	timer, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK)
	if err != nil {
		return fmt.Errorf("backup fencer could not create a timer: %w", err)
	}
	ready, err := unix.Open(filepath.Join(opts.Dir, sys.ReadyName), unix.O_RDWR|unix.O_CLOEXEC|unix.O_NOFOLLOW, 0)
	if err != nil {
		return fmt.Errorf("backup fencer could not open the ready lock: %w", err)
	}
	problems := harden()
	runtime.LockOSThread()
	priority, more := takePriority()
	_, _ = kill.scan.scan() // warm up; see watcher.run
	l := &backupFencer{sh: sh, kill: kill, timer: timer, ready: ready, opts: opts, log: opts.Log}
	l.log.Info("backup fencer is ready", slog.String("priority", priority),
		slog.Any("problems", append(problems, more...)))
	fds := make([]unix.PollFd, 3)
	for l.step(fds) {
	}
	return nil
}

// step checks the deadline, acts and waits. It returns false when the process is no longer needed.
func (l *backupFencer) step(fds []unix.PollFd) bool {
	orphaned := exited(backupFencerFD, 0)
	if orphaned {
		l.relaunch()
	}
	wasOverdue := l.sh.remaining() <= -l.lag()
	// The order matters. If T had passed before the check for a new fencer fails, any later fencer finds T in the past
	// and cannot have renewed it.
	due := l.due(orphaned)
	if orphaned && (l.replaced() || l.sh.state() == stateIdle) {
		if l.launching != nil {
			<-l.launching
		}
		return false
	}
	if due {
		l.fence()
		if orphaned {
			if l.launching != nil {
				<-l.launching
			}
			return false
		}
	}
	fds[0] = unix.PollFd{Fd: backupKickFD, Events: unix.POLLIN}
	fds[1] = unix.PollFd{Fd: int32(l.timer), Events: unix.POLLIN}
	fds[2] = unix.PollFd{Fd: backupFencerFD, Events: unix.POLLIN}
	wait := &unix.Timespec{Sec: 3600}
	if orphaned {
		fds[2].Fd = -1
		*wait = unix.NsecToTimespec(int64(backupPollInterval))
	}
	l.setTimer(orphaned, wasOverdue)
	if _, err := unix.Ppoll(fds, wait, nil); err != nil {
		return true
	}
	drain(backupKickFD)
	drain(l.timer)
	return true
}

// relaunch replaces a killed fencer if this process has capabilities and an agent is running. The agent has dropped
// them, so a fencer that it starts would have neither the priority nor the network fence. relaunch does not wait,
// because T may be near.
func (l *backupFencer) relaunch() {
	if l.relaunched || l.sh.leaving.Load() || sys.Capabilities(0) == 0 {
		return
	}
	l.relaunched = true
	agent := int(l.sh.spare[spareAgent].Load())
	opts := fencer.Options{Dir: l.opts.Dir, DataDir: l.opts.DataDir}
	done := make(chan struct{})
	go func() {
		defer close(done)
		sys.Sleep(jointKillWindow)
		if !isRunning(agent) {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), fencer.LaunchTimeout)
		defer cancel()
		if err := fencer.Launch(ctx, opts, l.opts.commandLine()); err != nil {
			l.log.Error("could not restart the fencer after it was killed", slog.String("error", err.Error()))
		}
	}()
	l.launching = done
}

// due reports whether T has passed and the fencer has not finished killing the server.
func (l *backupFencer) due(orphaned bool) bool {
	if l.sh.state() == stateIdle || l.sh.state() == stateArmed && l.sh.observeOnly.Load() {
		return false // under PolicyObserve, the current or next fencer ends the token
	}
	if orphaned {
		return l.sh.state() == stateFenced || l.sh.remaining() <= 0
	}
	return l.sh.remaining() <= -l.lag()
}

// lag returns how long after T a live fencer has to act.
func (l *backupFencer) lag() time.Duration {
	if l.sh.state() == stateFenced {
		return backupAssistDelay
	}
	return backupDelay
}

// untilDue returns how long to wait before checking the deadline again. wasOverdue reports whether the fencer's time
// had run out before the last check. If it ran out later, the next check must not wait.
func (l *backupFencer) untilDue(orphaned, wasOverdue bool) time.Duration {
	switch left := l.sh.remaining(); {
	case orphaned && l.sh.observeOnly.Load():
		return backupPollInterval // nothing happens at T; the next fencer ends the token
	case orphaned:
		return left
	case wasOverdue && left <= -l.lag():
		return backupPollInterval // the fencer is frozen or busy killing; check again later
	default:
		return left + l.lag()
	}
}

func (l *backupFencer) setTimer(orphaned, wasOverdue bool) {
	var spec unix.ItimerSpec
	if l.sh.state() != stateIdle {
		spec.Value = timerValue(fencer.Now, func() time.Duration { return l.untilDue(orphaned, wasOverdue) })
	}
	if err := unix.TimerfdSettime(l.timer, unix.TFD_TIMER_ABSTIME, &spec, nil); err != nil {
		panic("timerfd_settime: " + err.Error())
	}
}

// fence kills the server described in the shared memory.
func (l *backupFencer) fence() {
	late := -l.sh.remaining()
	pidfd := -1
	if pid := int(l.sh.postmaster.Load()); pid > 0 {
		if fd, err := unix.PidfdOpen(pid, 0); err == nil {
			pidfd = fd
			if !l.kill.scan.cwdMatches(pid) {
				_ = unix.Close(fd)
				pidfd = -1
			}
		}
	}
	l.kill.group = noGroup()
	if path := l.sh.cgroupPath(); path != "" {
		l.kill.group, _ = openGroupFDs(path) // on failure, the scan still finds the processes
	}
	l.kill.killAll(pidfd, nil)
	l.kill.group.close()
	if pidfd >= 0 {
		_ = unix.Close(pidfd)
	}
	l.log.Warn("backup fencer killed PostgreSQL: lease deadline passed", slog.Duration("late", late))
}

// replaced reports whether a new fencer has taken over the token and the server. The new fencer starts its own backup.
func (l *backupFencer) replaced() bool {
	err := unix.Flock(l.ready, unix.LOCK_SH|unix.LOCK_NB)
	if err == nil {
		_ = unix.Flock(l.ready, unix.LOCK_UN)
		return false
	}
	return errors.Is(err, unix.EWOULDBLOCK)
}
