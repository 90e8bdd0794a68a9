package member

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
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
		m.facts.AppliedConfig = 0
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
