package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/host"
	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/netfence"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/problem"
)

const (
	fencerCall = 2 * time.Second
	// FencerConnectTimeout bounds one attempt to connect to the fencer.
	FencerConnectTimeout = 5 * time.Second
	fencerRetry          = 100 * time.Millisecond
	// secondPatience is what the second of a killed fencer gets to start another.
	secondPatience = 500 * time.Millisecond
	// successorPatience is what a fencer that was asked to make way gets for that, and the next one to be there.
	successorPatience = 3 * time.Second
)

// fencerLink keeps the connection to the fencer, and puts a new one in the place of an old one.
type fencerLink struct {
	*agentproblem.Tracker
	opt    fencer.Options
	hello  fencer.Hello
	fencer linkedFencer
	// reconnected has the member say again what the fencer must know.
	reconnected func(context.Context)
	// FencerReached is closed when the fencer has been reached once.
	FencerReached chan struct{}
	// makesWay is the fencer that was asked to leave to another one, which it starts.
	makesWay atomic.Int64
	// started is where the server listens that this agent started last; nil: as in opt.
	started atomic.Pointer[netfence.Endpoint]
}

// wireOf is the port that the fencer is to close for a server that is started with these arguments. The configuration does not say so: a
// reload may have changed it since they were made.
func (l *fencerLink) wireOf(args []string) netfence.Endpoint {
	e := fencer.ListensAt(postgres.ListensBy(args))
	if l.opt.Wire.IsZero() || e.IsZero() {
		return l.opt.Wire
	}
	l.started.Store(&e)
	return e
}

// linkedFencer takes up what the fencer says (internal/member).
type linkedFencer interface {
	Connected(c member.FencerClient, st fencer.State)
	Event(ev fencer.Event)
	Disconnected()
	State() (fencer.State, bool)
	IsDown() bool
	Replace(ctx context.Context) error
}

// KeepFencerConnected connects to the fencer, listens, and connects again when that breaks. It ends with ctx.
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
			return fmt.Errorf("another agent of this member is running: %w", err)
		case err != nil:
			l.Log.Error("fencer not reachable", zap.Error(err))
			if !host.Sleep(ctx, fencerRetry) {
				return ctx.Err()
			}
			continue
		}
		l.fencer.Connected(c, st)
		if reached != nil {
			close(reached)
			reached = nil
		}
		l.Log.Info("fencer connected", zap.Int("fencer_pid", st.PID), zap.Bool("armed", st.Armed),
			zap.Int("postmaster", st.Postmaster), zap.String("priority", st.Priority),
			zap.String("kill_method", st.KillMethod), zap.String("wire", string(st.Wire)), zap.Strings("problems", st.Problems))
		l.reconnected(ctx)
		// Events ends with the connection: by the fencer's death, or by ours.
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

func (l *fencerLink) connect(ctx context.Context) (*fencer.Client, fencer.State, error) {
	ctx, cancel := context.WithTimeout(ctx, FencerConnectTimeout)
	defer cancel()
	opts := l.opt
	if e := l.started.Load(); e != nil {
		opts.Wire = *e
	}
	last, _ := l.fencer.State()
	if makesWay := int(l.makesWay.Load()); makesWay != 0 && makesWay == last.PID {
		opts.Patience = successorPatience
	}
	// Its second may be root, which this process is not any more.
	if last.SecondPID > 0 && !errors.Is(syscall.Kill(last.SecondPID, 0), syscall.ESRCH) {
		opts.Patience = max(opts.Patience, secondPatience)
	}
	return fencer.Connect(ctx, opts, l.hello)
}

// RenewFencer puts a fencer of this agent's build in the place of one from before an upgrade. At no other time may there be no fencer. What
// fails here is no reason not to start: the old one, or whichever is there by then, does its work too.
func (l *fencerLink) RenewFencer(ctx context.Context) {
	f := l.fencer
	old, alive := f.State()
	if !alive || !old.Outdated() || !old.Replaceable() || !f.IsDown() {
		return
	}
	l.makesWay.Store(int64(old.PID))
	if err := f.Replace(ctx); err != nil {
		l.makesWay.Store(0)
		l.Log.Warn("the fencer from before the upgrade stays", zap.String("version", old.Version), zap.Error(err))
		return
	}
	ctx, cancel := context.WithTimeout(ctx, FencerConnectTimeout)
	defer cancel()
	for {
		if now, alive := f.State(); alive && now.PID != old.PID {
			l.Log.Info("fencer replaced", zap.String("from", old.Version), zap.String("to", now.Version),
				zap.Int("fencer_pid", now.PID), zap.Bool("outdated", now.Outdated()))
			return
		}
		if !host.Sleep(ctx, member.PollEvery) {
			l.Log.Error("the next fencer does not answer yet", zap.Int("old_pid", old.PID))
			return
		}
	}
}

// FencerProblems returns the problems that the fencer's state shows. connected is false if that state is out of date.
func FencerProblems(st fencer.State, connected bool) (out []problem.Problem) {
	if st.Wire == fencer.WireFailed {
		out = append(out, problem.New(problem.NetworkFenceFailed, "could not set up the network fence (pgha.network_fence)").
			WithRemedy("check the fencer's log; it needs CAP_NET_ADMIN and nftables"))
	}
	if !connected || !st.Outdated() {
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
		"the fencer is from another build than its agent (%s)", cmp.Or(st.Version, "an older version")).
		WithRemedy("it is replaced at %s", when))
}
