package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// addRemote adds the remote cluster that a standby cluster follows until an operator promotes it. The remote cluster is
// modeled as a single server. Its only fault is an occasional failover, which may lose the most recent WAL.

func (w *World) addRemote(d disk, state serverState) {
	n := w.newNode(len(w.nodes)+1, "remote", clock{rate: trueRate})
	n.pg.begin()
	n.disk, n.pg.state, n.newestTL = d, state, d.tl
	w.remote = n
}

// remoteWrites generates WAL in the remote cluster until the standby cluster is promoted.
func (w *World) remoteWrites() {
	if !w.remoteHasWrites || w.healed && w.cfg.Stays { // further WAL must not mask WAL that was lost there
		return
	}
	n := w.remote
	d := &n.disk
	if w.chance(0.005) && !w.healed {
		w.remoteFailsOver()
	}
	d.append(w.newRecord(d.tl, d.end(), 2000))
	d.ctl.Checkpoint, d.ctl.Timeline = d.end(), d.tl
	n.pg.push()
	w.after(w.between(w.cfg.CommitEvery/2, w.cfg.CommitEvery*3/2), w.remoteWrites)
}

func (w *World) remoteFailsOver() {
	n := w.remote
	d := &n.disk
	if w.cfg.Lossy {
		for i := w.rng.IntN(6); i > 0 && len(d.wal) > 1 && d.wal[len(d.wal)-2].tl == d.tl; i-- {
			d.wal = slices.Clip(d.wal[:len(d.wal)-1]) // other nodes share the rest of the array
		}
		w.checks.forget(d)
	}
	for _, st := range n.pg.senders {
		st.close()
	}
	n.branch(d.tl + 1)
	w.note(-1, "the remote cluster fails over to timeline %d at %s", d.tl, d.end())
}

// loseStore deletes all keys of a standby cluster while no agent is running, so that only the members' disks remain.
func (w *World) loseStore() {
	if !w.remoteHasWrites || !w.wanted.Standby {
		return
	}
	for _, n := range w.nodes {
		n.killAgent(w.between(2*time.Second, 20*time.Second))
	}
	w.after(time.Second, func() {
		w.note(-1, "the store loses all keys")
		w.store.restore(content{rev: w.store.rev + 1})
	})
}

// promoteCluster promotes the standby cluster as an operator would, once its leader's data is recent enough.
func (w *World) promoteCluster() {
	if !w.remoteHasWrites && !w.wanted.Standby {
		return
	}
	k, _ := w.store.get(dcs.KeyLeader)
	h, _ := w.store.get(dcs.KeyHistory)
	past, _ := dcs.DecodeHistory(h.Value)
	leader := w.node(string(k.Value))
	unfit := leader == nil || leader.disk.kind != election.DataCluster ||
		len(past) > 0 && leader.disk.tl <= past[len(past)-1].Timeline
	// If a leader that lags this far lost its key, maximum_lag_on_failover could exclude every member.
	unfit = unfit || w.remoteHasWrites &&
		pgstate.Behind(w.store.decoded().Status.Optime, leader.disk.end()) > w.cfg.MaximumLag
	// Rule remote.keep_data recommends promoting the cluster again if it has no leader. A cluster that follows an
	// archive cannot clone from the remote cluster either.
	advised := w.cfg.ByArchive ||
		w.healed && !w.remoteHasWrites && leader == nil && slices.ContainsFunc(w.nodes, (*node).keepsData)
	if unfit && !advised {
		w.discardDiverged()
		w.after(w.cfg.TTL, w.promoteCluster)
		return
	}
	w.remoteHasWrites = false
	w.change("remove standby_cluster", func(s *settings) { s.Standby = false })
}

// discardDiverged applies the last resort that rule remote.keep_data recommends: if the other site takes the writes and
// the only local data belongs to a diverged former primary, an operator deletes it.
func (w *World) discardDiverged() {
	holders := slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return n.disk.kind != election.DataCluster })
	if !w.healed || !w.remoteHasWrites || len(holders) != 1 {
		return
	}
	if n := holders[0]; n.keepsData() && n.agent.last.Local.Remote.Diverged {
		w.note(n.index, "an operator empties the data directory")
		n.disk = disk{kind: election.DataEmpty}
	}
}

func (n *node) keepsData() bool {
	return n.agent != nil && n.agent.last != nil && election.DecideOn(n.agent.last).Rule == "remote.keep_data"
}

// unconvergedStandby is the equivalent of unconverged for a standby cluster.
func (c *checks) unconvergedStandby() string {
	k, ok := c.store.get(dcs.KeyLeader)
	leader := c.node(string(k.Value))
	if !ok || leader == nil {
		return "the standby cluster has no leader"
	}
	for _, n := range c.nodes {
		switch st := n.pg.stream; {
		case n.pg.state != srvStandby || st == nil || st.closed:
			return n.name + " is not streaming"
		case (n == leader) != (st.from.n == c.remote):
			return fmt.Sprintf("%s leads, and %s streams from %s", leader.name, n.name, st.from.n.name)
		}
	}
	return ""
}
