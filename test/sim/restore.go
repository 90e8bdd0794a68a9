package sim

import (
	"context"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// This file simulates point-in-time recovery (the Restores flag). The archive is assumed to hold all WAL.

// Names of the invariants of point-in-time recovery.
const (
	RestoreIsolated = "I-23 restored data is out of service until it is accepted"
	RestoreHolds    = "I-24 commits that a restore discarded do not return"
)

// restores is the state of the operator's restores.
type restores struct {
	// targets holds the WAL up to the target of each restore; the index is the ID minus one.
	targets []disk
	// consented is the ID of the last restore that the operator accepted.
	consented int64
	// left is the history that the last accepted restore discarded, and discarded is its first lost record.
	left      disk
	discarded record
	// unreported holds the replicated commits that a restore discarded before their client had the acknowledgement.
	unreported []record
	// copied holds the ID of the restore whose backup each node has copied completely.
	copied map[*node]int64
}

// operateRestores performs the operator's next step, which depends only on the current state.
func (w *World) operateRestores() {
	if w.healed {
		return
	}
	w.after(w.between(500*time.Millisecond, 6*time.Second), w.operateRestores)
	c := w.store.decoded()
	switch r := c.Restore; {
	case !r.Active():
		if w.chance(0.5) {
			w.requestRestore(w.nodes[w.rng.IntN(len(w.nodes))], w.chance(0.2))
		}
	case w.chance(0.05):
		w.abandonRestore()
	case r.Phase == election.RestoreReady && !c.AcceptPending():
		w.note(-1, "an operator accepts restore %d", r.ID)
		r.Accept, r.AcceptEpoch, w.restores.consented = true, c.LeaderEpoch.Epoch, r.ID
		w.store.write(dcs.WriteRestore(r).Then)
	}
}

// requestRestore requests a restore of n to a random point of the current or the last discarded history.
func (w *World) requestRestore(n *node, accept bool) {
	c, leader := w.store.decoded(), w.node(w.checks.holder)
	if leader == nil || leader.pg.state != srvPrimary || leader.pg.local || leader.restore.ID != 0 ||
		n == leader && len(w.nodes) > 1 || c.Upgrade.Active() || w.cfg.Upgrades && n.disk.systemID() != c.Initialize.SystemID {
		return
	}
	source := &leader.disk
	if left := &w.restores.left; left.kind == election.DataCluster && left.systemID() == source.systemID() && w.chance(0.3) {
		source = &w.restores.left
	}
	// The backups of the previous version cannot be restored into an upgraded cluster.
	if target := truncated(source, max(1, len(source.wal)-w.rng.IntN(60))); !c.Upgraded() || target.tl > c.Upgrade.Timeline {
		w.restoreTo(n, target, accept, c)
	}
}

func (w *World) restoreTo(n *node, target disk, accept bool, c *election.Cluster) {
	w.restores.targets = append(w.restores.targets, target)
	r := election.Restore{
		ID: int64(len(w.restores.targets)), Member: n.name, Phase: election.RestoreRequested, InPlace: len(w.nodes) == 1,
		Accept: accept, AcceptEpoch: c.LeaderEpoch.Epoch, Floor: c.Restore.Floor,
	}
	for _, o := range w.nodes {
		r.ArchiveTimeline = max(r.ArchiveTimeline, o.newestTL)
	}
	if accept {
		w.restores.consented = r.ID
	}
	w.note(n.index, "an operator requests restore %d to %s on timeline %d", r.ID, target.end(), target.tl)
	w.store.write(dcs.WriteRestore(r).Then)
}

// truncated returns a base backup of src with the first keep records of its WAL.
func truncated(src *disk, keep int) disk {
	d := copyOf(src)
	d.wal = slices.Clip(d.wal[:keep])
	d.tl = d.wal[keep-1].tl
	if i := slices.IndexFunc(d.hist, func(h pgstate.HistoryEntry) bool { return h.Timeline == d.tl }); i >= 0 {
		d.hist = d.hist[:i]
	}
	d.ctl.Timeline, d.ctl.Checkpoint = d.tl, min(d.ctl.Checkpoint, d.end())
	d.ctl.MinRecoveryEndTimeline, d.ctl.MinRecoveryEnd = d.tl, d.end()
	return d
}

// abandonRestore abandons the current restore, if there is one. As with pghactl, abandoning a restore in place restores
// the whole previous history.
func (w *World) abandonRestore() {
	if !w.cfg.Restores {
		return
	}
	c := w.store.decoded()
	r := c.Restore
	switch {
	case !r.Active():
	case r.InPlace && (r.Phase != election.RestoreRequested || w.nodes[0].restore.ID != 0):
		n := w.node(r.Member)
		if n.restore.ID == 0 {
			w.restores.left = copyOf(&n.disk)
		}
		w.restoreTo(n, w.restores.left, true, c)
	default:
		w.note(-1, "an operator abandons restore %d", r.ID)
		r.Phase = election.RestoreAbandoned
		w.store.write(dcs.WriteRestore(r).Then)
	}
}

// repeatReturnToOldData repeats a manual failover to data that a restore discarded, if its candidate lost the leader key
// before it was promoted. Only an operator may make such a member the leader, so no agent can repair this state.
func (w *World) repeatReturnToOldData() {
	c := w.store.decoded()
	n := w.node(c.LeaderEpoch.Holder)
	interrupted := w.checks.manual && !c.Leader.Present && n != nil && n.disk.tl < c.Restore.Floor
	converted := c.Upgraded() && c.Upgrade.Timeline >= c.Restore.Floor                     // its timeline 1 is not a discarded one
	pending := interrupted && c.Failover.Candidate == n.name && !c.Failover.IsSwitchover() // a switchover does not override the floor
	if interrupted && !converted && !pending {
		w.request(election.FailoverRequest{Candidate: n.name})
	}
}

func (s adapter) RestoreState() election.LocalRestore { return s.n.restore }

func (s adapter) CanRestore(context.Context, *election.View) error {
	if s.w.chance(0.05) {
		return failure{election.ClassRefused, "the repository is unavailable"}
	}
	return nil
}

func (s adapter) BeginRestore(r election.Restore) error {
	if s.n.full() {
		return errFull
	}
	if r.InPlace && s.n.restore.ID == 0 {
		s.w.restores.left = copyOf(&s.n.disk)
	}
	s.n.restore = election.LocalRestore{ID: r.ID}
	return nil
}

func (s adapter) PrepareData(ctx context.Context, damaged bool) error {
	w, n := s.w, s.n
	if w.restores.copied[n] == n.restore.ID && !damaged {
		return nil
	}
	delete(w.restores.copied, n)
	n.disk, n.restore.Reached = disk{kind: election.DataPartial}, false
	if !s.Sleep(ctx, w.between(200*time.Millisecond, w.cfg.CopyTime)) {
		return ctx.Err()
	}
	n.disk, n.slots, n.sync = copyOf(&w.restores.targets[n.restore.ID-1]), nil, syncFiles{gen: n.sync.gen + 1}
	n.disk.data, n.newestTL = w.newData(), n.disk.tl
	if w.restores.copied == nil {
		w.restores.copied = map[*node]int64{}
	}
	w.restores.copied[n] = n.restore.ID
	s.note("restored to timeline %d at %s", n.disk.tl, n.disk.end())
	return nil
}

func (s adapter) AwaitTarget(ctx context.Context) (restart, clean bool, err error) {
	for pg := &s.n.pg; pg.state != srvStandby || pg.halted() || pg.replayed < s.n.disk.end(); {
		if !pg.running() {
			return false, false, s.StartFailure()
		}
		if !s.Sleep(ctx, pollInterval) {
			return false, false, ctx.Err()
		}
	}
	if !s.n.restore.Reached && s.w.chance(0.3) {
		return true, s.w.chance(0.5), nil
	}
	s.n.restore.Reached = true
	if !s.Sleep(ctx, pollInterval) {
		return false, false, ctx.Err()
	}
	return false, false, nil
}

func (s adapter) EndRestore() error {
	s.n.restore = election.LocalRestore{}
	return nil
}

// outOfService fails if a node with restored data acts in the cluster before the restore is accepted.
func (c *checks) outOfService(n *node, act string) {
	if n.restore.ID == 0 {
		return
	}
	if r := c.store.decoded().Restore; r.ID == n.restore.ID && r.Phase != election.RestoreAccepted {
		c.fail(RestoreIsolated, n, "%s %s although restore %d is %s", n.name, act, r.ID, r.Phase)
	}
}

// acceptedRestore is called for every new leader key. If the transaction at that revision accepted a restore, the
// commits that the new leader lacks are given up, which requires the operator's consent.
func (c *checks) acceptedRestore(n *node, revision int64) {
	r, state := c.store.decoded().Restore, &c.restores
	if r.ModRevision != revision {
		if n != nil {
			c.outOfService(n, "acquires the leader key")
		}
		if c.manual {
			state.discarded = record{} // the operator may choose a member with the discarded history
		}
		return
	}
	if r.ID != state.consented {
		c.fail(RestoreIsolated, n, "restore %d takes effect although no operator accepted it", r.ID)
	}
	target := &state.targets[r.ID-1]
	missing, first, _ := c.forget(target)
	c.forgetUnreported(target)
	c.note(n.index, "restore %d is accepted and discards %d acknowledged commits", r.ID, missing)
	if missing > 0 || target.holds(state.discarded) {
		state.discarded = first.rec
	}
	if source := c.nodes[first.node]; missing > 0 && source.disk.holds(first.rec) && source.disk.kind == election.DataCluster {
		state.left = copyOf(&source.disk)
	}
	if !c.healed && c.chance(0.3) { // the other members still have the discarded history
		c.after(c.between(0, 2*time.Second), func() {
			if !c.healed {
				c.inject("power off", n)
			}
		})
	}
	c.shown, c.named, c.manual = ack{}, true, false
}

// forgetUnreported gives up the commits after the target whose acknowledgement is merely delayed: they survived
// the quorum failover that deposed their server. Any other commit that is acknowledged later must survive.
func (c *checks) forgetUnreported(target *disk) {
	for _, n := range c.nodes {
		for _, r := range n.pg.waiters {
			if end := c.endOf(n); end != nil && end.wal.holds(r) && !target.holds(r) {
				c.note(n.index, "the restore discards the replicated commit at %s, whose client is still waiting", r.end)
				c.restores.unreported = append(c.restores.unreported, r)
			}
		}
	}
}

// leadsAfterRestore checks that a new primary does not bring discarded commits back.
func (c *checks) leadsAfterRestore(n *node) {
	if r := c.restores.discarded; r.id != 0 && n.disk.holds(r) && n.name == c.holder {
		c.fail(RestoreHolds, n, "%s leads with the commit at %s, which a restore discarded", n.name, r.end)
	}
}
