package main

import (
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/host"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
)

// membersPerCluster is the size of every cluster.
const membersPerCluster = 3

// group is one PostgreSQL cluster.
type group struct {
	name string
	// busy clusters write WAL all the time, so their members publish new positions.
	busy  bool
	born  time.Time
	meter *meter
	nodes []*node

	// mu guards the fields below, and the servers and fencers of all nodes.
	mu sync.Mutex
	// established is set once the cluster has been healthy.
	established bool
	history     []election.TimelineRecord
	leader      *node // the last primary
}

// node is one member: the production member.Member, and fakes for everything that it depends on except the store.
type node struct {
	*member.Member
	*member.Facts
	factsLock sync.Mutex

	g       *group
	name    string
	index   int
	runtime host.Runtime
	store   *meteredStore
	// incarnation has the length of a real one, as do the other published values.
	incarnation string

	pg       postgresState
	fence    fencer.State
	deadline *time.Timer
	rule     election.RuleID // of the last decision
}

// addNode creates a member. Its goroutines end with ctx.
func (g *group) addNode(ctx context.Context, store dcs.Store, log *zap.Logger) *node {
	n := &node{g: g, index: len(g.nodes), incarnation: rand.Text(), fence: fencer.State{PID: 1, Policy: fencer.PolicyKill}}
	n.name = fmt.Sprintf("%s-%d", g.name, n.index)
	// Periodic work is aligned to the host's clock, and hosts boot at different times.
	booted := time.Now().Add(-time.Hour - mathrand.N(time.Hour))
	n.runtime = host.New(ctx, func() election.Instant { return time.Since(booted) })
	n.store = &meteredStore{Store: store, n: n}
	n.Facts = new(member.Facts)
	n.Member = member.New(member.Options{
		Name: n.name, Incarnation: n.incarnation, Runtime: n.runtime, Store: n.store, Server: server{n}, Peers: peers{n},
		Reporter: quiet{}, Hooks: hooks{n}, Log: log.With(zap.String("member", n.name)),
		Facts: n.Facts, FactsLock: &n.factsLock,
	})
	n.Self = election.Self{
		Name: n.name, APIURL: "https://" + n.address() + ":8008/patroni", MayBootstrap: n.index == 0,
		Tags: election.Tags{FailoverPriority: 1},
	}
	n.SafetyMargin = election.MarginFloor
	d := config.DefaultDynamic()
	n.Configure(election.Policy{
		TTL: d.TTL, LoopWait: d.LoopWait, MaximumLag: uint64(d.MaximumLagOnFailover), PrimaryStartTimeout: d.PrimaryStartTimeout,
		FailsafeMode: d.FailsafeMode, UseRewind: true, UseSlots: true, Slots: election.SlotPolicy{KeepFor: d.MemberSlotsTTL},
	}, member.PrimaryPolicy{}, n.runtime.Now())
	n.ConfirmNoVote()
	n.pg.data = election.DataEmpty
	g.nodes = append(g.nodes, n)
	return n
}

// withFacts calls fn with the facts locked.
func (n *node) withFacts(fn func()) {
	n.factsLock.Lock()
	defer n.factsLock.Unlock()
	fn()
}

func (n *node) address() string { return fmt.Sprintf("10.100.100.%d", 101+n.index) }

// start runs the same loops as the agent.
func (n *node) start() {
	n.Fencer.Connected(fakeFencer{n}, n.fence)
	keepLease := func(ctx context.Context) error { return n.KeepLease(ctx, func() { n.runtime.Go(n.watch) }) }
	for _, loop := range []func(context.Context) error{keepLease, n.KeepObserving, n.KeepHeartbeat, n.Decide} {
		n.runtime.Go(func(ctx context.Context) { _ = loop(ctx) }) // they return only when ctx ends
	}
}

func (n *node) watch(ctx context.Context) {
	var vanished []election.Leader
	for u := range n.store.Watch(ctx) {
		if vanished = append(vanished, dcs.VanishedLeaders(u.Vanished)...); u.Err != nil {
			n.StoreFailed(u.Err)
			continue
		}
		n.g.traffic().updates.Add(1)
		c := dcs.Decode(u.Snapshot)
		settings, _ := u.Snapshot.Get(dcs.KeyConfig)
		n.Snapshot(&c, settings.Value, vanished, func(member.Stored) bool { return false })
		vanished = nil
	}
}

func (g *group) node(name string) *node {
	if i := slices.IndexFunc(g.nodes, func(n *node) bool { return n.name == name }); i >= 0 {
		return g.nodes[i]
	}
	return nil
}

// healthy reports whether one member passes the primary's health check, the others stream, and all reach etcd.
func (g *group) healthy() bool {
	primaries := 0
	for _, n := range g.nodes {
		serves, ok := n.ServeUntil() > n.runtime.Now(), false
		if serves {
			primaries++
		}
		n.withFacts(func() {
			c := &n.Known.Cluster
			ok = n.StoreErr() == "" && (serves || n.Local.Streaming) &&
				len(c.Members) == len(g.nodes) && len(c.Failsafe) == len(g.nodes)
		})
		if !ok {
			return false
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.established = g.established || primaries == 1
	return primaries == 1
}

// String names the last decision of each member.
func (g *group) String() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	words := []string{g.name + ":"}
	for _, n := range g.nodes {
		words = append(words, string(n.rule))
	}
	return strings.Join(words, " ")
}

type hooks struct{ n *node }

func (h hooks) Decided(_ *election.View, p *election.Plan) {
	h.n.g.mu.Lock()
	defer h.n.g.mu.Unlock()
	h.n.rule = p.Rule
}

func (hooks) AfterActions(context.Context, *election.View, *election.Plan) (time.Duration, error) {
	return 0, nil
}

// quiet is a member.Reporter that discards everything.
type quiet struct{}

func (quiet) Result(string)                                            {}
func (quiet) Happened(string, string)                                  {}
func (quiet) Refused(string)                                           {}
func (quiet) Reply(uint64, string)                                     {}
func (quiet) JobAdvances(int64)                                        {}
func (quiet) JobStarts(election.Job)                                   {}
func (quiet) JobEnds(election.Job, pgstate.Role, time.Duration, error) {}
func (quiet) Publish()                                                 {}

// peers implements member.Peers by calling the other members directly.
type peers struct{ n *node }

func (p peers) Probe(ctx context.Context, others []election.Member) (probes []election.Probe) {
	for _, m := range others {
		other := p.n.g.node(m.Name)
		other.ObserveNow(ctx)
		var v election.View
		other.View(&v)
		probes = append(probes, election.Probe{
			Name: m.Name, Responded: v.Local.Server == election.ServerRunning, Role: v.Local.Role, Timeline: v.Local.Timeline,
			LSN: v.Local.LSN, Priority: 1, Streaming: v.Local.Streaming, Lost: election.LostLeader(v),
			WatchdogFailed: election.CannotLead(v) != "", Pending: election.PendingCandidacy(v),
		})
	}
	return probes
}

func (p peers) SendHeartbeat(context.Context, election.Member, member.Heartbeat) election.HeartbeatResult {
	return election.HeartbeatServer
}

func (p peers) RequestPromises(
	ctx context.Context, v *election.View, _ uint64, members []election.FailsafeMember, _ time.Duration,
) string {
	for _, m := range members {
		if other := p.n.g.node(m.Name); other != p.n {
			if _, refused := other.Promise(ctx, p.n.name, other.runtime.Now(), v.LeaderLease.TTL); refused != "" {
				return m.Name + ": " + refused
			}
		}
	}
	return ""
}

func (peers) Candidate(context.Context, election.Member, bool) error         { return nil }
func (peers) Replayed(context.Context, election.Member) (pgstate.LSN, error) { return 0, nil }
func (peers) CaughtUp(context.Context, election.Member, pgstate.LSN) error   { return nil }
