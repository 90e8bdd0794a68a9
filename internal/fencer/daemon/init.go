package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
)

// InitOptions configure the fencer as the first process of a container.
type InitOptions struct {
	ServerOptions
	// Command is the agent: program (a path) and arguments.
	Command []string
	// Files are open in every agent that is started, as descriptors 3 and up: what must outlive it. The one after them is where
	// the agent shows that it lives, see BeatEvery.
	Files []*os.File
	// StopTimeout bounds the fast shutdown of a server that the agent left running when the
	// container ends; after it the server is killed. 0: 60 s.
	StopTimeout time.Duration
}

const (
	defaultStopTimeout = 60 * time.Second
	firstBackOff       = 100 * time.Millisecond
	lastBackOff        = 10 * time.Second
	healthyRun         = 60 * time.Second
	stopPoll           = 20 * time.Millisecond
)

// agentSignals are those that an operator or a container runtime sends to an agent.
func agentSignals() []os.Signal {
	return []os.Signal{
		syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGQUIT,
		syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGWINCH,
	}
}

// RunInit is Run for process 1: it also starts the agent as its child, starts it again when it
// crashes, passes signals on to it, and reaps whatever ends. If process 1 were the agent, its death
// would take the whole container along (docs/safety.md, hole 7).
//
// It ends when the agent exits with status 0, or in any way after SIGTERM, SIGINT or SIGQUIT. A
// server that is left then is shut down (fast) first. The result is the exit status for the
// container: the agent's, or 128 plus the number of the signal that ended it.
func RunInit(ctx context.Context, opts InitOptions) (int, error) {
	if len(opts.Command) == 0 {
		return 0, errors.New("fencer as init: no agent command")
	}
	opts.StopTimeout = cmp.Or(opts.StopTimeout, defaultStopTimeout)
	s, err := newServer(opts.ServerOptions)
	if err != nil {
		return 0, fmt.Errorf("fencer as init: %w", err)
	}
	s.inits = true
	signals := make(chan os.Signal, 64)
	signal.Notify(signals, agentSignals()...)
	defer signal.Stop(signals)
	k := &keeper{s: s, opts: opts, signals: signals, backOff: firstBackOff}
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

// keeper keeps the agent running.
type keeper struct {
	s       *server
	opts    InitOptions
	signals chan os.Signal

	backOff  time.Duration
	stopping bool
	code     int
	err      error
	beats    *beats // of the agent that runs
}

func (k *keeper) run(ctx context.Context) {
	for first := true; ; first = false {
		c, err := k.start()
		if err != nil {
			if first {
				// A command that cannot be run will not run later.
				k.code, k.err = 127, err
				return
			}
			k.s.log.Error("agent not started", slog.String("error", err.Error()))
		} else {
			began := fencer.Now()
			k.attend(ctx, c)
			if fencer.Now()-began > healthyRun {
				k.backOff = firstBackOff
			}
		}
		if ctx.Err() != nil {
			return
		}
		if k.stopping || err == nil && k.code == 0 {
			break
		}
		k.pause(ctx)
		if k.stopping {
			break
		}
	}
	k.stopServer(ctx)
}

func (k *keeper) start() (*child, error) {
	attr := &syscall.ProcAttr{
		Env: os.Environ(), Files: []uintptr{0, 1, 2}, Sys: &syscall.SysProcAttr{Setsid: true},
	}
	for _, f := range k.opts.Files {
		attr.Files = append(attr.Files, f.Fd())
	}
	beats, pipe, err := newBeats()
	if err != nil {
		return nil, err
	}
	defer func() { _ = pipe.Close() }()
	attr.Files = append(attr.Files, pipe.Fd())
	c, err := k.s.reap.start(k.opts.Command[0], k.opts.Command, attr)
	if err != nil {
		beats.close()
		return nil, err
	}
	k.beats = beats
	warn(k.s.log, resetOOM(c.pid, k.s.oom))
	k.s.sh.spare[spareChild].Store(int64(c.pid))
	k.s.log.Info("agent started", slog.Int("pid", c.pid))
	return c, nil
}

// attend waits for the end of the agent, passes signals on, and ends one that hangs.
func (k *keeper) attend(ctx context.Context, c *child) {
	look := time.NewTicker(BeatEvery)
	defer look.Stop()
	defer func() {
		k.beats.close()
		k.s.sh.spare[spareChild].Store(0)
		_ = unix.Close(c.pidfd)
	}()
	for {
		select {
		case sig := <-k.signals:
			k.note(sig)
			_ = unix.PidfdSendSignal(c.pidfd, sig.(syscall.Signal), nil, 0)
		case <-c.exited:
			k.code = c.status.Code
			if c.status.Signal != 0 {
				k.code = 128 + c.status.Signal
			}
			k.s.log.Info("agent ended", slog.Int("pid", c.pid), slog.Int("code", k.code))
			return
		case <-look.C:
			if k.beats.silent() {
				k.endHung(c)
			}
		case <-ctx.Done():
			return
		}
	}
}

func (k *keeper) note(sig os.Signal) {
	switch sig {
	case syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT:
		k.stopping = true
	}
}

// pause waits before the next start, longer each time.
func (k *keeper) pause(ctx context.Context) {
	timer := time.NewTimer(k.backOff)
	defer timer.Stop()
	k.backOff = min(2*k.backOff, lastBackOff)
	for !k.stopping {
		select {
		case <-timer.C:
			return
		case sig := <-k.signals:
			k.note(sig)
		case <-ctx.Done():
			return
		}
	}
}

// stopServer ends what the agent left: the end of process 1 would kill it without a checkpoint.
func (k *keeper) stopServer(ctx context.Context) {
	if err := k.s.stop(fencer.Fast); err != nil && !errors.Is(err, fencer.ErrNotRunning) {
		warn(k.s.log, err)
	}
	limit := time.NewTimer(k.opts.StopTimeout)
	defer limit.Stop()
	tick := time.NewTicker(stopPoll)
	defer tick.Stop()
	for !k.s.serverGone() {
		select {
		case <-tick.C:
		case <-limit.C:
			k.s.log.Error("server did not stop in time and is killed")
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
