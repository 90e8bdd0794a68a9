package member

import (
	"slices"
	"testing"
	"testing/synctest"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// The missing slot must be known before the first decision, which would otherwise recreate it (seed 72057594037928095).
func TestMissingSlots_KnownBeforeFirstDecision(t *testing.T) {
	for name, status := range map[string]election.Status{
		"from its own status before a restart": {ModRevision: 1, UnmanagedSlots: []string{"cdc"}},
		"after a Patroni":                      {ModRevision: 1, Slots: []election.SlotPosition{{Name: "b", LSN: 5}, {Name: "cdc", LSN: 5}}},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _ := asPrimary(t)
			m.facts.Policy.Slots.Permanent = []pgstate.WantedSlot{{Name: "cdc", Database: "app", Plugin: "pgoutput"}}
			c := m.facts.Known.Cluster
			c.Status = status
			m.Snapshot(&c, nil, nil, func(Stored) bool { return false })
			if got := m.latest().Local.SlotsMissed; !slices.Equal(got, []string{"cdc"}) {
				t.Errorf("%s: missed %q", name, got)
			}
			lost := c
			lost.Status = election.Status{}
			m.Snapshot(&lost, nil, nil, func(Stored) bool { return false })
			if got := m.latest().Local.SlotsMissed; len(got) != 1 {
				t.Errorf("%s: without a status key: missed %q", name, got)
			}
			// An operator creates the slot and drops it later.
			m.facts.ObserveSlots(&Observation{Response: &postgres.Observation{Role: pgstate.RolePrimary, Slots: []pgstate.Slot{{Name: "cdc"}}}}, m.rt.Now())
			m.Snapshot(&c, nil, nil, func(Stored) bool { return false })
			if got := m.latest().Local.SlotsMissed; len(got) != 0 {
				t.Errorf("%s: after it existed: missed %q", name, got)
			}
		})
	}
}

func TestObserveSlots_CreatedOrDroppedSlotPublishedImmediately(t *testing.T) {
	var f Facts
	f.Leadership.Revision, f.Policy.UseSlots = 1, true
	f.Known.Cluster.Members = []election.Member{{Name: "b"}}
	at := func(lsn pgstate.LSN) []pgstate.Slot {
		return []pgstate.Slot{{Name: "b", Physical: true, RestartLSN: lsn}}
	}
	for _, step := range []struct {
		what  string
		slots []pgstate.Slot
		waits bool
	}{
		{"created", at(1), false},
		{"unchanged after a failed write", at(1), true},
		{"advanced", at(2), true},
		{"dropped", nil, false},
	} {
		f.Known.StatusAt = 1
		f.ObserveSlots(&Observation{Response: &postgres.Observation{Role: pgstate.RolePrimary, Slots: step.slots}}, 2)
		if waits := f.Known.StatusAt != 0; waits != step.waits {
			t.Errorf("%s: waits: %t", step.what, waits)
		}
		f.Local.Slots = step.slots
	}
}
