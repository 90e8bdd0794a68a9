package sim

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// These timeouts and intervals match those of the real agent.
const (
	fencerRetry     = 100 * time.Millisecond
	probeTime       = 300 * time.Millisecond
	caughtUpTimeout = 5 * time.Second
	promoteTimeout  = time.Minute
	pollInterval    = 25 * time.Millisecond
)

// agent is one incarnation of the agent process: the production member.Member and its simulated environment.
type agent struct {
	*member.Member
	// The simulator uses Facts without factsLock, because only one task runs at a time.
	*member.Facts
	factsLock factsLock
	proc
	store *storeClient
	inc   string
	// document is nil without Config.Document.
	document *documentClient

	leaderSince election.Instant // when the current leader key was first seen
	set         settings
	era         int // the store's era in the last snapshot
	proof       syncProof
	observed    postgres.Observation // the latest response of the server
	preloaded   postgres.Incarnation // the run of the server that has loaded a non-empty setting
	resigned    bool                 // as published with the last decision
	soon        member.EligibilityCache
	command     uint64
	isSettled   bool
	connected   bool // to the fencer
	memberInfo  memberInfo
	cachedKey   []byte // cached member key, without WAL positions

	watchBroken, fencerDisconnected signal
	lastDecision                    string         // summary of the last decision
	last                            *election.View // input of the last decision
	// These three tasks stall until hungUntil, while the process continues to serve health checks.
	decider, observer, leaseTask *task
	hungUntil                    election.Instant

	// State for seeded bugs: the time until which /primary keeps returning 200, the number of Arm calls that timed out,
	// and the last bootstrap claim for which the fencer was armed.
	early       election.Instant
	armTimeouts uint64
	claim       election.LeaderLease
	claimArmed  uint64
}

// syncProof records that synchronous_standby_names is applied. It is valid for one postmaster and one version of the
// configuration files.
type syncProof struct {
	pid, gen int
	barrier  pgstate.LSN
}

func newAgent(n *node) *agent {
	a := &agent{
		proc: proc{w: n.w, n: n, name: "agent"}, set: n.w.cfg.settings(), soon: member.EligibilityCache{},
		inc: n.name + "-" + strconv.Itoa(n.agentStarts),
	}
	a.store = &storeClient{a: a}
	var store member.Store = a.store
	if n.w.cfg.Document {
		a.document = newDocumentClient(a)
		store = documentStore{a.document, a.store}
	}
	s := adapter{a}
	a.factsLock.a = a
	a.Facts = new(member.Facts)
	a.Member = member.New(member.Options{
		Name: n.name, Incarnation: a.inc, Runtime: s, Store: store, Server: s, Restorer: s, Upgrader: s,
		Peers: s, Reporter: s, Hooks: s,
		Log: a.logger(), Facts: a.Facts, FactsLock: &a.factsLock,
	})
	a.Self = election.Self{Name: n.name, Tags: n.tags, MayBootstrap: true}
	// The bootstrap method matters only if faults occur during the bootstrap.
	usesInitdb := n.w.cfg.InitTime > 0 || n.w.cfg.Early && n.index%2 == 0 && !n.w.bug(BugKeepClaim)
	a.Self.CustomBootstrap = !usesInitdb
	if n.w.cfg.Features {
		a.Self.APIURL = n.api
	}
	a.SafetyMargin = func(ttl time.Duration) time.Duration {
		return election.MarginFloor(ttl) + time.Duration(n.w.cfg.Extra*float64(ttl))
	}
	a.configure()
	a.Upstream = n.kept
	a.Known.Cluster.LeaderEpoch, a.Known.Revision = n.leaderEpoch, n.leaderEpoch.ModRevision
	a.Known.KeyAtStop = n.keyAtStop
	a.RequestReload() // the previous agent may have crashed between writing the files and the reload
	if rec := n.freezeRecord; rec != nil && !a.w.bug(BugForgetFreeze) {
		since := rec.Since
		if n.freezeBoot != n.boots {
			since = a.now()
		}
		a.RecoverFreeze(election.RecoveredFreeze(rec.Epoch, rec.LeaderRevision, since, rec.Abandoned))
	}
	a.ConfirmNoVote() // the state directory survived the restart, so it would contain any freeze record
	return a
}

// configure applies the most recently read settings.
func (a *agent) configure() {
	cfg := &a.w.cfg
	own := a.set
	own.Standby = false
	p := election.Policy{
		TTL: a.set.TTL, LoopWait: cfg.LoopWait, MaximumLag: cfg.MaximumLag, PrimaryStartTimeout: cfg.StartTimeout,
		UseRewind: cfg.UseRewind, UseSlots: true, Slots: election.SlotPolicy{KeepFor: cfg.KeepSlots},
		Sync: a.set.sync(), FailsafeMode: a.set.Failsafe && !a.set.Standby, Pause: a.set.Pause, MayRestore: cfg.Features,
	}
	if cfg.ClosedPorts {
		p.StallTimeout = 15 * time.Second
	}
	if cfg.Health {
		p.StallTimeout = cmp.Or(cfg.StallTimeout, 8*time.Second)
		p.FailoverBackoff = 5 * time.Minute
	}
	if cfg.Features {
		p.Slots.Logical, p.Slots.Permanent = true,
			[]pgstate.WantedSlot{
				{Name: "archive", Permanent: true},
				{Name: feed, Database: "app", Plugin: "pgoutput", Permanent: true},
			}
	}
	if cfg.Undeclared {
		p.Slots.KeepAll, p.Slots.Permanent = true, p.Slots.Permanent[:1]
	}
	if a.set.Standby {
		p.StandbyCluster, p.Remote = true,
			election.Source{Name: pgstate.RemoteCluster, ConnURL: "postgres://remote:5432"}
	}
	if cfg.ByArchive {
		p.Remote = election.Source{}
	}
	a.Configure(p, member.PrimaryPolicy{Sync: own.sync(), FailsafeMode: own.Failsafe, Slots: p.Slots}, a.now())
}

func (a *agent) begin() {
	a.proc.begin()
	a.note("agent starts")
	a.spawn(a.runFencer)
	if a.document != nil {
		a.spawn(a.document.keepExpiring)
	}
	a.spawn(func(*task) { _ = a.KeepHeartbeat(a.ctx()) })
	a.decider = a.spawn(func(*task) { _ = a.Decide(a.ctx()) })
}

// startLoops starts the loops that require a connection to the fencer.
func (a *agent) startLoops() {
	a.leaseTask = a.spawn(func(*task) {
		_ = a.KeepLease(a.ctx(), func() {
			a.isSettled = true
			a.spawn(a.runWatch)
		})
	})
	a.observer = a.spawn(func(*task) { _ = a.KeepObserving(a.ctx()) })
	if a.w.cfg.ClosedPorts {
		a.spawn(func(*task) { _ = a.KeepCheckingNetwork(a.ctx(), adapter{a}.checkNetwork) })
	}
	if a.w.cfg.Health {
		a.spawn(func(*task) { _ = a.KeepCheckingProgress(a.ctx(), &stallProbe{agent: a}) })
	}
}

func (a *agent) note(format string, args ...any) { a.w.note(a.n.index, format, args...) }

func (a *agent) tracef(format string, args ...any) { a.w.tracef(a.n.index, format, args...) }

// Decided records and checks a decision. Seeded bugs alter the view and the plan here.
func (s adapter) Decided(v *election.View, p *election.Plan) {
	if s.showConvertedTimeline(v) || s.w.cfg.Bug != NoBug {
		s.injectView(v)
		*p = election.DecideOn(v)
		s.injectPlan(v, p)
	}
	s.recordDecision(p)
	s.last = v
	s.resigned = v.Resigned() || v.DisownsKey()
	s.w.checks.plan(s.n, v, *p)
}

func (s adapter) AfterActions(_ context.Context, v *election.View, p *election.Plan) (time.Duration, error) {
	if epoch, current := election.LeaderEpochToKeep(v); current {
		s.n.leaderEpoch = epoch // persists across agent restarts
	}
	if p.Rule != "stop.done" || s.Job.Kind != election.JobNone {
		return 0, nil
	}
	if key, ok := election.KeyAtStop(v); ok {
		s.n.keyAtStop = key
	}
	s.note("agent stopped cleanly")
	s.w.after(0, s.kill)
	s.n.superviseAgent(s.w.between(5*time.Second, 20*time.Second))
	return 0, errors.New("stopped")
}

// stall delays a task after a wait, to simulate a deadlock or CPU starvation.
func (a *agent) stall(t *task) {
	if t != a.decider && t != a.observer && t != a.leaseTask {
		return
	}
	for a.now() < a.hungUntil {
		t.sleep(a.hungUntil - a.now())
	}
	if slow := a.w.cfg.SlowAgent; t == a.decider && slow > 0 && a.w.chance(slow) {
		t.sleep(a.w.tail(0, 2*time.Second))
	}
}

// recordDecision counts a decision, and traces it if it differs from the previous one.
func (a *agent) recordDecision(p *election.Plan) {
	a.w.Rules[string(p.Rule)]++
	summary := string(p.Rule)
	if i := slices.IndexFunc(p.Actions, election.IsJob); i >= 0 {
		summary += reflect.TypeOf(p.Actions[i]).Name() // a plan has at most one job
	}
	if summary == a.lastDecision {
		return
	}
	a.lastDecision = summary
	if a.w.recording {
		a.tracef("decides %s", *p)
	}
	for _, letter := range p.Rule {
		a.w.mix(uint64(letter))
	}
}

// runWatch maintains a watch on the store.
func (a *agent) runWatch(t *task) {
	if a.document != nil {
		a.document.runWatch(t)
		return
	}
	for {
		a.watchBroken.raised = false
		since, compacted := a.Known.Revision, a.w.chance(a.w.cfg.Compaction)
		if !a.Known.Seen {
			since = 0 // a new watch receives no earlier events
		}
		wt, err := call(a.ctx(), a.store, false,
			func(s *store) (*watcher, error) { return s.open(a, since, compacted), nil })
		if err == nil {
			wt.lag = a.w.tail(0, a.w.cfg.WatchLag)
			t.on(&a.watchBroken, 0)
		}
		a.w.mix(7)
		t.sleep(300 * time.Millisecond)
	}
}

// takeSnapshot applies a snapshot from the watch, unless it is outdated.
func (a *agent) takeSnapshot(d delivery) {
	if d.era == a.era && d.cluster.Revision < a.Known.Revision || d.era < a.era {
		return
	}
	a.era = d.era
	seen := a.Known.Revision
	a.Snapshot(d.cluster, d.config, d.vanished, func(is member.Stored) bool {
		if is.Back {
			a.note("the store was rolled back from revision %d to %d", seen, d.cluster.Revision)
		}
		if is.Before.Leader != a.Known.Cluster.Leader {
			a.leaderSince = a.now()
		}
		if a.w.bug(BugAcquireOnDelete) && a.Known.Vacancy.Since != 0 {
			a.Known.Vacancy.LeaseExpired = pgstate.Yes
		}
		set, readable := a.w.config.read(d.config)
		if !is.Settings || !readable {
			return false
		}
		a.set, a.Known.ConfigUnread = set, set.Unclear
		a.configure()
		return true
	})
	a.w.checks.health(a.n)
}
