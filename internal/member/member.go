package member

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// Options holds the dependencies of a Member.
type Options struct {
	Name, Incarnation string
	Runtime           Runtime
	Store             Store
	Server            Server
	Restorer          Restorer
	Upgrader          Upgrader
	Peers             Peers
	Reporter          Reporter
	Hooks             Hooks
	Log               *zap.Logger
	// Facts and FactsLock let the host configure the member, and keep its own observations under the same lock. A
	// Member gives access to neither. If one is nil, the member creates it.
	Facts     *Facts
	FactsLock sync.Locker
	// RenewalOffset shifts the ticks at which the lease is renewed. It never lengthens the interval.
	RenewalOffset time.Duration
	// Extended, if set, is called with the lock held after the leader's deadline has moved. It must not block.
	Extended func()
}

// Reporter receives the events that operators see in `pghactl why` and `pghactl list`.
type Reporter interface {
	// Result reports the outcome of the last decision.
	Result(what string)
	// Happened reports a past event. Events of the same kind have the same id.
	Happened(id, what string)
	// Refused reports why a requested switchover was refused.
	Refused(why string)
	// Reply reports the outcome of a command; empty means success. Only the first reply to a command counts.
	Reply(command uint64, outcome string)
	// JobStarts and JobEnds report the job. before is the server's role when the job began, and err is its failure.
	JobStarts(job election.Job)
	JobEnds(job election.Job, before pgstate.Role, took time.Duration, err error)
	// JobAdvances reports that the running job has processed that many more bytes.
	JobAdvances(bytes int64)
	// Publish updates the status that health checks and other members see.
	Publish()
}

// Member runs one cluster member for the lifetime of one agent process. It holds the decision loop and connects the
// parts, each of which depends only on parts that are listed before it.
type Member struct {
	*shared
	hooks       hooks
	unreachable election.Unreachable

	steps        *stepRunner
	storeView    *storeView
	health       *leaderHealth
	deadline     *fencerDeadline
	lease        *leaseRenewer
	leaderKey    *leaderKeyWriter
	failsafe     *failsafe
	heartbeats   *heartbeatSender
	observer     *observer
	faultMonitor *faultMonitor
	publisher    *publisher
	jobs         *jobRunner
	files        *configFiles
	voter        *voter
	syncSet      *syncSet
	stopper      *stopper
	starter      *starter
	data         *dataJobs
	bootstrapper *bootstrapper
	executor     *executor
}

// New returns a member that has not observed anything yet.
func New(o Options) *Member {
	mu := &stateLock{mu: cmp.Or[sync.Locker](o.FactsLock, new(sync.Mutex))}
	rt := runtime{o.Runtime, mu}
	log := logger{mu, o.Log.WithOptions(zap.AddCallerSkip(2))}
	sh := &shared{
		name:           o.Name,
		incarnation:    o.Incarnation,
		rt:             rt,
		store:          store{mu, o.Store},
		server:         server{mu, o.Server},
		restorer:       restorer{mu, o.Restorer},
		upgrader:       upgrader{mu, o.Upgrader},
		peers:          peers{mu, o.Peers},
		reporter:       reporter{mu, o.Reporter},
		log:            log,
		mu:             mu,
		facts:          cmp.Or(o.Facts, new(Facts)),
		wakeup:         rt.NewSignal(),
		observeSignal:  rt.NewSignal(),
		progressSignal: rt.NewSignal(),
		prove:          rt.NewSignal(),
	}
	racing := rt.NewLock()
	sh.Fencer = &Fencer{
		lock: mu, rt: rt, log: log, wakeup: sh.wakeup, observeSignal: sh.observeSignal, down: rt.NewSignal(),
	}

	m := &Member{shared: sh, hooks: hooks{mu, o.Hooks}, steps: newStepRunner(sh)}
	sh.view = m.fillView
	m.storeView = &storeView{shared: sh}
	m.health = &leaderHealth{shared: sh, storeView: m.storeView}
	m.deadline = &fencerDeadline{shared: sh, arming: rt.NewLock(), extended: o.Extended}
	m.lease = &leaseRenewer{
		shared: sh, steps: m.steps, storeView: m.storeView, health: m.health, deadline: m.deadline,
		renewalOffset: o.RenewalOffset,
	}
	m.leaderKey = &leaderKeyWriter{
		shared: sh, steps: m.steps, storeView: m.storeView, health: m.health, deadline: m.deadline, lease: m.lease,
		racing: racing,
	}
	m.failsafe = &failsafe{shared: sh, steps: m.steps, deadline: m.deadline, lease: m.lease, racing: racing}
	m.heartbeats = &heartbeatSender{shared: sh, storeView: m.storeView, heartbeatSignal: rt.NewSignal()}
	m.observer = &observer{shared: sh, steps: m.steps}
	m.faultMonitor = &faultMonitor{shared: sh}
	m.publisher = &publisher{shared: sh, steps: m.steps}
	m.jobs = &jobRunner{shared: sh, observer: m.observer}
	m.files = &configFiles{shared: sh, writing: rt.NewLock()}
	m.voter = &voter{shared: sh, steps: m.steps, storeView: m.storeView, observer: m.observer, files: m.files}
	m.syncSet = &syncSet{shared: sh, steps: m.steps, health: m.health, observer: m.observer}
	m.stopper = &stopper{
		shared: sh, steps: m.steps, storeView: m.storeView, deadline: m.deadline, lease: m.lease,
		leaderKey: m.leaderKey, heartbeats: m.heartbeats, observer: m.observer, faultMonitor: m.faultMonitor,
		jobs: m.jobs,
	}
	m.starter = &starter{
		shared: sh, steps: m.steps, storeView: m.storeView, deadline: m.deadline, observer: m.observer, jobs: m.jobs,
		files: m.files, voter: m.voter, syncSet: m.syncSet, stopper: m.stopper,
	}
	m.data = &dataJobs{
		shared: sh, deadline: m.deadline, leaderKey: m.leaderKey, observer: m.observer, jobs: m.jobs, files: m.files,
		voter: m.voter, stopper: m.stopper, starter: m.starter,
	}
	m.bootstrapper = &bootstrapper{
		shared: sh, steps: m.steps, deadline: m.deadline, lease: m.lease, leaderKey: m.leaderKey, jobs: m.jobs,
		files: m.files, stopper: m.stopper, starter: m.starter,
	}
	m.executor = &executor{
		shared: sh, steps: m.steps, storeView: m.storeView, deadline: m.deadline, lease: m.lease,
		leaderKey: m.leaderKey, failsafe: m.failsafe, observer: m.observer, jobs: m.jobs, files: m.files,
		voter: m.voter, syncSet: m.syncSet, stopper: m.stopper, starter: m.starter, data: m.data,
		bootstrapper: m.bootstrapper,
	}
	return m
}

// View fills v with the current input of a decision. Its slices are shared and must not be modified.
func (m *Member) View(v *election.View) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.fillView(v)
}

func (m *Member) fillView(v *election.View) {
	leadership := m.facts.Leader()
	v.Now = m.rt.Now()
	v.Wall = m.rt.Wall()
	v.Self = m.facts.Self
	v.Policy = m.facts.Policy
	v.Store = m.facts.Known
	v.LeaderLease = leadership
	v.Lease = m.facts.Lease.ID
	v.Local = m.facts.Local
	if m.facts.storeErr != "" {
		v.Store.FailingAt = v.Now
	}
	v.LeaseReplacedAt = m.facts.ReplacedAt
	v.LeaderHeartbeat = m.heartbeats.state
	v.Unreachable = m.unreachable
	v.Failsafe = m.facts.Promises.Snapshot(leadership, &m.facts.Known.Cluster)
	v.Racing = m.leaderKey.race.Open()
	v.Job = m.facts.Job
	v.Results = m.facts.Results
	v.Probes = m.facts.probes
	v.Commands = slices.Clip(m.facts.commands)
	v.Stopping = m.facts.stopping
	v.StopRequestedAt = m.facts.stopRequested
	v.Policy.Margin = m.facts.MarginOf(leadership)
	if v.Local.Remote.Of != v.Policy.Remote.ConnURL { // the response came from a previously configured remote cluster
		v.Local.Remote = election.RemoteComparison{}
	}
	v.Local.Upstream = m.facts.Upstream.Name
	v.Local.UpstreamConnURL = m.facts.Upstream.ConnURL
	v.Local.ConfigRev = m.facts.AppliedConfig
	v.Local.Freeze = m.facts.freeze
	v.Local.SlotsAdvancedAt = m.executor.slotsMovedAt
	v.Local.FailedUpstream = m.facts.failedUpstream
	v.Local.Sessions = m.faultMonitor.sessions()
	v.Local.Crashes = m.facts.unhealthy.crashes
	v.Local.Stall = m.faultMonitor.stall()
	v.Local.Resigned = m.facts.unhealthy.resigned
	v.Local.DiskTests = m.facts.unhealthy.diskTests
	v.Backoff = m.facts.backoff
	v.Local.SlotsMissed = m.facts.MissingSlots(v.Now)
	m.facts.sync.overlay(&v.Local.Sync)
	v.Fencer = m.Fencer.View()
	v.Fencer.PromiseUntil = m.promisedUntil()
}

// Snapshot records a snapshot of the store and wakes the loops that depend on it. config is the stored dynamic
// configuration, or nil. vanished lists the leader keys deleted since the previous snapshot. also is called with the
// lock held, and reports whether the effective settings have changed.
func (m *Member) Snapshot(
	c *election.Cluster, config []byte, vanished []election.Leader, also func(Stored) (settings bool),
) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before, leads := m.facts.Known.Cluster, m.facts.Leader().Held()
	if m.facts.Known.FailedOverByTimeout(c, m.heartbeats.state) {
		m.facts.backoff = m.facts.backoff.With(m.rt.Now(), &m.facts.Policy)
	}
	back := m.facts.Known.ApplySnapshot(c, vanished, m.rt.Now())
	m.storeView.clearStoreError()
	if back {
		// the member key may be old too, and revision numbers will repeat
		m.facts.keyStale = true
		m.facts.InvalidateConfig()
		if !m.facts.resigned() {
			m.facts.unhealthy.resigned = election.Resignation{}
		}
	}
	m.leaderKey.race.Moved(c.LeaderEpoch.ModRevision)
	settings := also(Stored{before, back, m.storeView.takeConfig(config, &before, back, leads)})
	m.facts.noteMissedSlots(m.rt.Now())
	if before.Leader != c.Leader { // the new leader's first commits may wait for this standby
		m.steps.follow.failures, m.steps.follow.after = 0, 0
	}
	another := before.Leader != c.Leader || before.Failover != c.Failover
	if another {
		m.ObserveSoon()
	}
	if another || settings {
		m.ProveNow()
	}
	if c.FollowsStalledLeader(m.name) {
		m.progressSignal.Raise()
	}
	m.heartbeats.heartbeatSignal.Raise()
	m.Wake()
}

// shared holds what every part of a Member uses: the environment, the facts and their lock. It refers to no part.
type shared struct {
	Fencer *Fencer
	Count  Counters

	name, incarnation string
	rt                runtime
	store             store
	server            server
	restorer          restorer
	upgrader          upgrader
	peers             peers
	reporter          reporter
	log               logger

	mu    *stateLock
	facts *Facts
	view  func(*election.View) // Member.fillView

	// These signals request a decision, an observation, a check for a stall and a proof of ownership.
	wakeup, observeSignal, progressSignal, prove Signal
}

// now returns the current View.
func (sh *shared) now() *election.View {
	v := new(election.View)
	sh.view(v)
	return v
}

// Wake triggers a new decision, because a fact may have changed. It does not block.
func (sh *shared) Wake() { sh.wakeup.Raise() }

// ProveNow requests an immediate proof of ownership.
func (sh *shared) ProveNow() { sh.prove.Raise() }

// ObserveSoon wakes the server observer. It does not block.
func (sh *shared) ObserveSoon() { sh.observeSignal.Raise() }

// apply applies a transaction with the default timeout.
func (sh *shared) apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	ctx, cancel := sh.rt.WithTimeout(ctx, StoreTimeout)
	defer cancel()
	return sh.store.Apply(ctx, txn)
}

// promisedUntil returns the time before which this member must not acquire the leader key after a lease expiry.
func (sh *shared) promisedUntil() election.Instant {
	st, _ := sh.Fencer.State()
	return election.PromisedUntil(&sh.facts.Known.Cluster, sh.facts.Policy.TTL, st.PromiseUntil, st.LostAt)
}

// Hooks lets the agent run background work around each decision. That work never changes which server may write.
type Hooks interface {
	// Decided is called when a plan has been made, before it is executed.
	Decided(v *election.View, p *election.Plan)
	// AfterActions is called when all actions of the plan have been started. An error stops the member. soon is the
	// longest time until the next call, or zero for no preference.
	AfterActions(ctx context.Context, v *election.View, p *election.Plan) (soon time.Duration, err error)
}

// defaultLoopWait applies when loop_wait is not configured.
const defaultLoopWait = 3 * time.Second

// Decide runs the decision loop. It decides and acts after each Wake and at least every loop_wait, until ctx ends or a
// hook returns an error.
func (m *Member) Decide(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	for ctx.Err() == nil {
		m.facts.invalidated = m.facts.invalidated && m.steps.apply.busy
		v := m.now()
		p := m.hooks.decide(v)
		m.syncSet.admitStandbys(v)
		m.executor.execute(v, &p)
		m.reporter.Publish()
		m.publisher.publish(v)
		m.executor.runTasks(v)
		m.syncSet.preloadSync(v)
		soon, err := m.hooks.AfterActions(ctx, v, &p)
		if err != nil {
			return err
		}
		m.wakeup.Wait(ctx, m.untilNext(v, &p, soon))
	}
	return ctx.Err()
}

// untilNext returns how long the loop may sleep unless it is woken: until the next loop_wait tick, the time that the
// plan waits for, or a lease deadline.
func (m *Member) untilNext(v *election.View, p *election.Plan, soon time.Duration) time.Duration {
	heartbeat := cmp.Or(v.Policy.LoopWait, defaultLoopWait)
	wake := AlignWait(m.rt.Now(), heartbeat, heartbeat)
	if soon > 0 {
		wake = min(wake, soon)
	}
	if leadership := m.facts.Leader(); leadership.Held() {
		// a renewal since the decision postpones the lease deadlines
		later := *v
		later.Now = m.rt.Now()
		later.LeaderLease = leadership
		v = &later
	}
	return election.NextDecision(v, p, wake)
}

// This section exports the operations that both the host and the member's own steps use. Each takes the lock, and calls
// the part that describes it in full.

// Once starts a step in the background, unless it is running or backing off after a failure. do runs without the lock.
func (m *Member) Once(s *Step, timeout time.Duration, do func(context.Context) error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.steps.once(s, timeout, func(ctx context.Context) error {
		defer m.mu.release().Lock()
		return do(ctx)
	})
}

// MayBegin reports whether a step is neither running nor backing off.
func (m *Member) MayBegin(s *Step) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.steps.mayBegin(s)
}

// LeaderLease returns the leader lease, if any, and the ID of the member's lease.
func (m *Member) LeaderLease() (election.LeaderLease, election.LeaseID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.facts.Leader(), m.facts.Lease.ID
}

// StoreFailed records a failed request to the store, and logs it unless the error is unchanged.
func (m *Member) StoreFailed(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.storeView.storeFailed(err)
}

// WhileSameLeader returns a context that ends after the timeout, when the leader key differs from the one in v, or when
// the agent is stopping.
func (m *Member) WhileSameLeader(
	ctx context.Context, v *election.View, timeout time.Duration,
) (context.Context, context.CancelFunc) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.storeView.whileSameLeader(ctx, v, timeout)
}

// UnresponsiveLeader returns the name of the leader if it has stopped responding to heartbeats, and "" otherwise.
func (m *Member) UnresponsiveLeader() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.heartbeats.unresponsiveLeader()
}

// ObserveNow observes the server even if ctx has ended.
func (m *Member) ObserveNow(ctx context.Context) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.observer.observeNow(ctx)
}

// CancelJob cancels the running job.
func (m *Member) CancelJob(why string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.jobs.cancel(why)
}

// Kill kills the server and returns when none of its processes is left.
func (m *Member) Kill(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.stopper.kill(ctx)
}

// ConfirmDestructive returns an error if the leader has changed since v, for example to this member.
func (m *Member) ConfirmDestructive(ctx context.Context, v *election.View) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.data.confirmDestructive(ctx, v)
}

// Adopt returns the transaction that initializes the cluster in the store from the existing local data.
func (m *Member) Adopt(v *election.View) dcs.Txn {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.executor.adoptTxn(v)
}

// Stop signals the postmaster to shut down.
func (g *Fencer) Stop(ctx context.Context, mode fencer.StopMode) error {
	g.lock.Lock()
	defer g.lock.Unlock()
	return g.stop(ctx, mode)
}

// Reload signals the server to reload its configuration. A failed reload is retried in the background.
func (g *Fencer) Reload(ctx context.Context) error {
	g.lock.Lock()
	defer g.lock.Unlock()
	return g.reload(ctx)
}

// Refresh queries the fencer's state.
func (g *Fencer) Refresh(ctx context.Context) error {
	g.lock.Lock()
	defer g.lock.Unlock()
	return g.refresh(ctx)
}
