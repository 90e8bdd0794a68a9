package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

// InitOptions configure a fencer that runs as PID 1 of a container.
type InitOptions struct {
	ServerOptions
	// Command is the agent's program path and arguments.
	Command []string
	// Files are passed to every agent as descriptors 3 and up, and stay open across agent restarts. The next descriptor
	// is the heartbeat pipe; see HeartbeatInterval.
	Files []*os.File
	// StopTimeout applies to the fast shutdown of a server that is still running when the container stops. The server
	// is killed if its checkpointer writes nothing for this long. The default is 60 s.
	StopTimeout time.Duration
}

const (
	defaultStopTimeout = 60 * time.Second
	firstBackOff       = 100 * time.Millisecond
	lastBackOff        = 10 * time.Second
	healthyRun         = 60 * time.Second
	stopPoll           = 20 * time.Millisecond
)

// agentSignals returns the signals that an operator or a container runtime sends to an agent.
func agentSignals() []os.Signal {
	return []os.Signal{
		syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT,
		syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH,
	}
}

// RunInit is like Run, for PID 1. It also starts the agent as a child, restarts it after a crash, forwards signals to
// it and reaps orphans. If the agent were PID 1, its crash would end the whole container (docs/development/proofs.md,
// hazard 7).
//
// RunInit returns when the agent exits with status 0, unless SIGUSR1 requested its restart, or with any status after
// SIGTERM, SIGINT or SIGQUIT. A server that is still running gets a fast shutdown first. The result is the container's
// exit status: the agent's status, or 128 plus the number of the signal that killed it.
func RunInit(ctx context.Context, opts InitOptions) (int, error) {
	if len(opts.Command) == 0 {
		return 0, errors.New("could not start the fencer as PID 1: no agent command")
	}
	opts.StopTimeout = cmp.Or(opts.StopTimeout, defaultStopTimeout)
	s, err := newServer(opts.ServerOptions)
	if err != nil {
		return 0, fmt.Errorf("could not start the fencer as PID 1: %w", err)
	}
	s.isInit = true
	signals := make(chan os.Signal, 64)
	signal.Notify(signals, agentSignals()...)
	defer signal.Stop(signals)
	k := &agentSupervisor{s: s, opts: opts, signals: signals, backOff: firstBackOff}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		k.run(ctx)
		close(s.quit)
	}()
	err = s.serve(ctx)
	<-ended
	return k.code, errors.Join(err, k.err)
}

// agentSupervisor keeps the agent running.
type agentSupervisor struct {
	s       *server
	opts    InitOptions
	signals chan os.Signal

	backOff    time.Duration
	stopping   bool
	restarting bool // the current agent process has received SIGUSR1
	code       int
	err        error
	heartbeats *heartbeats // of the current agent process
}

func (k *agentSupervisor) run(ctx context.Context) {
	for first := true; ; first = false {
		c, err := k.start()
		if err != nil {
			if first {
				// Retrying does not help if the first start fails.
				k.code, k.err = 127, err
				return
			}
			k.s.log.Error("could not restart the agent; retrying", slog.String("error", err.Error()))
		} else {
			began := fencer.Now()
			k.waitAgent(ctx, c)
			if fencer.Now()-began > healthyRun {
				k.backOff = firstBackOff
			}
		}
		if ctx.Err() != nil {
			return
		}
		if k.stopping || err == nil && k.code == 0 && !k.restarting {
			break
		}
		k.pause(ctx)
		if k.stopping {
			break
		}
	}
	k.stopServer(ctx)
}

func (k *agentSupervisor) start() (*child, error) {
	attr := &syscall.ProcAttr{
		Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Setsid: true},
	}
	for _, f := range k.opts.Files {
		attr.Files = append(attr.Files, f.Fd())
	}
	heartbeats, pipe, err := newHeartbeats()
	if err != nil {
		return nil, err
	}
	defer func() { _ = pipe.Close() }()
	attr.Files = append(attr.Files, pipe.Fd())
	c, err := k.s.reap.start(k.opts.Command[0], k.opts.Command, attr)
	if err != nil {
		heartbeats.close()
		return nil, err
	}
	k.heartbeats, k.restarting = heartbeats, false
	warn(k.s.log, resetOOM(c.pid, k.s.oom))
	k.s.sh.spare[spareChild].Store(int64(c.pid))
	k.s.log.Info("agent started", slog.Int("pid", c.pid))
	return c, nil
}

// waitAgent waits for the agent to exit, forwards signals to it and kills it if it hangs.
func (k *agentSupervisor) waitAgent(ctx context.Context, c *child) {
	ticker := time.NewTicker(HeartbeatInterval)
	defer ticker.Stop()
	defer func() {
		k.heartbeats.close()
		k.s.sh.spare[spareChild].Store(0)
		_ = unix.Close(c.pidfd)
	}()
	for {
		select {
		case sig := <-k.signals:
			k.recordSignal(sig)
			_ = unix.PidfdSendSignal(c.pidfd, sig.(syscall.Signal), nil, 0)
		case <-c.exited:
			k.code = c.status.Code
			if c.status.Signal != 0 {
				k.code = 128 + c.status.Signal
			}
			k.s.log.Info("agent exited", slog.Int("pid", c.pid), slog.Int("code", k.code))
			return
		case <-ticker.C:
			if k.heartbeats.missing() {
				k.killHung(c)
			}
		case <-ctx.Done():
			return
		}
	}
}

func (k *agentSupervisor) recordSignal(sig os.Signal) {
	switch sig {
	case syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT:
		k.stopping = true
	case syscall.SIGUSR1:
		k.restarting, k.backOff = true, firstBackOff
	}
}

// pause waits before the next start, with exponential backoff.
func (k *agentSupervisor) pause(ctx context.Context) {
	timer := time.NewTimer(k.backOff)
	defer timer.Stop()
	k.backOff = min(2*k.backOff, lastBackOff)
	for !k.stopping {
		select {
		case <-timer.C:
			return
		case sig := <-k.signals:
			k.recordSignal(sig)
		case <-ctx.Done():
			return
		}
	}
}

// stopServer shuts down a server that the agent left running. The exit of PID 1 would kill it without a checkpoint.
func (k *agentSupervisor) stopServer(ctx context.Context) {
	if err := k.s.stop(fencer.Fast); err != nil && !errors.Is(err, fencer.ErrNotRunning) {
		warn(k.s.log, err)
	}
	limit := time.NewTimer(k.opts.StopTimeout)
	defer limit.Stop()
	tick := time.NewTicker(stopPoll)
	defer tick.Stop()
	for written := ""; !k.s.serverGone(); {
		select {
		case <-tick.C:
			if now := k.s.checkpointerWrites(); now != written {
				written = now
				limit.Reset(k.opts.StopTimeout)
			}
		case <-limit.C:
			k.s.log.Error("PostgreSQL did not shut down within the timeout; killing it")
			warn(k.s.log, k.s.kill(ctx.Done()))
		case <-ctx.Done():
			return
		}
	}
}

func (s *server) serverGone() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.srv == nil && !s.watch.busy()
}

// checkpointerWrites returns the number of bytes that the server's checkpointer has written, or "" if it is unknown.
func (s *server) checkpointerWrites() string {
	s.mu.Lock()
	srv := s.srv
	s.mu.Unlock()
	if srv == nil {
		return ""
	}
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%d/task/%[1]d/children", srv.pid))
	for pid := range strings.FieldsSeq(string(children)) {
		if title, _ := os.ReadFile("/proc/" + pid + "/cmdline"); strings.Contains(string(title), ": checkpointer") {
			counters, _ := os.ReadFile("/proc/" + pid + "/io")
			_, rest, _ := strings.Cut(string(counters), "wchar: ")
			written, _, _ := strings.Cut(rest, "\n")
			return written
		}
	}
	return ""
}

// An agent under PID 1 writes a byte to a pipe every HeartbeatInterval while its decision loop runs. If the heartbeats
// stop, the agent is killed and restarted, as systemd does with WatchdogSec=. PostgreSQL keeps running, and a leader
// that is back before its deadline remains the leader.

// HeartbeatInterval is how often an agent under PID 1 sends a heartbeat.
const HeartbeatInterval = time.Second

// maxMissedHeartbeats is the number of missed heartbeats after which the agent is killed. They are counted instead of
// timed, so a container that was frozen as a whole has missed none.
const maxMissedHeartbeats = 4

// heartbeats counts the heartbeats of one agent process.
type heartbeats struct {
	read  *os.File
	count atomic.Int64

	seen   int64
	missed int
}

// newHeartbeats also returns the write end of the pipe. The caller closes it after starting the agent.
func newHeartbeats() (*heartbeats, *os.File, error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	b := &heartbeats{read: r}
	go func() {
		buf := make([]byte, 64)
		for {
			n, err := b.read.Read(buf)
			if err != nil {
				return
			}
			b.count.Add(int64(n))
		}
	}()
	return b, w, nil
}

func (b *heartbeats) close() { _ = b.read.Close() }

// missing reports whether the heartbeats have stopped. Call it every HeartbeatInterval. An agent that has not sent any
// heartbeat is still starting up.
func (b *heartbeats) missing() bool {
	now := b.count.Load()
	if now != b.seen || now == 0 {
		b.seen, b.missed = now, 0
		return false
	}
	b.missed++
	return b.missed >= maxMissedHeartbeats
}

// killHung kills an unresponsive agent. SIGABRT comes first so that the agent can print its stacks.
func (k *agentSupervisor) killHung(c *child) {
	k.s.log.Error("agent is unresponsive; restarting it (PostgreSQL keeps running)", slog.Int("pid", c.pid))
	_ = unix.PidfdSendSignal(c.pidfd, syscall.SIGABRT, nil, 0)
	select {
	case <-c.exited:
	case <-time.After(stopPoll * 10):
		_ = unix.PidfdSendSignal(c.pidfd, syscall.SIGKILL, nil, 0)
	}
}
