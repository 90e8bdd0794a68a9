package sim

import (
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// weighted is a kind of fault and its relative frequency.
type weighted struct {
	kind   string
	weight int
}

// faultKinds returns the standard kinds of faults, in a fixed order.
func faultKinds() []string {
	return []string{
		"kill agent", "kill fencer", "kill postmaster", "kill agent and fencer", "kill agent and postmaster",
		"kill everything",
		"kill postmaster, freeze fencer", "power off", "freeze agent", "hang loop", "freeze fencer", "freeze server",
		"freeze node",
		"cut from store", "cut from store one way", "cut pair", "cut pair one way", "isolate", "isolate from members",
		"store down", "store leader", "delete leader", "switchover", "failover", "restart", "reinit", "stop agent",
		"slow disk", "disk full", "block replication", "slow network", "change ttl", "change mode", "change failsafe",
	}
}

// faultStep injects one fault and schedules the next.
func (w *World) faultStep() {
	if w.healed {
		return
	}
	w.after(w.tail(w.cfg.FaultEvery/10, 4*w.cfg.FaultEvery), w.faultStep)
	total := 0
	for _, k := range w.cfg.Kinds {
		total += k.weight
	}
	if total == 0 {
		return
	}
	draw := w.rng.IntN(total)
	for _, k := range w.cfg.Kinds {
		if draw -= k.weight; draw < 0 {
			w.inject(k.kind, w.victim())
			return
		}
	}
}

// victim picks a random node, with a bias towards the leader.
func (w *World) victim() *node {
	if n := w.node(w.checks.holder); n != nil && w.chance(0.4) {
		return n
	}
	return w.nodes[w.rng.IntN(len(w.nodes))]
}

// faultDuration returns a random duration, biased towards critical values around the ttl.
func (w *World) faultDuration() time.Duration {
	if limit := w.cfg.Outage; limit > 0 && w.chance(0.25) {
		return w.between(time.Minute, limit)
	}
	ttl, margin := w.cfg.TTL, election.MarginFloor(w.cfg.TTL)
	switch w.rng.IntN(4) {
	case 0:
		return w.between(10*time.Millisecond, time.Second)
	case 1:
		return w.between(ttl/3, ttl)
	case 2:
		return w.between(ttl-margin, ttl+2*margin)
	default:
		return w.tail(ttl, 5*ttl)
	}
}

// inject injects one fault.
func (w *World) inject(kind string, n *node) {
	w.Faults[kind]++
	other := w.nodes[w.rng.IntN(len(w.nodes))]
	again := w.tail(100*time.Millisecond, 3*w.cfg.TTL)
	store := w.store.index()
	switch kind {
	case "kill agent", "kill fencer", "kill postmaster", "kill agent and fencer", "kill agent and postmaster",
		"kill everything":
		n.kill(kind, again)
	case "kill postmaster, freeze fencer":
		n.pg.killPostmaster()
		w.after(w.between(0, 150*time.Millisecond), func() {
			if n.fencer.alive && !w.healed {
				w.repairAfter(w.faultDuration(), n.freezeFencer())
			}
		})
	case "power off":
		n.powerOff()
		w.repairAfter(w.faultDuration(), n.powerOn)
	case "hang loop":
		if a := n.agent; a != nil {
			w.note(n.index, "agent's loop hangs")
			a.hungUntil = a.now() + min(w.faultDuration(), 5*w.cfg.TTL) // the hang ends without a repair
		}
	case "freeze agent":
		w.repairAfter(w.faultDuration(), n.freezeAgent())
	case "freeze fencer":
		w.repairAfter(w.faultDuration(), n.freezeFencer())
	case "freeze server":
		w.repairAfter(w.faultDuration(), n.pg.freeze())
	case "freeze node":
		w.repairAfter(w.faultDuration(), n.freeze())
	case "cut from store":
		w.cut(kind, n.index, store, w.net.severBoth)
	case "cut from store one way":
		if w.chance(0.5) {
			w.cut(kind, n.index, store, w.net.sever)
		} else {
			w.cut(kind, store, n.index, w.net.sever)
		}
	case "cut pair":
		w.cut(kind, n.index, other.index, w.net.severBoth)
	case "cut pair one way":
		w.cut(kind, n.index, other.index, w.net.sever)
	case "isolate":
		w.isolate(kind, n, store+1)
	case "isolate from members":
		w.isolate(kind, n, store)
	default:
		w.injectMore(kind, n, other)
	}
}

// kill kills the processes named in target, or all of them for "everything". The supervisor restarts the agent.
func (n *node) kill(target string, again time.Duration) {
	all := strings.Contains(target, "everything")
	if all || strings.Contains(target, "agent") {
		n.killAgent(again)
	}
	if all || strings.Contains(target, "fencer") {
		n.killFencer()
	}
	if all || strings.Contains(target, "postmaster") {
		n.pg.killPostmaster()
	}
}

func (w *World) injectMore(kind string, n, other *node) {
	switch kind {
	case "store down":
		if w.store.up {
			w.storeOutage(w.faultDuration())
		}
	case "freeze node, store down": // the outage ends within the grace period of the node's lease in the document store
		w.repairAfter(w.cfg.TTL*3/2, n.freeze())
		w.after(w.cfg.TTL/3, func() {
			if w.store.up && !w.healed {
				w.storeOutage(w.cfg.TTL * 4 / 5)
			}
		})
	case "store leader":
		w.newStoreLeader()
	case "delete leader":
		w.note(-1, "an operator deletes the leader key")
		w.store.write([]dcs.Op{{Key: dcs.KeyLeader, Delete: true}})
	case "switchover":
		w.request(election.FailoverRequest{Leader: w.checks.holder, Candidate: pick(w.engine, "", n.name, other.name)})
	case "failover":
		w.request(election.FailoverRequest{Candidate: n.name})
	case "restart":
		n.command(election.CommandRestart)
	case "reinit":
		n.command(election.CommandReinit)
	case "stop agent":
		if n.agent != nil {
			n.agent.run(func() {
				w.note(n.index, "agent receives a stop request")
				if n.agent.set.Pause {
					n.agent.leavePaused()
					return
				}
				n.agent.RequestStop(n.now())
				n.agent.Wake()
			})
		}
	case "slow disk":
		n.slowUntil = w.now + w.faultDuration()
	case "disk full":
		w.note(n.index, "disk full")
		n.fullUntil = w.now + w.faultDuration()
		n.pg.overflow()
	case "block replication":
		w.note(n.index, "replication blocked")
		n.mutedUntil = w.now + w.faultDuration()
		n.pg.hangUp()
	case "slow network":
		d := w.tail(10*time.Millisecond, 2*time.Second)
		w.net.slow[n.index] += d
		w.note(n.index, "network latency increases by %s", d)
		w.repairAfter(w.faultDuration(), func() { w.net.slow[n.index] -= d })
	default:
		w.injectRare(kind, n, other)
	}
}

func (w *World) storeOutage(d time.Duration) {
	w.note(-1, "store loses its quorum")
	w.store.stop()
	w.repairAfter(d, func() {
		w.note(-1, "store recovers")
		w.store.recover()
	})
}

// injectRare injects configuration changes and the faults that target a single seeded bug.
func (w *World) injectRare(kind string, n, other *node) {
	switch kind {
	case "change ttl":
		ttl := pick[time.Duration](w.engine, 3, 5, 10, 20) * time.Second
		w.change("ttl "+ttl.String(), func(s *settings) { s.TTL = ttl })
	case "kill voter":
		for _, o := range w.nodes {
			if vote, ok := w.store.decoded().Vote(o.name); ok && vote.Active() {
				o.killAgent(50 * time.Millisecond)
			}
		}
	case "voter with a full disk":
		if n.name != w.checks.holder {
			n.fullUntil = w.now + 10*time.Second
			w.briefPartition()
			n.killWhen(n.fullUntil, 20*time.Millisecond, func(a *agent) bool { return a.store.voting })
		}
	case "switchover, kill agent":
		w.request(election.FailoverRequest{Leader: w.checks.holder, Candidate: other.name})
		if o := w.node(w.checks.holder); o != nil {
			o.killWhen(w.now+8*time.Second, 50*time.Millisecond, func(a *agent) bool { return a.Releasing != 0 })
		}
	case "switchover, ambiguous configuration":
		w.duringHandover(other, func(*node) { w.makeConfigAmbiguous() })
	case "switchover, lose responses":
		w.duringHandover(other, func(leader *node) { w.cut(kind, w.store.index(), leader.index, w.net.sever) })
	case "restore backup":
		if n.name != w.checks.holder {
			n.restoreBackup()
		}
	case "change mode":
		mode, strict, nodes := pick(w.engine, election.SyncOff, election.SyncOn, election.SyncQuorum), w.chance(0.4),
			1+w.rng.IntN(2)
		w.change(fmt.Sprintf("synchronous mode %d, strict %t, %d nodes", mode, strict, nodes), func(s *settings) {
			s.Mode, s.Strict, s.Nodes = mode, strict, nodes
		})
	case "waive strict mode":
		w.waiveStrict()
	case "block all replication, waive strict mode":
		d := w.between(5*time.Second, 30*time.Second)
		for _, o := range w.nodes {
			if o.name != w.checks.holder {
				o.mutedUntil = w.now + d
				o.pg.hangUp()
			}
		}
		w.after(w.between(0, d), w.waiveStrict)
	case "take backup", "raise setting", "ambiguous configuration", "patroni", "key without lease", "archive hangs":
		w.injectFeature(kind)
	case "crash loop", "refuse sessions", "misconfigure", "degrade", "stall disk":
		w.injectHealth(kind, n)
	case "close port":
		w.closePorts(n)
	case "lose WAL":
		w.loseWAL(n, other)
	case "pause":
		w.pause()
	case "rename":
		n.names++
		n.killAgent(w.between(100*time.Millisecond, 2*time.Second))
	case "restore store":
		w.restoreStore()
	case "lose renewal":
		w.store.losesRenewal = true
	case "lose store":
		w.loseStore()
	case "change failsafe":
		on := w.chance(0.6)
		w.change(fmt.Sprintf("failsafe mode %t", on), func(s *settings) { s.Failsafe = on })
	default:
		w.fail("sim", n, "unknown fault: %s", kind)
	}
}

// briefPartition disconnects the standbys from the leader for slightly longer than the failover timeout, so that they
// freeze at different times.
func (w *World) briefPartition() {
	leader := w.node(w.checks.holder)
	if leader == nil {
		return
	}
	w.note(leader.index, "is briefly unreachable")
	for _, n := range w.nodes {
		if n == leader {
			continue
		}
		w.after(w.between(800*time.Millisecond, 2500*time.Millisecond), w.net.severBoth(n.index, leader.index))
		if w.chance(0.5) {
			n.slowUntil = w.now + 3*time.Second
		}
	}
}

// duringHandover requests a switchover, and calls fault when the leader is about to give up its key.
func (w *World) duringHandover(candidate *node, fault func(leader *node)) {
	leader, until := w.node(w.checks.holder), w.now+8*time.Second
	w.request(election.FailoverRequest{Leader: w.checks.holder, Candidate: candidate.name})
	var poll func()
	poll = func() {
		switch {
		case w.now > until || w.healed || leader == nil || leader.agent == nil:
		case leader.agent.Releasing != 0:
			fault(leader)
		default:
			w.after(time.Millisecond, poll)
		}
	}
	poll()
}

// killWhen kills the agent as soon as doing returns true, and then clears a full disk.
func (n *node) killWhen(until, again time.Duration, doing func(*agent) bool) {
	switch {
	case n.w.now > until || n.agent == nil:
	case doing(n.agent):
		n.killAgent(again)
		n.fullUntil = 0
	default:
		n.w.after(time.Millisecond, func() { n.killWhen(until, again, doing) })
	}
}

// request submits a switchover or failover request as an operator would.
func (w *World) request(r election.FailoverRequest) {
	w.note(-1, "an operator requests a leader change: leader %q, candidate %q", r.Leader, r.Candidate)
	t := dcs.WriteFailover(r)
	w.store.write(t.Then)
}

// waiveStrict does what pghactl allow-unprotected does.
func (w *World) waiveStrict() {
	if c := w.store.decoded(); c.Leader.Present && c.Sync.Leader == c.Leader.Name {
		w.note(-1, "an operator waives strict mode")
		w.store.write(dcs.WaiveStrict(*c).Then)
	}
}

func (n *node) command(kind election.CommandKind) {
	a := n.agent
	if a == nil {
		return
	}
	a.run(func() {
		fromRemote := kind == election.CommandReinit && a.Leadership.Held() && a.set.Standby && !n.w.cfg.ByArchive
		if kind == election.CommandReinit && !fromRemote &&
			(a.Leadership.Held() || !a.Known.Cluster.Leader.Present || a.Known.Cluster.Leader.Name == n.name) {
			return
		}
		n.w.note(n.index, "an operator requests %s", kind)
		a.command++
		seen := (&election.View{Store: a.Known, Local: a.Local, LeaderLease: a.Leadership}).Premise()
		a.AddCommand(election.Command{Kind: kind, ID: a.command, RequestedAt: a.now(), Seen: seen, FromRemote: fromRemote})
		a.Wake()
	})
}

func (w *World) cut(kind string, from, to int, sever func(from, to int) (repair func())) {
	if from == to {
		return
	}
	w.note(-1, "%s: %s to %s", kind, w.place(from), w.place(to))
	repair := sever(from, to)
	w.repairAfter(w.faultDuration(), func() {
		w.note(-1, "reconnected: %s to %s", w.place(from), w.place(to))
		repair()
	})
}

// isolate disconnects a node from all network endpoints below the given index. The members come first, followed by the
// store.
func (w *World) isolate(kind string, n *node, places int) {
	w.note(n.index, "%s", kind)
	var repairs []func()
	for i := range places {
		if i != n.index {
			repairs = append(repairs, w.net.severBoth(n.index, i))
		}
	}
	w.repairAfter(w.faultDuration(), func() {
		w.note(n.index, "is reconnected")
		for _, m := range repairs {
			m()
		}
	})
}

func (w *World) place(i int) string {
	if i == w.store.index() {
		return "the store"
	}
	return w.nodes[i].name
}

// newStoreLeader simulates an etcd leader election: a short outage, after which the deposed leader may continue to
// serve the keep-alives of some nodes.
func (w *World) newStoreLeader() {
	if !w.store.up {
		return
	}
	w.note(-1, "store elects a new leader")
	w.store.stop()
	w.repairAfter(w.between(100*time.Millisecond, 1500*time.Millisecond), func() {
		w.store.recover()
		for i := range w.nodes {
			if w.chance(0.3) && !w.healed {
				w.store.staleUntil[i] = w.now + w.faultDuration()
			}
		}
	})
}
