package sim

import (
	"context"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// feed is the name of the logical slot that the Features flag adds.
const feed = "feed"

// SetSlots applies changes to the current slots. Slots never appear as active.
func (s adapter) SetSlots(_ context.Context, c pgstate.SlotChanges) error {
	var slots []pgstate.Slot // earlier observations share the old slice
	end := s.n.disk.end()
	for _, slot := range s.n.slots {
		if i := slices.IndexFunc(c.Advance, func(w pgstate.WantedSlot) bool { return w.Name == slot.Name }); i >= 0 {
			slot.RestartLSN = min(c.Advance[i].Reached, end)
			if slot.ConfirmedLSN = slot.RestartLSN; s.w.bug(BugSlotAhead) {
				slot.ConfirmedLSN = end
			}
		}
		if !slices.Contains(c.Drop, slot.Name) {
			slots = append(slots, slot)
		}
	}
	for _, w := range c.Create {
		slot := pgstate.Slot{
			Name: w.Name, Physical: !w.Logical(), Database: w.Database, Plugin: w.Plugin,
			RestartLSN: max(s.n.disk.ctl.Checkpoint, 1), ConfirmedLSN: end,
		}
		if w.Logical() {
			s.w.Rules["reconcile.logical_slots"]++
			s.note("creates the logical slot at %s", end)
		}
		slots = append(slots, slot)
	}
	s.n.slots = s.release(slots, c.Release)
	return nil
}

// release returns slots after some of them have been released.
func (s adapter) release(slots, released []pgstate.Slot) []pgstate.Slot {
	for _, r := range released {
		s.w.Rules["reconcile.release_slots"]++
		s.note("releases the slot %s", r.Name)
		slots = slices.DeleteFunc(slots, func(slot pgstate.Slot) bool { return slot.Name == r.Name })
		switch {
		case r.Physical:
			slots = append(slots, pgstate.Slot{Name: r.Name, Physical: true, RestartLSN: s.n.disk.end()})
		case s.n.pg.state == srvPrimary:
			s.w.fail(SlotSkipsNothing, s.n, "the primary released the logical slot")
		}
	}
	return slots
}

func (s adapter) Status(v *election.View, optime pgstate.LSN) election.Status {
	status := dcs.WithOptime(v.Store.Cluster.Status, optime)
	if s.w.cfg.Features {
		s.PublishSlots(&status, v.Now)
	}
	return status
}

func (n *node) slot(name string) int {
	return slices.IndexFunc(n.slots, func(s pgstate.Slot) bool { return s.Name == name })
}

// copySlots copies the leader's logical slots to a standby that is about to start.
func (s adapter) copySlots(v *election.View) {
	leader := s.w.node(v.Store.Cluster.Leader.Name)
	for _, w := range s.TrySlots() {
		if (s.n.slot(w.Name) < 0 || w.Replace) && s.n.reads(leader) && leader.slot(w.Name) >= 0 {
			others := slices.DeleteFunc(slices.Clone(s.n.slots), func(slot pgstate.Slot) bool { return slot.Name == w.Name })
			s.n.slots = append(others, leader.slots[leader.slot(w.Name)])
			s.note("copies the logical slot from %s", leader.name)
		}
	}
}

// readChanges simulates the consumer of the logical slot, which connects to the healthy primary. It starts once the
// leader sees the slot published. Duplicate changes are acceptable, and so is a missing slot, which is reported to the
// operator. A slot that is ahead of the consumer is a violation, because it skips changes silently.
func (w *World) readChanges() {
	w.after(w.between(200*time.Millisecond, 2*time.Second), w.readChanges)
	for _, n := range w.nodes {
		i := n.slot(feed)
		if w.cfg.Undeclared && i < 0 && w.read == 0 && n.pg.canAck() && w.checks.healthy(n) {
			end := n.disk.end()
			n.slots = append(slices.Clip(n.slots),
				pgstate.Slot{Name: feed, Database: "app", Plugin: "pgoutput", RestartLSN: end, ConfirmedLSN: end})
		}
		if i < 0 || !n.pg.canAck() || !w.checks.healthy(n) || w.read == 0 && !n.agent.Known.Cluster.Status.HasSlot(feed) {
			continue
		}
		if at := n.slots[i].ConfirmedLSN; w.read != 0 && at > w.read {
			w.fail(SlotSkipsNothing, n, "the slot is at %s, but its consumer is at %s", at, w.read)
		}
		n.slots = slices.Clone(n.slots)
		n.slots[i].ConfirmedLSN, w.read = n.disk.end(), max(w.read, n.disk.end())
	}
}
