package member

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres"
)

// observer maintains Facts.Local, the state of the local server.
type observer struct {
	*shared
	steps *stepRunner

	receiver receiver
	catchUp  catchUp
	replicas replicas
	// readAll identifies the server run that is known to have replayed all WAL on disk.
	readAll postgres.Incarnation
	walEnd  walEnd
	// search is a pending request to find the end of the WAL.
	search *walSearch
	// frozenSince is the start time of the server run for which the freeze was proven.
	frozenSince time.Time
	// lateStart is set when a start job has ended but the outcome of the start is still unknown.
	lateStart bool
	// replaying is set from the start of a standby until it streams, which it does only after it has replayed its local
	// WAL. failedStarts is the number of consecutive failures before that start.
	replaying    bool
	failedStarts int
}

// KeepObserving observes the server periodically and after each ObserveSoon, until ctx ends.
func (m *Member) KeepObserving(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for ctx.Err() == nil {
		m.observeSignal.Wait(ctx, m.observer.untilObservation(m.observer.observeOnce(ctx)))
	}
	return ctx.Err()
}

// observeTimeout bounds an observation that a step requests.
const observeTimeout = 3 * time.Second

// observeNow observes the server even if ctx has ended, because the previous observation would otherwise be taken as
// current.
func (ob *observer) observeNow(ctx context.Context) {
	ctx, cancel := ob.rt.WithTimeout(context.WithoutCancel(ctx), observeTimeout)
	defer cancel()
	ob.observeOnce(ctx)
}

// observeOnce observes the server and updates the facts. It reports whether the server's state is still changing.
func (ob *observer) observeOnce(ctx context.Context) (settling bool) {
	began := ob.rt.Now()
	var s Observation
	var complete func()
	pid, dying, known := ob.Fencer.Server()
	st, _ := ob.Fencer.State()
	s.Postmaster = pid
	s.Dying = dying
	s.Adopted, s.FencedAt = st.Adopted, st.FencedAt
	if known {
		if pid == 0 && dying {
			ob.Fencer.recheck(ctx)
		}
		ob.noteFailedReplay(pid == 0 && !dying, st.LastExit) // before the rules see that the server is down
		complete = ob.server.Observe(ctx, &s)
		if s.UnknownServer && !ob.Fencer.Starting() {
			_ = ob.Fencer.adopt(ctx) // the next observation tries again
		}
	}
	changed, settling := ob.record(&s, began, known, complete)
	if o := s.Response; o != nil && o.Commits != nil && len(o.Commits.Blocked) > 0 {
		ob.progressSignal.Raise()
	}
	ob.searchWAL()
	ob.noteLateStart(s.Server)
	if changed {
		ob.Wake()
	}
	return settling
}

// record completes an observation and stores it in the facts. known is false while the fencer is disconnected.
func (ob *observer) record(
	s *Observation, began election.Instant, known bool, complete func(),
) (changed, settling bool) {
	if began < ob.facts.Local.At {
		return false, true // a newer observation has already been recorded
	}
	if known {
		ob.read(s, began)
	} else { // The last known state remains valid: only the fencer can start a writable server.
		s.Local = ob.facts.Local
		s.SlotsKnown = false
	}
	ob.readRestore(s)
	ob.readUpgrade(s)
	if complete != nil {
		complete()
	}
	return ob.facts.recordObservation(s, began)
}

// Intervals between observations. Events trigger an immediate observation; polling covers changes without an event.
const (
	observeSettlingInterval = 100 * time.Millisecond // while the server or its role is changing
	// observeCloseInterval applies to a synchronous primary, where a lost standby blocks commits until it is detected,
	// and to one that is writing WAL, whose published position limits the loss in a failover (maximum_lag_on_failover).
	observeCloseInterval = time.Second
	// observeConfirmInterval applies, for a limited time, while a primary only needs its standbys' confirmation to pass
	// the health check.
	observeConfirmInterval = 20 * time.Millisecond
	confirmTimeout         = 5 * time.Second
)

// untilObservation returns the time until the next periodic observation.
func (ob *observer) untilObservation(settling bool) (d time.Duration) {
	now := ob.rt.Now()
	d = AlignWait(now, ob.facts.Policy.LoopWait, ob.facts.Policy.LoopWait)
	primary := ob.facts.Managed() && ob.facts.Local.Role == pgstate.RolePrimary
	switch {
	case primary && ob.facts.Responding && !ob.facts.earlierCommits.settled && now-ob.facts.Local.Since < confirmTimeout:
		d = observeConfirmInterval
	case settling, ob.awaitsCascadingCandidate():
		d = observeSettlingInterval
	case primary && ob.facts.Local.Server == election.ServerRunning && ob.facts.NeedsCloseWatch(now),
		ob.facts.Policy.Pause && ob.facts.Local.Server == election.ServerDown, // the server may be started manually
		ob.facts.mayCrashAgain(now):
		d = min(d, AlignWait(now, observeCloseInterval, observeCloseInterval))
	}
	return d
}

// ObservationInterval returns the longest time between two observations of a running server.
func (f *Facts) ObservationInterval(now election.Instant) time.Duration {
	if f.Managed() && f.Local.Role == pgstate.RolePrimary && f.NeedsCloseWatch(now) {
		return min(f.Policy.LoopWait, observeCloseInterval)
	}
	return f.Policy.LoopWait
}

// NeedsCloseWatch reports whether a primary must be observed more often than every loop_wait.
func (f *Facts) NeedsCloseWatch(now election.Instant) bool {
	synchronous := f.Policy.Sync.Mode != election.SyncOff || f.Local.Sync.Setting.Wait > 0
	return synchronous || now-f.walMovedAt < f.Policy.LoopWait
}

// awaitsCascadingCandidate reports whether this leader expects a cascading standby to connect for a switchover.
func (ob *observer) awaitsCascadingCandidate() bool {
	c := &ob.facts.Known.Cluster
	candidate, ok := c.Member(c.Failover.Candidate)
	cascades := ok && candidate.Tags.ReplicateFrom != ""
	return cascades && ob.facts.Leader().Held() && c.Failover.ScheduledAt.Sub(ob.rt.Wall()) < ob.facts.Policy.LoopWait
}

// recordObservation records an observation that began at the given time. changed reports that a decision could now
// differ, and settling that the next observation should follow soon.
func (f *Facts) recordObservation(s *Observation, at election.Instant) (changed, settling bool) {
	next, led := &s.Local, f.Known.Cluster.Leader.Present
	next.After(&f.Local, at, f.followedAt, led)
	if f.sync.Outdated(at) {
		next.Sync.Known = false
		next.Sync.Applied = false
	}
	if next.CascadeFailed(f.Upstream.Name, f.Known.Cluster.Leader) && !f.Self.Tags.NoStream {
		f.failedUpstream = election.MemberSince{Name: f.Upstream.Name, Since: at}
	}
	changed = f.detectCrash(s, at) || next.Differs(&f.Local)
	another := next.Role != f.Local.Role
	if next.LSN != f.Local.LSN {
		f.walMovedAt = at
	}
	f.Local = *next
	if another {
		f.updatePolicy()
	}
	return changed, f.noteResponse(s) || next.Settling(led, f.Self.Tags.NoStream)
}

// noteLateStart records the outcome of a start that outlasted its job. A late failure counts like any other, so that a
// leader whose server never starts releases the leader key.
func (ob *observer) noteLateStart(now election.ServerState) {
	if !ob.lateStart || now != election.ServerRunning && now != election.ServerDown {
		return
	}
	ob.lateStart = false
	res := election.JobResult{Kind: election.JobStart, At: ob.rt.Now()}
	if now == election.ServerRunning {
		ob.server.Started()
	} else {
		err := ob.server.StartFailure()
		res.Err = err.Error()
		res.Class, _ = ob.server.Classify(err)
		ob.log.Warn("PostgreSQL exited during startup, before accepting connections", zap.Error(err))
	}
	ob.recordStart(res)
	ob.Wake()
}

// recordStart records the outcome of a start.
func (ob *observer) recordStart(res election.JobResult) {
	ob.replaying, ob.failedStarts = res.Err == "", ob.facts.Results.Of(election.JobStart).Failures
	ob.facts.Results = ob.facts.Results.With(res)
}

// noteFailedReplay turns a successful start into a failed one if WAL replay has failed before the standby streamed. A
// standby accepts connections as soon as it is consistent, which can be long before the record on which it always fails.
func (ob *observer) noteFailedReplay(down bool, exit fencer.ExitStatus) {
	replaying := ob.replaying && ob.facts.Local.Role != pgstate.RolePrimary && !ob.facts.Local.Streaming
	ob.replaying = replaying && !down
	start, before := ob.facts.Results.Of(election.JobStart), ob.failedStarts
	if !replaying || !down || exit.Code != 1 { // the postmaster's status after a failure of the startup process
		return
	}
	err := ob.server.ReplayFailure()
	if err == nil {
		return
	}
	ob.log.Warn("PostgreSQL exited during startup, after accepting connections", zap.Error(err))
	res := election.JobResult{Kind: election.JobStart, At: ob.rt.Now(), Err: err.Error(), Failures: before}
	res.Class, _ = ob.server.Classify(err)
	if ob.facts.Results.Of(election.JobStart) == start { // otherwise another start or a clone has ended meanwhile
		ob.facts.Results = ob.facts.Results.Without(election.JobStart).With(res)
	}
}

func (ob *observer) takeComparison(v *election.View, found Comparison) {
	l := &ob.facts.Local
	l.Divergence = found.Verdict
	l.DivergenceFor = v.Store.Cluster.Leader.ModRevision
	l.DivergedAt = ob.rt.Now()
	l.DivergenceDetail = found.Why
	l.LostBytes = found.LostBytes
	l.IncompleteAt = found.IncompleteAt
}

// expectKill keeps the end of the current run from counting as a crash.
func (ob *observer) expectKill() {
	ob.facts.unhealthy.killedAt = ob.rt.Now()
}
