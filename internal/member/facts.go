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

// Facts are what a member knows. Their lock is never held across anything that waits.
type Facts struct {
	sync.Mutex

	// Self and Policy are the configuration in force.
	Self       election.Self
	Policy     election.Policy
	configured election.Policy
	kept       Kept
	config     []byte // the dynamic configuration in the store
	// SafetyMargin is the margin that a time to live has.
	SafetyMargin func(ttl time.Duration) time.Duration

	// Known is the consensus store; StoreErr why it does not answer, empty: it does.
	Known    election.Store
	StoreErr string
	// Keeper has the lease and the leader lease.
	lease.Keeper
	Race lease.Race
	// Refuted is the revision of a leader key that a read showed to be another's.
	Refuted int64

	// Local is the own server as it was last looked at, Upstream whom its files follow.
	Local        election.Local
	Upstream     Upstream
	FollowedAt   election.Instant // when Upstream last changed
	SlotsMovedAt election.Instant // when replication slots were last moved on
	SlotMemory   SlotMemory
	Answers
	looks looks
	// AppliedConfig is the revision of the dynamic configuration that is written to the files; zero: it is to be written anew.
	AppliedConfig int64
	// Unread: files were written that the server has not read yet. RestartOwed: some of them count after a restart only.
	Unread, RestartOwed bool

	Sync            SyncFacts
	Freeze          election.Freeze
	NoVote          bool // it is certain that no vote of an earlier life or copy can arrive any more
	Promises        Promises
	LeaderHeartbeat election.LeaderHeartbeat
	asked           leader
	voterHeartbeats voterHeartbeats

	key ownKey
	// KeyStale: the own member key is to be written anew. KeyRevision is that of its last write that is known to be done.
	KeyStale    bool
	KeyRevision int64

	// Job is the running job, Doing what it makes of the server; empty: nothing that others must be told.
	Job     election.Job
	Doing   election.MemberState
	Results election.Results
	// Commands are what an operator asked of this member.
	Commands  []election.Command
	Probes    election.Probes
	Stopping  bool
	StopAsked election.Instant

	historyDone election.Timeline // the published history cannot be made to fit this timeline better
}

// Upstream is whom a server's files follow; the zero value: nobody. The state directory keeps it.
type Upstream struct {
	Name    string `json:"name"`
	ConnURL string `json:"conn_url"`
	CallMe  string `json:"stream_name,omitempty"` // the name under which this member streams; empty: its plain one
}

// Options are the parts of a member.
type Options struct {
	Name, Incarnation string
	World             World
	Store             Store
	Server            Server
	Peers             Peers
	People            People
	Upkeep            Upkeep
	Log               *zap.Logger
}

// Member is one life of one member.
type Member struct {
	Facts
	Fencer *Fencer
	Count  Counters

	name, incarnation string
	w                 World
	store             Store
	server            Server
	peers             Peers
	people            People
	upkeep            Upkeep
	log               *zap.Logger

	// news wakes whoever decides, look whoever looks at the server, asks whoever asks the leader whether it is there.
	news, look, asks Signal
	// arming is held while the fencer is armed or renewed, so that two who need it armed do not end each other's arm.
	arming Lock
	// racing is held while a promise is made durable, and while a race begins.
	racing Lock
	// files is held by whatever writes the server's configuration.
	files Lock
	// prove asks for a proof of ownership at once.
	prove   Signal
	settled func()
	steps   steps
	// callOff ends the running job.
	callOff context.CancelFunc
	// lateStart: the outcome of a start is open, although its job is over.
	lateStart bool
}

// People are told what they should know; `pghactl why` and `list` show it.
type People interface {
	// Result says what came of the last decision.
	Result(what string)
	// Happened tells of something that is over by now. The ID is the same each time.
	Happened(id, what string)
	// Refused tells whoever asked for a switchover why there is none.
	Refused(why string)
	// Answer tells whoever asked for something how it came out; empty: it is done. Only the first answer counts.
	Answer(command uint64, outcome string)
	// JobStarts and JobEnds tell of long work. before is the role that the server had; err is why it failed.
	JobStarts(job election.Job)
	JobEnds(job election.Job, before election.Role, took time.Duration, err error)
	// Publish makes the present facts what health checks and other members are told.
	Publish()
}

// New makes a member that knows nothing yet.
func New(o Options) *Member {
	w := o.World
	m := &Member{
		name: o.Name, incarnation: o.Incarnation, w: w, store: o.Store, server: o.Server, peers: o.Peers, people: o.People, upkeep: o.Upkeep, log: o.Log,
		news: w.NewSignal(), look: w.NewSignal(), asks: w.NewSignal(), prove: w.NewSignal(),
		arming: w.NewLock(), racing: w.NewLock(), files: w.NewLock(), steps: newSteps(),
	}
	m.Fencer = &Fencer{w: w, log: o.Log, news: m.news, look: m.look, down: w.NewSignal()}
	return m
}

// With reads or changes the facts.
func (m *Member) With(fn func()) {
	m.Lock()
	defer m.Unlock()
	fn()
}

// LeaderLease is the leader lease, and the lease.
func (m *Member) LeaderLease() (election.Own, election.LeaseID) {
	m.Lock()
	defer m.Unlock()
	return m.Leader(), m.Lease.ID
}

// View fills in what the next decision is made of, at this moment. Slices in it are shared, and never changed.
func (m *Member) View(v *election.View) {
	m.Lock()
	defer m.Unlock()
	own := m.Leader()
	v.Now, v.Wall = m.w.Now(), m.w.Wall()
	v.Self, v.Policy, v.Store, v.Own, v.Lease, v.Local = m.Self, m.Policy, m.Known, own, m.Lease.ID, m.Local
	v.LeaderHeartbeat, v.Failsafe, v.Racing = m.LeaderHeartbeat, m.Promises.Seen(own, &m.Known.Cluster), m.Race.Open()
	v.Job, v.Results, v.Probes, v.Commands = m.Job, m.Results, m.Probes, slices.Clip(m.Commands)
	v.Stopping, v.StopAsked = m.Stopping, m.StopAsked
	v.Policy.Margin = m.MarginOf(own)
	if v.Local.Remote.Of != v.Policy.Remote.ConnURL { // the answer was another cluster's
		v.Local.Remote = election.Asked{}
	}
	v.Local.Upstream, v.Local.UpstreamConnURL = m.Upstream.Name, m.Upstream.ConnURL
	v.Local.ConfigRev, v.Local.Freeze, v.Local.SlotsMovedAt = m.AppliedConfig, m.Freeze, m.SlotsMovedAt
	v.Local.SlotsMissed = m.MissingSlots(v.Now)
	m.Sync.overlay(&v.Local.Sync)
	v.Fencer = m.Fencer.View()
	v.Fencer.PromiseUntil = m.promisedUntil()
}

// Now is the View of this moment.
func (m *Member) now() *election.View {
	v := new(election.View)
	m.View(v)
	return v
}

// MarginOf is the safety margin of a leader lease: that of the lease which counts, not of the one that is asked for by now. Without one
// it is that of the configured time to live. Callers hold the lock.
func (f *Facts) MarginOf(own election.Own) time.Duration {
	ttl := f.Policy.TTL
	if own.Held() && own.TTL > 0 {
		ttl = own.TTL
	}
	return f.SafetyMargin(ttl)
}

// offering says that this member, which does not lead, has offered its lease for a hand-over: the key may come to hang on it at any
// moment, so it is not exchanged for another. Callers hold the lock.
func (f *Facts) offering() bool {
	_, offered := f.Known.Cluster.Offer(f.Self.Name)
	return offered && !f.Leader().Held()
}

// state is what a job says that it makes of the server.
func (m *Member) doing(s election.MemberState) {
	m.With(func() { m.Doing = s })
	m.News()
}

// Kept is the part of the policy that a primary keeps while its cluster is to follow another one: its commits are promised what they were.
type Kept struct {
	Sync         election.SyncPolicy
	FailsafeMode bool
	Slots        election.SlotPolicy
}

// Configure makes a policy the one in force from a moment on. kept counts only for a standby cluster. Callers hold the lock.
func (f *Facts) Configure(p election.Policy, kept Kept, now election.Instant) {
	if f.configured.Pause && !p.Pause {
		f.Known.ResumedAt = now
	}
	f.configured, f.kept = p, kept
	f.govern()
}

// govern goes by the configured policy, or by what a primary keeps. Callers hold the lock.
func (f *Facts) govern() {
	f.Policy = f.configured
	if k := &f.kept; f.Policy.StandbyCluster && f.Local.Role == election.RolePrimary {
		f.Policy.Sync, f.Policy.FailsafeMode, f.Policy.Slots = k.Sync, k.FailsafeMode, k.Slots
	}
}
