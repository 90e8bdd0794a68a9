package pooler

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
)

const (
	// resumeMargin is the part of a pause's limit that is kept for the resumer to resume.
	resumeMargin = 250 * time.Millisecond
	// loginTimeout is how long PAUSE is postponed while PgBouncer logs in to a server.
	loginTimeout = 500 * time.Millisecond
)

// PauseOptions modifies a pause.
type PauseOptions struct {
	// Limit is the longest duration of the pause. The default is pgha.poolers.pause_timeout.
	Limit time.Duration
	// BestEffort pauses whatever can be paused, and logs the failures instead of returning them.
	BestEffort bool
	// SuspendTimeouts turns off PgBouncer's timeouts for waiting clients, so that only Limit applies.
	SuspendTimeouts bool
}

// Pause is a pause of all poolers. It is renewed in the background until Resume is called or its limit is reached.
type Pause struct {
	m               *Manager
	id              string
	start, limit    time.Time
	suspendTimeouts bool
	// detached makes Resume return without waiting for the poolers whose Supervisor ends the pause.
	detached bool
	// noPrimary makes Resume end the pause of the other poolers at once, because no route is going to be writable.
	noPrimary bool
	// all lists the targets to close, and paused those that have this pause's marker.
	all, paused []*target
	once        sync.Once
}

// Pause pauses the pools of all poolers, and returns when their transactions have finished. Clients then wait instead
// of failing. After an error, which names the pooler or the sessions, nothing remains paused. ctx bounds only this
// call. Pools that someone else has paused are left alone.
func (m *Manager) Pause(ctx context.Context, o PauseOptions) (*Pause, error) {
	s := m.opts.Settings()
	p := &Pause{m: m, id: rand.Text()[:idLength], start: time.Now(), suspendTimeouts: o.SuspendTimeouts}
	p.limit = p.start.Add(cmp.Or(o.Limit, s.PauseLimit()))
	if !m.pause.CompareAndSwap(nil, p) {
		return nil, errOtherPause
	}
	ctx, cancel := context.WithDeadline(ctx, p.limit)
	defer cancel()
	m.blockers.Clear()
	p.all = m.open(ctx, s)
	failure := func() error {
		i := slices.IndexFunc(p.all, func(t *target) bool { return t.err != nil })
		if i < 0 || o.BestEffort {
			return nil
		}
		p.abort(context.WithoutCancel(ctx))
		return p.all[i].failure()
	}
	each(p.all, func(t *target) error { return t.checkRoutes(ctx) })
	if err := failure(); err != nil {
		return nil, err
	}
	// One at a time, because two addresses may belong to the same PgBouncer.
	for _, t := range p.all {
		if t.err == nil {
			t.err = p.claim(ctx, t, s.DrainLimit())
		}
	}
	if err := failure(); err != nil {
		return nil, err
	}
	p.drain(ctx, s.DrainLimit())
	if err := failure(); err != nil {
		return nil, err
	}
	for _, t := range p.all {
		if t.err != nil {
			m.opts.Log.Warn("could not pause a pooler; continuing", zap.Error(t.failure()))
		}
	}
	if len(p.paused) > 0 {
		m.opts.Log.Info("paused the poolers", zap.Int("poolers", len(p.paused)),
			zap.Duration("took", time.Since(p.start)))
	}
	return p, nil
}

func (p *Pause) marker(t *target, s state) marker {
	return marker{
		ID:        p.id,
		State:     s,
		Left:      time.Until(p.limit) - resumeMargin,
		Databases: t.pausable,
		Timeouts:  t.timeouts,
	}
}

// claim writes the marker and makes sure that a resumer watches it, before anything is paused. It waits for the end of
// an earlier pause.
func (p *Pause) claim(ctx context.Context, t *target, timeout time.Duration) error {
	if !t.whole && len(t.pausable) == 0 {
		return nil
	}
	for until := time.Now().Add(timeout); ; {
		settings, err := t.console.settings(ctx)
		now := markerIn(settings)
		if err != nil || now.ID == p.id {
			return err
		}
		if !now.pausing() {
			t.settings = settings
			break
		}
		if time.Now().After(until) || !wait.Sleep(ctx, busyInterval) {
			return errOtherPause
		}
	}
	if p.suspendTimeouts {
		t.timeouts = timeoutsIn(t.settings)
		if !markerFits(t.settings, t.pausable, t.timeouts...) {
			t.hint = "shorten that setting, or pause fewer databases"
			return errors.New("could not save its timeouts in " + markerSetting)
		}
	}
	m := p.marker(t, held)
	err := t.mark(context.WithoutCancel(ctx), m) // if it were canceled, it could arrive after the withdrawal
	if err == nil && !t.supervised() {
		if err = p.m.startResumer(resumerJob{Console: t.endpoint, Routes: t.routes, Marker: m}); err != nil {
			err = fmt.Errorf("could not start the process that limits the pause: %w", err)
		}
	}
	if err != nil {
		_ = p.withdraw(ctx, t) // otherwise a resumer removes it
		return err
	}
	p.paused, t.claimed = append(p.paused, t), true
	p.startRenewal(t)
	return nil
}

// withdraw ends the claim on a pooler that p has not paused. It outlasts ctx, because a resumer would otherwise send
// RESUME, which may end someone else's pause.
func (p *Pause) withdraw(ctx context.Context, t *target) error {
	if t.claimed {
		t.stopRenewal()
		t.claimed = false
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*commandTimeout)
	defer cancel()
	if err := t.restoreTimeouts(ctx, p.marker(t, held), 0); err != nil {
		return err
	}
	return t.mark(ctx, marker{ID: p.id, State: done})
}

// drain sends PAUSE to all claimed poolers and waits for their transactions.
func (p *Pause) drain(ctx context.Context, timeout time.Duration) {
	each(p.paused, func(t *target) error {
		err := t.pause(ctx, timeout)
		switch {
		case !t.sent:
			return errors.Join(err, p.withdraw(ctx, t))
		case rejected(err, "") && t.pausedAsWhole(ctx):
			p.m.opts.Log.Info("pooler is already paused by someone else, and stays paused",
				zap.String("pooler", t.Address))
			return p.withdraw(ctx, t)
		case errors.Is(err, context.DeadlineExceeded):
			t.hint = "end these sessions, or raise pgha.poolers.drain_timeout"
			summary, sessions := t.runningTransactions(ctx)
			p.m.blockers.Store(t.Address, blockers{sessions, time.Now()})
			p.m.opts.Log.Info("sessions have blocked the pause of a pooler", zap.String("pooler", t.Address),
				zap.Strings("sessions", sessions))
			return fmt.Errorf("transactions did not finish within %s: %s", timeout, summary)
		}
		return err
	})
	p.paused = slices.DeleteFunc(p.paused, func(t *target) bool { return !t.claimed })
}

// pause returns when the transactions have finished. PgBouncer never responds if someone resumes meanwhile, so the
// timeout also closes the connection.
func (t *target) pause(ctx context.Context, timeout time.Duration) error {
	t.awaitLogins(ctx)
	if err := cmp.Or(t.connect(ctx), ctx.Err()); err != nil {
		return err
	}
	t.sent = true
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for _, command := range commands("PAUSE", t.pausable) {
		if _, err := t.exec(ctx, command); err != nil {
			return err
		}
	}
	return nil
}

// awaitLogins waits until no login to a server is in progress. PAUSE would abort it, and PgBouncer would then reject
// new clients of that pool until the next login has succeeded.
func (t *target) awaitLogins(ctx context.Context) {
	for until := time.Now().Add(loginTimeout); time.Now().Before(until); {
		pools, _ := t.query(ctx, "SHOW POOLS") // if the pooler is lost, PAUSE fails too
		if !slices.ContainsFunc(pools, func(r row) bool { return r.number("sv_login") > 0 }) ||
			!wait.Sleep(ctx, time.Millisecond) {
			return
		}
	}
}

// startRenewal renews the marker on a connection of its own, because the other one may be waiting for PAUSE.
func (p *Pause) startRenewal(t *target) {
	ctx, cancel := context.WithDeadline(context.Background(), p.limit.Add(-resumeMargin-renewInterval/2))
	var wg sync.WaitGroup
	wg.Go(func() {
		c := &console{endpoint: t.endpoint}
		defer c.close()
		for wait.Sleep(ctx, renewInterval) {
			// A renewal is not canceled, because it could then arrive after the release.
			if err := c.mark(context.WithoutCancel(ctx), p.marker(t, held)); err != nil {
				p.m.opts.Log.Warn("could not renew the pause of a pooler", zap.String("pooler", t.Address),
					zap.Error(err))
			}
		}
	})
	t.stopRenewal = func() {
		cancel()
		wg.Wait()
	}
}

// abort resumes the pools without waiting for the route, because nothing has changed. If that fails, a resumer does.
func (p *Pause) abort(ctx context.Context) {
	_ = p.end(func(t *target) error {
		if !t.sent {
			return p.withdraw(ctx, t)
		}
		return t.finish(ctx, p.marker(t, held))
	})
}

// Resume ends the pause. Each pooler resumes as soon as its route leads to a writable server, and at the limit of the
// pause in any case, even if Resume returns an error or ctx ends. Only the first call has an effect.
func (p *Pause) Resume(ctx context.Context) error {
	ctx, cancel := context.WithDeadline(ctx, p.limit)
	defer cancel()
	return p.end(func(t *target) error { return p.release(ctx, t) })
}

// reconnect closes the server connections of the databases in session mode, which were not paused. It uses connections
// of its own, so it may run concurrently with Resume.
func (p *Pause) reconnect(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, t := range p.all {
		if len(t.sessions) == 0 {
			continue
		}
		wg.Go(func() {
			c := &console{endpoint: t.endpoint}
			defer c.close()
			if err := c.reconnect(ctx, t.sessions); err != nil {
				p.m.opts.Log.Warn("could not close a pooler's connections to the previous primary",
					zap.String("pooler", c.Address), zap.Error(err))
			}
		})
	}
	wg.Wait()
}

func (p *Pause) end(fn func(*target) error) (err error) {
	p.once.Do(func() {
		defer p.m.pause.Store(nil)
		defer closeAll(p.all)
		errs := make([]error, len(p.paused))
		var wg sync.WaitGroup
		for i, t := range p.paused {
			wg.Go(func() {
				t.stopRenewal()
				if err := fn(t); err != nil {
					errs[i] = fmt.Errorf("could not confirm that pooler %s has resumed: %w", t.Address, err)
				}
			})
		}
		wg.Wait()
		err = errors.Join(errs...)
	})
	return err
}

// release marks the pause as released, and waits until it has ended.
func (p *Pause) release(ctx context.Context, t *target) error {
	m := p.marker(t, released)
	if err := t.mark(ctx, m); err != nil {
		return err
	}
	if !t.supervised() {
		if p.noPrimary { // the detached resumer would not outlive the shutdown of this host
			return t.finish(ctx, m)
		}
		return newResumer(&t.console, t.routes, p.m.opts.Log).finishPause(ctx, m)
	}
	for !p.detached && wait.Sleep(ctx, 2*busyInterval) {
		if now, err := t.console.marker(ctx); err != nil || now.ID != p.id || !now.pausing() {
			return err
		}
	}
	return ctx.Err()
}

// Hold is Pause for a long interruption: PgBouncer's timeouts do not apply, and the clients wait for up to limit.
// bestEffort is as in PauseOptions.
func (m *Manager) Hold(
	ctx context.Context, limit time.Duration, bestEffort bool,
) (resume func(context.Context) error, _ error) {
	p, err := m.Pause(ctx, PauseOptions{Limit: limit, BestEffort: bestEffort, SuspendTimeouts: true})
	if err != nil {
		return nil, err
	}
	return p.Resume, nil
}
