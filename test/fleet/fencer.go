package main

import (
	"context"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// fakeFencer implements member.FencerClient. Like the real fencer, it kills a writable server at its deadline.
type fakeFencer struct{ n *node }

func (f fakeFencer) locked(do func(st *fencer.State) error) error {
	f.n.g.mu.Lock()
	defer f.n.g.mu.Unlock()
	return do(&f.n.fence)
}

func (f fakeFencer) State(context.Context) (now fencer.State, err error) {
	err = f.locked(func(st *fencer.State) error { now = *st; return nil })
	return now, err
}

func (f fakeFencer) Arm(_ context.Context, t fencer.Token) error {
	return f.locked(func(st *fencer.State) error {
		if t.Until <= f.n.runtime.Now() {
			return fencer.ErrDeadlinePassed
		}
		st.Armed, st.Token, st.LastArm = true, t, t.Arm
		f.schedule()
		return nil
	})
}

func (f fakeFencer) Renew(_ context.Context, arm uint64, revision int64, until time.Duration) error {
	return f.locked(func(st *fencer.State) error {
		if !st.Armed || st.Token.Arm != arm {
			return fencer.ErrArmMismatch
		}
		st.Token.LeaderRevision, st.Token.Until = revision, max(st.Token.Until, until)
		f.schedule()
		return nil
	})
}

// schedule sets the timer to the token's deadline. The caller must hold the lock.
func (f fakeFencer) schedule() {
	n := f.n
	if n.deadline != nil {
		n.deadline.Stop()
	}
	n.deadline = time.AfterFunc(n.fence.Token.Until-n.runtime.Now(), func() {
		n.g.mu.Lock()
		defer n.g.mu.Unlock()
		st, now := &n.fence, n.runtime.Now()
		if !st.Armed || now < st.Token.Until {
			return
		}
		event := fencer.Event{Kind: fencer.EventExpired, Arm: st.Token.Arm, At: now}
		if st.Armed = false; st.Postmaster != 0 {
			event.Kind, st.FencedAt = fencer.EventFenced, now
		}
		n.Fencer.Event(event)
		f.down(false)
	})
}

// down ends the server, if it is running. The caller must hold the lock.
func (f fakeFencer) down(clean bool) {
	n := f.n
	pid := n.fence.Postmaster
	if pid == 0 {
		return
	}
	if !n.pg.standby && n.g.established {
		n.g.meter.demotions.Add(1)
	}
	// A standby that lacked the last WAL would wait one ttl for this member instead of replacing it.
	end := n.position()
	for _, other := range n.g.nodes {
		if other.source() == n {
			other.pg.lsn, other.pg.timeline = end, n.pg.timeline
		}
	}
	n.pg.lsn, n.pg.clean, n.fence.Postmaster = end, clean, 0
	n.Fencer.Event(fencer.Event{Kind: fencer.EventExited, Pid: pid})
	n.Fencer.Event(fencer.Event{Kind: fencer.EventDown, Pid: pid})
}

func (f fakeFencer) Disarm(context.Context, uint64) error {
	return f.locked(func(st *fencer.State) error {
		if st.Postmaster != 0 && !f.n.pg.standby {
			return fencer.ErrWritable
		}
		st.Armed = false
		return nil
	})
}

func (f fakeFencer) Start(_ context.Context, spec fencer.StartSpec) (pid int, err error) {
	err = f.locked(func(st *fencer.State) error {
		switch {
		case st.Postmaster != 0:
			return fencer.ErrRunning
		case spec.Primary && (!st.Armed || st.Token.Arm != spec.Arm):
			return fencer.ErrArmMismatch
		}
		f.n.pg.starts++
		pid, f.n.pg.standby = 100+f.n.pg.starts, !spec.Primary
		st.Postmaster, st.Primary, st.Promoted = pid, spec.Primary, false
		return nil
	})
	return pid, err
}

func (f fakeFencer) Promote(_ context.Context, arm uint64) error {
	return f.locked(func(st *fencer.State) error {
		switch {
		case !st.Armed || st.Token.Arm != arm:
			return fencer.ErrArmMismatch
		case st.Postmaster == 0:
			return fencer.ErrNotRunning
		}
		g, pg := f.n.g, &f.n.pg
		lsn := f.n.position()
		g.history = append(g.history, election.TimelineRecord{Timeline: pg.timeline, Switch: lsn})
		st.Promoted, pg.standby, pg.upstream, pg.timeline = true, false, "", max(pg.timeline+1, pg.reserved)
		if g.leader != f.n {
			g.meter.failovers.Add(1)
		}
		g.leader = f.n
		return nil
	})
}

func (f fakeFencer) Stop(_ context.Context, mode fencer.StopMode) error {
	return f.locked(func(*fencer.State) error { f.down(mode == fencer.Fast); return nil })
}

func (f fakeFencer) Kill(ctx context.Context) error { return f.Stop(ctx, fencer.Immediate) }

func (f fakeFencer) Promise(_ context.Context, until time.Duration) error {
	return f.locked(func(st *fencer.State) error { st.PromiseUntil = max(st.PromiseUntil, until); return nil })
}

func (f fakeFencer) SetPolicy(_ context.Context, p fencer.Policy) error {
	return f.locked(func(st *fencer.State) error { st.Policy = p; return nil })
}

func (fakeFencer) Signal(context.Context, syscall.Signal) error { return nil }
func (fakeFencer) Replace(context.Context) error                { return fencer.ErrUnsupported }
func (fakeFencer) Adopt(context.Context) error                  { return nil }
