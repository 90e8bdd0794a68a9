package sim

import (
	"context"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// feed is the permanent logical slot of worlds with Habits.
const feed = "feed"

// SetSlots changes the slots as they are by now. Nobody is seen to use one.
func (s shell) SetSlots(_ context.Context, c election.SlotChanges) error {
	var slots []election.Slot // looks refer to the one before
	end := s.n.disk.end()
	for _, slot := range s.n.slots {
		if i := slices.IndexFunc(c.Advance, func(w election.WantedSlot) bool { return w.Name == slot.Name }); i >= 0 {
			slot.RestartLSN = min(c.Advance[i].Reached, end)
			if slot.ConfirmedLSN = slot.RestartLSN; s.w.bug(BugSlotAhead) {
				slot.ConfirmedLSN = end
			}
		}
		if !slices.Contains(c.Drop, slot.Name) {
			slots = append(slots, slot)
		}
	}
	for _, w := range c.Make {
		slot := election.Slot{Name: w.Name, Physical: !w.Logical(), Database: w.Database, Plugin: w.Plugin, RestartLSN: max(s.n.disk.ctl.Checkpoint, 1), ConfirmedLSN: end}
		if w.Logical() {
			s.w.Rules["reconcile.logical_slots"]++
			s.note("makes the logical slot at %s", end)
		}
		slots = append(slots, slot)
	}
	s.n.slots = slots
	return nil
}

func (s shell) Status(v *election.View, optime election.LSN) election.Status {
	status := dcs.WithOptime(v.Store.Cluster.Status, optime)
	if s.w.cfg.Habits {
		s.PublishSlots(&status, v.Now)
	}
	return status
}

func (n *node) slot(name string) int {
	return slices.IndexFunc(n.slots, func(s election.Slot) bool { return s.Name == name })
}

// copySlots brings the leader's logical slots to a standby that is about to start.
func (s shell) copySlots(v *election.View) {
	leader := s.w.node(v.Store.Cluster.Leader.Name)
	for _, w := range s.TrySlots() {
		if s.n.slot(w.Name) < 0 && s.n.reads(leader) && leader.slot(w.Name) >= 0 {
			s.n.slots = append(slices.Clip(s.n.slots), leader.slots[leader.slot(w.Name)])
			s.note("copies the logical slot from %s", leader.name)
		}
	}
}

// readChanges is who reads by the logical slot, at whichever primary clients are sent to. It begins when the leader sees the slot published. It may get changes
// twice, and it may find no slot: people are told of that. But a slot that is ahead of it leaves changes out, and nobody would know.
func (w *World) readChanges() {
	w.after(w.between(200*time.Millisecond, 2*time.Second), w.readChanges)
	for _, n := range w.nodes {
		i := n.slot(feed)
		if i < 0 || !n.pg.canAck() || !w.checks.healthy(n) || w.read == 0 && !n.agent.Known.Cluster.Status.HasSlot(feed) {
			continue
		}
		if at := n.slots[i].ConfirmedLSN; w.read != 0 && at > w.read {
			w.fail(ReadsOn, n, "the slot is at %s, and its reader has come to %s", at, w.read)
		}
		n.slots = slices.Clone(n.slots)
		n.slots[i].ConfirmedLSN, w.read = n.disk.end(), max(w.read, n.disk.end())
	}
}
