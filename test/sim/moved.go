package sim

import (
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/dcs"
)

// Members that are renamed in their files, and a store that is put back to an older copy of itself.

// rename gives a member the name that its file has by now, when its agent starts. One whose vote may stand keeps the old one for that life.
func (n *node) rename() {
	name := n.name[:1]
	if n.names > 0 {
		name += strconv.Itoa(n.names)
	}
	if name == n.name || n.bound != nil {
		return
	}
	n.w.note(n.index, "is called %s from now on", name)
	c := n.w.checks
	if c.holder == n.name {
		c.holder = name
	}
	for rev, holder := range c.sync.holders {
		if holder == n.name {
			c.sync.holders[rev] = name
		}
	}
	c.sync.leaderEpochs[name] = c.sync.leaderEpochs[n.name]
	n.name = name
	if n.names%2 == 0 && !n.w.healed {
		n.api = apiURL(name) // every other new name comes with a new address
	}
	n.pg.hangUp() // its walreceiver connects anew, under that name
}

func apiURL(host string) string { return "http://" + host + ":8008/patroni" }

// atFormerAddresses is what people do for machines that have nothing left to prove who they were, after a loss of power above all,
// or before an older copy of the store (docs/safety.md, section 5): they start them once where they were.
func (w *World) atFormerAddresses() {
	c := w.store.decoded()
	older := w.store.era > 0
	if !older && c.Release.ModRevision > c.LeaderEpoch.ModRevision && c.Release.Checkpoint != 0 {
		return // the data prove it
	}
	for _, m := range c.Failsafe {
		if n := w.node(m.Name); n != nil && (older || n.fencer.mem.Token.Lease != int64(c.LeaderEpoch.Lease)) {
			n.api = m.APIURL
		}
	}
}

// restoreStore takes a copy of the store, and some time later puts it in the place of what there is then.
func (w *World) restoreStore() {
	s := w.store
	if !s.decoded().Leader.Present {
		return
	}
	old, failsafe := content{s.rev, slices.Clone(s.keys), slices.Clone(s.lease)}, s.decoded().Failsafe
	w.note(-1, "the store is copied at revision %d", s.rev)
	w.mending(w.spell()+w.tail(w.cfg.TTL, 4*w.cfg.TTL), func() {
		if s.era > 0 && (old.rev > s.rev || w.now < s.restored+2*time.Minute) {
			return // an older one took its place since, or one did a moment ago: operators are no faster
		}
		if !w.informed() || !slices.Equal(failsafe, s.decoded().Failsafe) {
			return // what an older failsafe set costs is said in docs/safety.md, section 5
		}
		w.note(-1, "the store is restored from the copy of revision %d, it was at %d", old.rev, s.rev)
		s.restore(old)
		w.after(w.between(time.Second, 20*time.Second), func() { // where no leader has written it back
			w.note(-1, "an operator writes the configuration as it should be")
			w.store.write(dcs.PutConfig(w.wanted.encode()).Then)
		})
	})
}

// informed says that every agent runs and has seen who leads. One that stood still since it led itself would find its old key, on its old
// lease, and one that was away since before knows nothing of the last leader: neither can know better (docs/safety.md, section 5).
func (w *World) informed() bool {
	return !slices.ContainsFunc(w.nodes, func(n *node) bool {
		return n.agent == nil || !n.agent.alive || n.agent.halted() || n.agent.Known.Cluster.LeaderEpoch.Epoch != w.store.decoded().LeaderEpoch.Epoch
	})
}

func (s *store) restore(old content) {
	s.era++
	s.restored = s.w.now
	s.content = old
	s.cluster, s.gone = nil, nil
	s.up = true
	s.newLeader()
	for i := range s.lease {
		s.lease[i].watched = false
		s.extend(i)
	}
	s.w.checks.wentBack()
	for _, wt := range s.watchers {
		wt.fail()
	}
}

// wentBack has the checks forget what the store has forgotten.
func (c *checks) wentBack() {
	d := c.store.decoded()
	c.epoch = d.LeaderEpoch.Epoch
	if n := c.node(d.Leader.Name); n != nil {
		c.holder = n.name
	}
	c.lastMod, c.status, c.optime = d.Leader.ModRevision, d.Status.ModRevision, d.Status.Optime
	c.fork.status = 0
	c.sync.on = d.Sync.Active()
}
