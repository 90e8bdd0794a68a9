package member

import (
	"context"
	"slices"
	"strings"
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
	l.DivergedCommits = found.MayLackCommits
	l.IncompleteAt = found.IncompleteAt
}

// expectKill keeps the end of the current run from counting as a crash.
func (ob *observer) expectKill() {
	ob.facts.unhealthy.killedAt = ob.rt.Now()
}

// StallTimeout is how long a server may fail to respond to observations and still pass health checks. A failed check
// makes the proxy end client sessions, but a slow checkpoint sync blocks only readers of the control file. It covers
// a storage stall of 15 s and the observations before and after it.
const StallTimeout = 20 * time.Second

// Responses records how the server responded to recent observations.
type Responses struct {
	// Responding is set if the last observation got a response. Otherwise SilentSince is the start of the first
	// observation that got none. RespondedBy is the postmaster that gave the last response.
	Responding  bool
	SilentSince election.Instant
	RespondedBy int
	// Accepts is set if the server still accepted connections at the last observation.
	Accepts        bool
	earlierCommits earlierCommits
}

// Responsive reports whether the server responds, even if with an error.
func (f *Facts) Responsive() bool {
	return f.Responding || f.Accepts && f.Local.Server == election.ServerRunning
}

// Serves reports whether the server with the given postmaster serves clients or is only briefly stalled.
func (f *Facts) Serves(postmaster int, now election.Instant) bool {
	if postmaster == 0 || f.RefusesSessions() {
		return false // in the first case it has exited since the last observation
	}
	switch f.Local.Server {
	case election.ServerRunning:
		return f.Responsive()
	case election.ServerUnresponsive:
		return f.Accepts && f.RespondedBy == postmaster && now-f.SilentSince < StallTimeout
	default:
		return false
	}
}

// noteResponse records whether the server responded. It reports whether to observe again soon, because a change without
// an event is expected.
func (f *Facts) noteResponse(s *Observation) (unsure bool) {
	l := &s.Local
	free := f.Known.Seen && !f.Managed() // before the store is read, it is unknown which standbys commits wait for
	f.Accepts = s.Response != nil || s.Ready == postgres.Accepting
	if f.Responding {
		f.SilentSince = l.At
	}
	f.Responding = s.Response != nil && !s.Refused
	if !f.Responding {
		if l.Server == election.ServerRunning && free {
			f.earlierCommits.settled = true
		}
		return false
	}
	f.RespondedBy = s.Postmaster
	if l.Role != pgstate.RolePrimary {
		return false
	}
	settled := f.earlierCommits.observe(s.Response, l, !free)
	inDoubt := !settled || s.Unsure || l.SyncSettling()
	return f.Managed() && inDoubt
}

// earlierCommits tracks whether the standbys have confirmed the commits from before a start or promotion. /primary
// fails until then: a restarted primary shows the rows of unconfirmed commits, and they must not be served as committed
// (see the limits in docs/concepts/safety.md).
type earlierCommits struct {
	life    postgres.Incarnation // the server run
	end     pgstate.LSN          // end of the WAL when the server was first observed as a primary
	settled bool                 // they are confirmed, or need no confirmation
}

// observe processes an observation of the local primary and reports whether the commits are settled.
func (e *earlierCommits) observe(o *postgres.Observation, l *election.Local, managed bool) bool {
	if e.life != o.Incarnation() {
		*e = earlierCommits{life: o.Incarnation(), end: max(o.FlushLSN, o.WriteLSN)}
	}
	set := l.Sync.Setting
	noWait := set.Wait == 0 && l.Sync.Known && !l.Sync.Foreign
	if !managed || noWait || set.Wait > 0 && confirmed(l.Walsenders, set, e.end) >= set.Wait {
		e.settled = true
	}
	return e.settled
}

// confirmed counts the streaming standbys in setting that have flushed the WAL up to lsn.
func confirmed(senders []election.Walsender, setting pgstate.SyncSetting, lsn pgstate.LSN) int {
	var seen []string
	for _, w := range senders {
		name := strings.ToLower(w.Name)
		named := slices.ContainsFunc(setting.Names, func(n string) bool { return strings.EqualFold(n, name) })
		reached := w.State == "streaming" && w.LSN >= lsn
		if named && reached && !slices.Contains(seen, name) {
			seen = append(seen, name)
		}
	}
	return len(seen)
}
