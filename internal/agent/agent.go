// Package agent is the machine round a member (internal/member): it observes the store, the local server, the
// peers and the clock, keeps in order what no decision asks for, and tells people. It decides nothing itself about
// who may write: every step towards a writable server goes through a plan of the core and the fencer's armed deadline.
//
// One goroutine decides, one keeps the lease, one watches the store, one observes the local server, one owns the
// fencer's connection, one asks the leader whether it is there; a job has a goroutine of its own. They share the
// facts (facts.go), each under its one lock, and have the member decide anew when something changed.
package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/restapi/client"
)

// storeCall bounds one short write to the store. It moves no line of the lease.
const storeCall = member.StoreCall

// Options are the parts an agent is made of.
type Options struct {
	Config      *config.Config
	Store       dcs.Store
	Postgres    *postgres.Server
	Fencer      fencer.Options
	Peers       *client.Client
	Registry    prometheus.Registerer
	Log         *zap.Logger
	Version     string
	Incarnation string
	// Clock is that of the lease; nil: CLOCK_BOOTTIME.
	Clock func() election.Instant
	// Reload reads the node-local configuration again.
	Reload func() (*config.Config, error)
	// MoveEtcd, if set, moves the leadership of an embedded etcd off this node.
	MoveEtcd func(context.Context) error
}

// Agent is one member's agent.
type Agent struct {
	opt   Options
	world world
	// endLife ends the world's life.
	endLife context.CancelFunc
	store   dcs.Store
	pg      *postgres.Server

	// m carries out what concerns leading; the rest of this package is the machine round it.
	m     *member.Member
	facts facts

	*troubles
	peers    *peers
	scripts  *callbacks
	server   *server
	progress *progress
	metrics  *metrics
	outcomes outcomes

	restarts  *restarts
	namesakes *namesakes
	beat      heartbeat
	wall      wallClock
	declared  *declared
	upkeeps   upkeeps

	published atomic.Pointer[publication]

	// settled is closed when it is known whether the fencer's token is still a leader lease.
	settled chan struct{}
}

// New wires an agent. Nothing runs yet.
func New(o Options) (*Agent, error) {
	if o.Config == nil || o.Store == nil || o.Postgres == nil || o.Log == nil {
		return nil, errors.New("agent: configuration, store, server and logger are needed")
	}
	a := assemble(context.Background(), o)
	if held, err := o.Postgres.Data.State(); err == nil && held == datadir.Cluster { // else it was another cluster's
		a.facts.rawConfig = keptDynamic(o.Postgres.Options())
		a.facts.kept.config = loadState[json.RawMessage](o.Postgres.Options().StateDir, dynamicFile) // a Patroni's is yet to be kept as ours
		if len(loadState[json.RawMessage](o.Postgres.Options().DataDir, patroniDynamicFile)) > 0 {
			a.facts.kept.config = nil // and to be removed then
		}
	}
	a.facts.configure(o.Config, firstDynamic(o.Config, a.facts.rawConfig))
	a.facts.Upstream = loadState[member.Upstream](o.Postgres.Options().StateDir, upstreamFile)
	a.facts.recallSlotUsers(o.Postgres.Options().StateDir, o.Config.Name)
	a.facts.slots.made = loadState[[]string](o.Postgres.Options().StateDir, slotsMadeFile)
	a.server.ownLog.kept.Store(o.Postgres.KeepsLog())
	a.facts.kept.store = KnownStore(o.Postgres.Options().StateDir)
	a.facts.recallLeaderEpoch(o.Postgres.Options().StateDir, o.Config)
	if len(a.facts.rawConfig) > 0 || a.facts.dynamic.StandbyCluster == nil {
		// Whoever makes a standby cluster of this data removes the configuration that is kept here: nobody of the former cluster is waited for.
		a.facts.kept.members = loadState[[]string](o.Postgres.Options().StateDir, membersFile)
	}
	a.restarts.next.Store(loadSchedule(o.Postgres.Options().StateDir, o.Log))
	// The agent before may have died between writing the files and having the server read them.
	a.facts.Unread = true
	a.facts.loadFreeze(a.pg, a.log)
	a.publish()
	return a, nil
}

// assemble is an agent that has read nothing yet.
func assemble(ctx context.Context, o Options) *Agent {
	if o.Clock == nil {
		o.Clock = fencer.Now
	}
	a := &Agent{
		opt: o, store: o.Store, pg: o.Postgres, settled: make(chan struct{}),
	}
	life, end := context.WithCancel(ctx)
	a.world, a.endLife = world{o.Clock, life, new(sync.WaitGroup)}, end
	a.troubles = &troubles{log: o.Log, now: o.Clock, why: new(journal), changed: a.poke}
	a.progress = &progress{now: o.Clock}
	a.scripts = &callbacks{
		world: a.world, troubles: a.troubles, run: o.Postgres.RunCommand, scope: o.Config.Scope, role: a.publishedRole,
		commands: func() config.Callbacks { return a.facts.inForce().effective.Callbacks },
	}
	a.peers = &peers{
		troubles: a.troubles, client: o.Peers, leaderHeartbeat: newLeaderHeartbeat(o.Peers, o.Config.Name, o.Clock), scope: o.Config.Scope,
		known: a.view, failsafeCall: a.failsafeCall, promised: a.facts.hearMembers,
		shutDown: func() { a.scripts.tell(a.scripts.shutDown()...) },
	}
	a.server = a.ownServer()
	a.restarts = &restarts{troubles: a.troubles, pg: o.Postgres, state: a.State, publish: a.publish, restart: a.restartNow}
	a.namesakes = &namesakes{
		troubles: a.troubles, client: o.Peers, name: o.Config.Name, incarnation: o.Incarnation,
		written: a.facts.keyRevision, giveWay: a.facts.giveWay,
		leads: func() bool { own, _ := a.m.LeaderLease(); return own.Held() && a.Now() < own.ExpiresAt() }, // a machine that slept holds one that is over
	}
	a.declared = &declared{troubles: a.troubles, settings: a.facts.inForce, snapshot: a.facts.stored, store: a.storeConfig}
	people := &people{troubles: a.troubles, scripts: a.scripts, progress: a.progress, outcomes: &a.outcomes, publish: a.publish}
	a.m = member.New(member.Options{
		Name: o.Config.Name, Incarnation: o.Incarnation, World: a.world, Store: store{o.Store}, Server: a.server, Peers: a.peers,
		People: people, Upkeep: a, Log: o.Log,
	})
	a.metrics = newMetrics(o.Registry, o.Version, &a.m.Count)
	people.metrics = a.metrics
	a.server.serve(a.m, a.metrics)
	a.peers.silentLeader, a.peers.leaderHeartbeat.heard = a.m.SilentLeader, a.m.Heard
	a.m.Fencer.Lacks = fencerLacks(o.Config)
	a.m.Fencer.Watchdog = func(ttl time.Duration) fencer.Watchdog { return watchdogOf(o.Config.Watchdog, ttl) }
	a.facts.Facts, a.facts.now = &a.m.Facts, o.Clock
	a.upkeeps = upkeeps{a.world, a.troubles, a.m, a.allUpkeeps()}
	return a
}

// firstDynamic is what counts until the store has shown something that can be used: what counted last, or what this
// member would write for a new cluster, so that its first lease has the right time to live.
func firstDynamic(c *config.Config, kept json.RawMessage) config.Dynamic {
	if d, _, err := config.ParseDynamic(kept); err == nil && len(kept) > 0 {
		return d
	}
	if raw, err := c.InitialDynamic(); err == nil {
		if d, _, err := config.ParseDynamic(raw); err == nil {
			return d
		}
	}
	return config.DefaultDynamic()
}

// Run blocks until ctx ends, or until an orderly stop (Stop) has brought the server down. The
// server and the fencer are left as they are when ctx ends.
func (a *Agent) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	defer context.AfterFunc(ctx, a.endLife)()
	a.tellConfig(a.opt.Config)
	a.scripts.noteRights(a.facts.inForce().effective)
	g.Go(func() error { return a.server.fencerLink.keep(ctx) })
	g.Go(func() error { return a.watchStore(ctx) })
	g.Go(func() error { return a.afterFencer(ctx, a.keepLease) })
	g.Go(func() error { return a.afterFencer(ctx, a.m.KeepLooking) })
	g.Go(func() error { return a.m.KeepHeartbeat(ctx) })
	g.Go(func() error { return a.m.Decide(ctx) })
	err := g.Wait()
	a.endLife()
	a.world.wg.Wait()
	if errors.Is(err, errStopped) || errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// afterFencer does something once the fencer has been reached.
func (a *Agent) afterFencer(ctx context.Context, do func(context.Context) error) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-a.server.reached:
		return do(ctx)
	}
}

func (a *Agent) keepLease(ctx context.Context) error {
	return a.m.KeepLease(ctx, func() { close(a.settled) })
}

// errStopped ends Run after an orderly stop.
var errStopped = errors.New("stopped")

// Stop asks for an orderly stop: the server is shut down, the leader key released, then Run ends.
func (a *Agent) Stop() {
	a.facts.with(func(f *facts) { f.Stopping, f.StopAsked = true, f.now() })
	a.poke()
}

// ReloadNow reads the node-local configuration again and applies it.
func (a *Agent) ReloadNow() error {
	if a.opt.Reload == nil {
		return errors.New("reload: not available")
	}
	c, err := a.opt.Reload()
	if err != nil {
		a.setProblems("configuration file", "the configuration file is not used, and what was read before stays: "+strings.ReplaceAll(err.Error(), "\n", "; "))
		return fmt.Errorf("reload: the old configuration stays: %w", err)
	}
	a.facts.with(func(f *facts) {
		f.listens.keep(f.cfg.PostgreSQL)
		f.configure(keepIdentity(f.cfg, c), f.dynamic)
		f.AppliedConfig, f.Unread = 0, true // its certificates and included files may have changed, too
		f.reloadAsked = f.Local.Server == election.ServerRunning
		f.KeyStale = true
	})
	a.tellConfig(c)
	a.poke()
	return nil
}

// keepIdentity is a configuration that was read again, with what a life of the agent never changes: who it is, for its lease,
// its keys and its server go by that. The next life does, and takes along what bears the old name (dcs.RewriteLeader).
func keepIdentity(old, next *config.Config) *config.Config {
	c := *next
	c.Name, c.Scope, c.Namespace, c.PostgreSQL.DataDir = old.Name, old.Scope, old.Namespace, old.PostgreSQL.DataDir
	c.RestAPI = old.RestAPI // until NoteRest
	return &c
}

// poke has the member decide anew. It never blocks.
func (a *Agent) poke() { a.m.News() }

// The agent looks on when its member decides, and does what is to be done besides.
var _ member.Upkeep = (*Agent)(nil)

// Decided tells people of a plan.
func (a *Agent) Decided(v *election.View, p *election.Plan) {
	a.watchClock()
	a.note(v, *p)
	a.sayHeartbeat(v, p)
	a.scripts.tell(a.scripts.byItself(v, p)...)
	a.upkeeps.begin(v, true)
}

// Begun keeps the rest in order, and says whether this life of the agent is over.
func (a *Agent) Begun(ctx context.Context, v *election.View, p *election.Plan) (time.Duration, error) {
	a.tend(v)
	a.metrics.loop(a.Now()-v.Now, p.Actions)
	return a.restarts.until(time.Now()), a.ends(ctx, v, *p)
}

// tend looks after what changes with the facts, and begins what else is due.
func (a *Agent) tend(v *election.View) {
	a.server.tellOfSlots(v)
	a.scripts.tell(a.scripts.foundRunning(v)...)
	a.server.noteCommitsWait(v)
	a.endProblems(v)
	a.upkeeps.begin(v, false)
}

// lastWord publishes the stopped state; the key stays until its lease runs out (row H-233).
func (a *Agent) lastWord(ctx context.Context, v *election.View) {
	silent := false
	a.facts.with(func(f *facts) { silent = f.StoreErr != "" })
	if v.Lease == 0 || silent {
		return
	}
	wctx, cancel := context.WithTimeout(ctx, storeCall)
	defer cancel()
	value := dcs.EncodeMember(a.memberData(a.State(), v))
	if _, err := a.store.Apply(wctx, dcs.PutMember(v.Self.Name, v.Lease, value)); err != nil {
		a.log.Warn("stopped state not published", zap.Error(err))
	}
}

// etcdEvery is how often a leader looks whether etcd's leadership is on its own node.
const etcdEvery = 30 * time.Second

// note remembers and logs a decision, once per change.
func (a *Agent) note(v *election.View, p election.Plan) {
	if !a.why.add(v, p) {
		return
	}
	a.metrics.decision(p)
	fields := []zap.Field{
		zap.String("rule", string(p.Rule)), zap.String("reason", p.Reason),
		zap.String("role", v.Local.Role.String()), zap.Uint32("timeline", uint32(v.Local.Timeline)),
		zap.Stringer("lsn", v.Local.LSN),
	}
	if v.Own.Held() {
		fields = append(fields, zap.Duration("lease_remaining", v.Own.ExpiresAt()-v.Now))
	}
	if p.Change != "" {
		fields = append(fields, zap.String("change", p.Change))
	}
	switch {
	case p.Rule == "guard.refused":
		a.metrics.guard()
		a.log.Error("plan refused by the guard", fields...)
	case p.Trouble:
		a.log.Warn("decision changed", fields...)
	default:
		a.log.Info("decision changed", fields...)
	}
}
