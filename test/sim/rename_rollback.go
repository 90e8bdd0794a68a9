package sim

import (
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/dcs"
)

// This file simulates renamed members and a store that is restored from a backup.

// rename applies the configured name when the agent starts. A member whose vote may be active keeps its old name for
// this incarnation.
func (n *node) rename() {
	name := n.name[:1]
	if n.names > 0 {
		name += strconv.Itoa(n.names)
	}
	if name == n.name || n.freezeRecord != nil {
		return
	}
	n.w.note(n.index, "is renamed to %s", name)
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
		n.api = apiURL(name) // every second rename also changes the address
	}
	n.pg.hangUp() // the WAL receiver reconnects with the new name
}

func apiURL(host string) string { return "http://" + host + ":8008/patroni" }

// atFormerAddresses restarts members at their previous addresses. Operators must do this for nodes that cannot prove
// their identity, typically after a power loss or a rollback of the store (see the limits in docs/concepts/safety.md).
func (w *World) atFormerAddresses() {
	c := w.store.decoded()
	older := w.store.era > 0
	if !older && c.Release.ModRevision > c.LeaderEpoch.ModRevision && c.Release.Checkpoint != 0 {
		return // the data proves the identity
	}
	for _, m := range c.Failsafe {
		if n := w.node(m.Name); n != nil && (older || n.fencer.mem.Token.Lease != int64(c.LeaderEpoch.Lease)) {
			n.api = m.APIURL
		}
	}
}

// restoreStore takes a backup of the store and restores it some time later.
func (w *World) restoreStore() {
	s := w.store
	if !s.decoded().Leader.Present {
		return
	}
	old, failsafe := s.backup(), s.decoded().Failsafe
	w.note(-1, "the store is backed up at revision %d", s.rev)
	w.repairAfter(w.faultDuration()+w.tail(w.cfg.TTL, 4*w.cfg.TTL), func() {
		if s.era > 0 && (old.rev > s.rev || w.now < s.restored+2*time.Minute) {
			return // an older backup was restored since, or the last restore was too recent
		}
		if !w.informed() || !slices.Equal(failsafe, s.decoded().Failsafe) {
			return // an outdated failsafe set is a documented limit (docs/concepts/safety.md)
		}
		w.note(-1, "the store is rolled back to revision %d from %d", old.rev, s.rev)
		s.restore(old)
		w.after(w.between(time.Second, 20*time.Second), func() { // in case no leader has rewritten it
			w.note(-1, "an operator rewrites the current configuration")
			w.store.write(dcs.PutConfig(w.wanted.encode()).Then)
		})
	})
}

// informed reports whether every agent is running and has seen the current leader epoch. Other agents cannot detect a
// rollback: one that has been frozen since it was the leader would find its old key and lease, and one that was down
// never saw the last leader (see the limits in docs/concepts/safety.md).
func (w *World) informed() bool {
	return !slices.ContainsFunc(w.nodes, func(n *node) bool {
		return n.agent == nil || !n.agent.alive || n.agent.halted() ||
			n.agent.Known.Cluster.LeaderEpoch.Epoch != w.store.decoded().LeaderEpoch.Epoch
	})
}

func (s *store) backup() content {
	return content{s.rev, slices.Clone(s.keys), slices.Clone(s.lease), s.object}
}

func (s *store) restore(old content) {
	s.era++
	s.restored = s.w.now
	s.content = old
	s.version++
	s.restoredVersion = s.version
	s.cluster, s.deletions = nil, nil
	s.up = true
	s.newLeader()
	for i := range s.lease {
		s.lease[i].watched = false
		s.extend(i)
	}
	s.keepPromises()
	s.w.checks.rolledBack()
	for _, wt := range s.watchers {
		wt.fail()
	}
}

// rolledBack resets the state of the checks to match the restored store.
func (c *checks) rolledBack() {
	d := c.store.decoded()
	c.epoch = d.LeaderEpoch.Epoch
	if n := c.node(d.Leader.Name); n != nil {
		c.holder = n.name
	}
	c.lastMod, c.status, c.optime = d.Leader.ModRevision, d.Status.ModRevision, d.Status.Optime
	c.fork.status = 0
	c.sync.on = d.Sync.Active()
}
