package member

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

// Facts is the state that a member has observed. Its lock is never held across a blocking call.
type Facts struct {
	sync.Mutex

	// Self and Policy are the configuration in effect.
	Self       election.Self
	Policy     election.Policy
	configured election.Policy
	kept       PrimaryPolicy
	config     []byte // the dynamic configuration in the store
	// SafetyMargin returns the safety margin for a lease TTL.
	SafetyMargin func(ttl time.Duration) time.Duration

	// Known is the last observed content of the consensus store. StoreErr is the last error, or empty if the store is
	// reachable.
	Known    election.Store
	StoreErr string
	// Keeper holds the state of the member's lease and of the leader lease.
	lease.Keeper
	Race lease.Race
	// Refuted is the revision of a leader key that a read has shown to belong to another member, at RefutedAt. A later
	// proof overrides it, because revisions repeat after a rollback of the store.
	Refuted   int64
	RefutedAt election.Instant

	// Local is the last observation of the local server. Upstream is the member that it is configured to follow.
	Local        election.Local
	Upstream     Upstream
	FollowedAt   election.Instant // when Upstream last changed
	SlotsMovedAt election.Instant // when replication slots were last advanced
	SlotMemory   SlotMemory
	Responses
	observer  observerState
	unhealthy serverFaults
	// Backoff counts the recent failovers and restarts that a timeout has caused.
	Backoff election.FailoverBackoff
	// walMovedAt is the time of the last observation that found a new WAL position.
	walMovedAt election.Instant
	// failedUpstream is the last standby from which this one could not stream.
	failedUpstream election.MemberSince
	// AppliedConfig is the revision of the dynamic configuration in the server's files. Zero forces a rewrite.
	AppliedConfig int64
	// Unread is set while the server has not reloaded the written files. RestartPending is set if some of the changes
	// require a restart.
	Unread, RestartPending bool

	Sync            SyncFacts
	Freeze          election.Freeze
	NoVote          bool // no vote of a previous agent process or data directory can still arrive
	Promises        Promises
	LeaderHeartbeat election.LeaderHeartbeat
	target          leader
	storeCheck      storeCheck
	voterHeartbeats voterHeartbeats

	key ownKey
	// KeyStale forces a rewrite of the member key. KeyRevision is the revision of its last confirmed write.
	KeyStale    bool
	KeyRevision int64

	// Job is the running job. Doing is the member state that the job publishes, or empty if it has none.
	Job     election.Job
	Doing   election.MemberState
	Results election.Results
	// Commands are the pending requests of an operator.
	Commands      []election.Command
	Probes        election.Probes
	Stopping      bool
	StopRequested election.Instant

	historyDone election.Timeline // the timeline for which the published history is already as complete as possible
}

// Upstream is the member that a server is configured to follow. The zero value means none. It is persisted in the state
// directory.
type Upstream struct {
	Name       string `json:"name"`
	ConnURL    string `json:"conn_url"`
	StreamName string `json:"stream_name,omitempty"` // application_name for streaming; empty for the member name
}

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
	// RenewalOffset shifts the ticks at which the lease is renewed. It never lengthens the interval.
	RenewalOffset time.Duration
	// Extended, if set, is called after the leader's deadline has moved. It must not block.
	Extended func()
}

// Member runs the steps of one cluster member for the lifetime of one agent process.
type Member struct {
	Facts
	Fencer *Fencer
	Count  Counters

	name, incarnation string
	renewalOffset     time.Duration
	extended          func()
	rt                Runtime
	store             Store
	server            Server
	restorer          Restorer
	upgrader          Upgrader
	peers             Peers
	reporter          Reporter
	hooks             Hooks
	stopHooks         StopHooks
	log               *zap.Logger

	// These signals wake the decision loop, the server observer and the heartbeat loop.
	wakeup, observeSignal, heartbeatSignal Signal
	// progressSignal requests a check for a stall.
	progressSignal Signal
	// arming is held while the fencer is armed or renewed, so that concurrent callers do not replace each other's arm.
	arming Lock
	// racing is held while a failsafe promise is persisted and while a leader race begins.
	racing Lock
	// files serializes writes to the server's configuration files.
	files Lock
	// prove requests an immediate proof of ownership.
	prove   Signal
	settled func()
	steps   steps
	// cancelJob cancels the running job.
	cancelJob context.CancelFunc
	// lateStart is set when a start job has ended but the outcome of the start is still unknown.
	lateStart bool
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
	JobEnds(job election.Job, before election.Role, took time.Duration, err error)
	// JobAdvances reports that the running job has processed that many more bytes.
	JobAdvances(bytes int64)
	// Publish updates the status that health checks and other members see.
	Publish()
}

// New returns a member that has not observed anything yet.
func New(o Options) *Member {
	w := o.Runtime
	m := &Member{
		name:            o.Name,
		incarnation:     o.Incarnation,
		renewalOffset:   o.RenewalOffset,
		extended:        o.Extended,
		rt:              w,
		store:           o.Store,
		server:          o.Server,
		restorer:        o.Restorer,
		upgrader:        o.Upgrader,
		peers:           o.Peers,
		reporter:        o.Reporter,
		hooks:           o.Hooks,
		log:             o.Log,
		wakeup:          w.NewSignal(),
		observeSignal:   w.NewSignal(),
		heartbeatSignal: w.NewSignal(),
		progressSignal:  w.NewSignal(),
		prove:           w.NewSignal(),
		arming:          w.NewLock(),
		racing:          w.NewLock(),
		files:           w.NewLock(),
		steps:           newSteps(),
	}
	m.Fencer = &Fencer{rt: w, log: o.Log, wakeup: m.wakeup, observeSignal: m.observeSignal, down: w.NewSignal()}
	return m
}

// With calls fn with the facts locked.
func (m *Member) With(fn func()) {
	m.Lock()
	defer m.Unlock()
	fn()
}

// LeaderLease returns the leader lease, if any, and the ID of the member's lease.
func (m *Member) LeaderLease() (election.LeaderLease, election.LeaseID) {
	m.Lock()
	defer m.Unlock()
	return m.Leader(), m.Lease.ID
}

// View fills v with the current input of a decision. Its slices are shared and must not be modified.
func (m *Member) View(v *election.View) {
	m.Lock()
	defer m.Unlock()
	leadership := m.Leader()
	v.Now, v.Wall = m.rt.Now(), m.rt.Wall()
	v.Self, v.Policy, v.Store, v.LeaderLease, v.Lease, v.Local = m.Self, m.Policy, m.Known, leadership, m.Lease.ID, m.Local
	if m.StoreErr != "" {
		v.Store.FailingAt = v.Now
	}
	v.LeaseReplacedAt = m.ReplacedAt
	v.LeaderHeartbeat, v.Failsafe, v.Racing = m.LeaderHeartbeat, m.Promises.Snapshot(leadership, &m.Known.Cluster), m.Race.Open()
	v.Job, v.Results, v.Probes, v.Commands = m.Job, m.Results, m.Probes, slices.Clip(m.Commands)
	v.Stopping, v.StopRequestedAt = m.Stopping, m.StopRequested
	v.Policy.Margin = m.MarginOf(leadership)
	if v.Local.Remote.Of != v.Policy.Remote.ConnURL { // the response came from a previously configured remote cluster
		v.Local.Remote = election.RemoteComparison{}
	}
	v.Local.Upstream, v.Local.UpstreamConnURL = m.Upstream.Name, m.Upstream.ConnURL
	v.Local.ConfigRev, v.Local.Freeze, v.Local.SlotsAdvancedAt = m.AppliedConfig, m.Freeze, m.SlotsMovedAt
	v.Local.FailedUpstream, v.Local.Sessions, v.Local.Crashes = m.failedUpstream, m.sessions(), m.unhealthy.crashes
	v.Local.Stall, v.Local.Resigned = m.stall(), m.unhealthy.resigned
	v.Local.DiskTests = m.unhealthy.diskTests
	v.Backoff = m.Backoff
	v.Local.SlotsMissed = m.MissingSlots(v.Now)
	m.Sync.overlay(&v.Local.Sync)
	v.Fencer = m.Fencer.View()
	v.Fencer.PromiseUntil = m.promisedUntil()
}

// now returns the current View.
func (m *Member) now() *election.View {
	v := new(election.View)
	m.View(v)
	return v
}

// MarginOf returns the safety margin of a leader lease, based on the TTL of that lease even if the configured TTL has
// changed since. Without a leader lease it uses the configured TTL. The caller must hold the lock.
func (f *Facts) MarginOf(leadership election.LeaderLease) time.Duration {
	ttl := f.Policy.TTL
	if leadership.Held() && leadership.TTL > 0 {
		ttl = leadership.TTL
	}
	return f.SafetyMargin(ttl)
}

// offering reports whether this standby has offered its lease for a handover. The leader key may be attached to that
// lease at any moment, so the lease must not be replaced. The caller must hold the lock.
func (f *Facts) offering() bool {
	_, offered := f.Known.Cluster.Offer(f.Self.Name)
	return offered && !f.Leader().Held()
}

// setJobState sets the member state that the running job publishes.
func (m *Member) setJobState(s election.MemberState) {
	m.With(func() { m.Doing = s })
	m.Wake()
}

// PrimaryPolicy is the part of the policy that a primary retains while its cluster is being converted to a standby
// cluster, so that its commits keep their durability guarantees.
type PrimaryPolicy struct {
	Sync         election.SyncPolicy
	FailsafeMode bool
	Slots        election.SlotPolicy
}

// Configure puts a policy into effect at now. kept applies only to a standby cluster. The caller must hold the lock.
func (f *Facts) Configure(p election.Policy, kept PrimaryPolicy, now election.Instant) {
	if f.configured.Pause && !p.Pause {
		f.Known.ResumedAt = now
	}
	f.configured, f.kept = p, kept
	f.updatePolicy()
}

// updatePolicy derives the effective policy from the configured one and the server's role. The caller must hold the
// lock.
func (f *Facts) updatePolicy() {
	f.Policy = f.configured
	if k := &f.kept; f.Policy.StandbyCluster && f.Local.Role == election.RolePrimary {
		f.Policy.Sync, f.Policy.FailsafeMode, f.Policy.Slots = k.Sync, k.FailsafeMode, k.Slots
	}
}
