package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Some worlds begin as a standby cluster (Standby): the members follow a remote cluster until an operator promotes them. Of that one there
// is a single server, which nothing happens to but that another one takes its place now and then. That may lack the last of the log.

func (w *World) addRemote(d disk, state serverState) {
	n := w.newNode(len(w.nodes)+1, "remote", clock{rate: trueRate})
	n.pg.begin()
	n.disk, n.pg.state, n.newestTL = d, state, d.tl
	w.remote = n
}

// remoteWrites goes on until the members go their own way.
func (w *World) remoteWrites() {
	if !w.handed || w.healed && w.cfg.Stays { // what was lost there is not made up for by more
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
			d.wal = slices.Clip(d.wal[:len(d.wal)-1]) // others share what comes after
		}
		w.checks.forget(d)
	}
	for _, st := range n.pg.senders {
		st.close()
	}
	n.branch(d.tl + 1)
	w.note(-1, "the remote cluster goes on on timeline %d at %s", d.tl, d.end())
}

// loseStore has a standby cluster lose all its keys while no agent runs: what the members have on their disks is all there is then.
func (w *World) loseStore() {
	if !w.handed || !w.wanted.Standby {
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

// promoteCluster has an operator make the members a cluster of their own, as soon as their leader has data that are not too old to lead.
func (w *World) promoteCluster() {
	if !w.handed && !w.wanted.Standby {
		return
	}
	k, _ := w.store.get(dcs.KeyLeader)
	h, _ := w.store.get(dcs.KeyHistory)
	past, _ := dcs.DecodeHistory(h.Value)
	leader := w.node(string(k.Value))
	unfit := leader == nil || leader.disk.kind != election.DataCluster || len(past) > 0 && leader.disk.tl <= past[len(past)-1].Timeline
	// Rule remote.keep_data advises to take the writes back where nobody leads. By an archive nobody can copy from elsewhere either.
	advised := w.cfg.ByArchive || w.healed && !w.handed && leader == nil && slices.ContainsFunc(w.nodes, (*node).keepsData)
	if unfit && !advised {
		w.giveUpKept()
		w.after(w.cfg.TTL, w.promoteCluster)
		return
	}
	w.handed = false
	w.change("the end of the standby cluster", func(s *settings) { s.Standby = false })
}

// giveUpKept has an operator follow the advice of rule remote.keep_data where nothing else helps: the other site has the writes, and the
// only data here are a former primary's that went another way.
func (w *World) giveUpKept() {
	holders := slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return n.disk.kind != election.DataCluster })
	if !w.healed || !w.handed || len(holders) != 1 {
		return
	}
	if n := holders[0]; n.keepsData() && n.agent.last.Local.Remote.Parted {
		w.note(n.index, "an operator empties the data directory")
		n.disk = disk{kind: election.DataEmpty}
	}
}

func (n *node) keepsData() bool {
	return n.agent != nil && n.agent.last != nil && election.DecideOn(n.agent.last).Rule == "remote.keep_data"
}

// livelyStandby says whether a standby cluster is as it should be; otherwise what is missing.
func (c *checks) livelyStandby() string {
	k, ok := c.store.get(dcs.KeyLeader)
	leader := c.node(string(k.Value))
	if !ok || leader == nil {
		return "nobody leads the standby cluster"
	}
	for _, n := range c.nodes {
		switch st := n.pg.stream; {
		case n.pg.state != srvStandby || st == nil || st.closed:
			return n.name + " does not stream"
		case (n == leader) != (st.from.n == c.remote):
			return fmt.Sprintf("%s leads, and %s streams from %s", leader.name, n.name, st.from.n.name)
		}
	}
	return ""
}
