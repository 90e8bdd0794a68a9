package server

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/netfence"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	fencerTimeout = 2 * time.Second
	// FencerConnectTimeout bounds one attempt to connect to the fencer.
	FencerConnectTimeout = 5 * time.Second
	fencerRetry          = 100 * time.Millisecond
	// backupRelaunchTimeout is how long a fencer that the backup fencer has started gets to take its lock.
	backupRelaunchTimeout = 500 * time.Millisecond
	// replacementTimeout is how long an outdated fencer gets to exit and start its replacement.
	replacementTimeout = 3 * time.Second
)

// fencerLink maintains the connection to the fencer and replaces an outdated one.
type fencerLink struct {
	*journal.Tracker
	opt    fencer.Options
	hello  fencer.Hello
	fencer linkedFencer
	// reconnected makes the member resend its state to the fencer.
	reconnected func(context.Context)
	// FencerReached is closed after the first successful connection.
	FencerReached chan struct{}
	// replacing is the PID of the fencer that was requested to start its replacement.
	replacing atomic.Int64
	// started is the endpoint of the last server that this agent started. If it is nil, opt applies.
	started atomic.Pointer[netfence.Endpoint]
}

// endpointOf returns the endpoint that the network fence must close for a server started with args. It does not use the
// configuration, which a reload may have changed since.
func (l *fencerLink) endpointOf(args []string) netfence.Endpoint {
	e := fencer.ListenEndpoint(postgres.ParseListenArgs(args))
	if l.opt.NetFence.IsZero() || e.IsZero() {
		return l.opt.NetFence
	}
	l.started.Store(&e)
	return e
}

// linkedFencer is the part of member.Fencer that receives the fencer's state and events.
type linkedFencer interface {
	Connected(c member.FencerClient, st fencer.State)
	Event(ev fencer.Event)
	Disconnected()
	State() (fencer.State, bool)
	IsDown() bool
	Replace(ctx context.Context) error
}

// KeepFencerConnected connects to the fencer, forwards its events, and reconnects after a failure, until ctx ends.
func (l *fencerLink) KeepFencerConnected(ctx context.Context) error {
	reached := l.FencerReached
	for {
		c, st, err := l.connect(ctx)
		switch {
		case ctx.Err() != nil:
			if c != nil {
				_ = c.Close()
			}
			return ctx.Err()
		case errors.Is(err, fencer.ErrSuperseded):
			return fmt.Errorf("another agent is already running for this member: %w", err)
		case err != nil:
			l.Log.Error("could not connect to the fencer process; retrying; see fencer.log in the state directory",
				zap.Error(err))
			if !wait.Sleep(ctx, fencerRetry) {
				return ctx.Err()
			}
			continue
		}
		l.fencer.Connected(c, st)
		if reached != nil {
			close(reached)
			reached = nil
		}
		l.Log.Info("connected to the fencer", zap.Int("fencer_pid", st.PID), zap.Bool("armed", st.Armed),
			zap.Int("postmaster", st.Postmaster), zap.String("priority", st.Priority),
			zap.String("kill_method", st.KillMethod), zap.String("network_fence", string(st.NetFence)),
			zap.Strings("problems", st.Problems))
		l.reconnected(ctx)
		l.endHold(ctx, c, st)
		// Events is closed with the connection.
		unhook := context.AfterFunc(ctx, func() { _ = c.Close() })
		for ev := range c.Events() {
			l.fencer.Event(ev)
		}
		unhook()
		l.fencer.Disconnected()
		_ = c.Close()
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
}

// endHold ends a hold that an agent of v0.1.0 has left in its fencer, if it was upgraded while commits were blocked. The
// primary would otherwise accept no new connections.
func (l *fencerLink) endHold(ctx context.Context, c *fencer.Client, st fencer.State) {
	if st.NetFence != fencer.NetFenceUp || !l.opt.Outdated(st) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, fencerTimeout)
	defer cancel()
	if err := c.Do(ctx, fencer.Request{Op: fencer.OpEndHold}); err != nil && !errors.Is(err, fencer.ErrUnsupported) {
		l.Log.Warn("could not end the old fencer's hold on connections", zap.Error(err))
	}
}

func (l *fencerLink) connect(ctx context.Context) (*fencer.Client, fencer.State, error) {
	opts := l.opt
	if e := l.started.Load(); e != nil {
		opts.NetFence = *e
	}
	last, _ := l.fencer.State()
	if replacing := int(l.replacing.Load()); replacing != 0 && replacing == last.PID {
		opts.LaunchDelay = replacementTimeout
	}
	// Prefer a replacement by the backup fencer, which has kept its capabilities.
	if last.BackupPID > 0 && !errors.Is(syscall.Kill(last.BackupPID, 0), syscall.ESRCH) {
		opts.LaunchDelay = max(opts.LaunchDelay, backupRelaunchTimeout)
		l.awaitRelaunch(ctx, last)
	}
	ctx, cancel := context.WithTimeout(ctx, FencerConnectTimeout)
	defer cancel()
	return fencer.Connect(ctx, opts, l.hello)
}

// awaitRelaunch waits until a fencer responds or the backup fencer has exited, if the network fence depends on it. A
// leader leaves most of its lease for starting a fencer itself.
func (l *fencerLink) awaitRelaunch(ctx context.Context, last fencer.State) {
	if last.NetFence != fencer.NetFenceReady && last.NetFence != fencer.NetFenceUp {
		return
	}
	timeout := FencerConnectTimeout
	if last.Armed {
		timeout = min(timeout, (last.Token.Until-fencer.Now())/4-backupRelaunchTimeout)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for fencer.Ping(ctx, l.opt.Dir) != nil && wait.Sleep(ctx, member.PollInterval) {
		// Unlike a signal, this also detects a zombie.
		if backup, _ := procfs.StatusOf(last.BackupPID); !backup.Alive() {
			return
		}
	}
}

// RenewFencer replaces a fencer from before an upgrade. It acts only while the server is down, the only time when there
// may be no fencer. A failure does not prevent the start, because either fencer can do the work.
func (l *fencerLink) RenewFencer(ctx context.Context) {
	f := l.fencer
	old, alive := f.State()
	needsRenewal := alive && l.opt.Outdated(old) && old.Replaceable()
	if !needsRenewal || !f.IsDown() {
		return
	}
	l.replacing.Store(int64(old.PID))
	if err := f.Replace(ctx); err != nil {
		l.replacing.Store(0)
		l.Log.Warn(
			"could not replace the fencer after an upgrade; the old fencer keeps running",
			zap.String("version", old.Version),
			zap.Error(err),
		)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, FencerConnectTimeout)
	defer cancel()
	for {
		if now, alive := f.State(); alive && now.PID != old.PID {
			l.Log.Info("replaced the fencer", zap.String("from", old.Version), zap.String("to", now.Version),
				zap.Int("fencer_pid", now.PID), zap.Bool("outdated", l.opt.Outdated(now)))
			return
		}
		if !wait.Sleep(ctx, member.PollInterval) {
			l.Log.Error("timed out waiting for the replacement fencer; see fencer.log in the state directory",
				zap.Int("old_pid", old.PID))
			return
		}
	}
}

// FencerProblems returns the problems that the fencer's state shows.
func (l *fencerLink) FencerProblems() []problem.Problem {
	st, connected := l.fencer.State()
	return fencerProblems(l.opt, st, connected)
}

// fencerProblems implements FencerProblems. connected is false if st is out of date.
func fencerProblems(opts fencer.Options, st fencer.State, connected bool) (out []problem.Problem) {
	if st.NetFence == fencer.NetFenceFailed {
		out = append(out,
			problem.New(problem.NetworkFenceFailed, "could not set up the network fence (pgha.network_fence)").
				WithRemedy("check that the fencer has CAP_NET_ADMIN and nftables; if it was killed, restart the agent"))
	}
	if !connected || !opts.Outdated(st) {
		return out
	}
	when := "the next restart of PostgreSQL (pghactl restart)"
	switch {
	case st.PID == 1:
		when = "the next restart of the container, in which it is PID 1"
	case !st.Replaceable():
		when = "the next stop of both agent and PostgreSQL (systemctl stop, then start)"
	}
	return append(out, problem.New(problem.FencerOutdated,
		"the fencer is from another build than its agent (%s)", st.Version).
		WithRemedy("it is replaced at %s", when))
}
