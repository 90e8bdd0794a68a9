package server

import (
	"testing"

	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	f := Facts{Facts: new(member.Facts)}
	openState(t, upstreamFile, f.Upstream)
	openState(t, membersFile, f.saved.members)
	openState(t, storeFile, f.saved.store)
	openState(t, epochFile, savedLeaderEpoch{})
	openState(t, keyAtStopFile, f.Known.KeyAtStop)
	openState(t, slotUsersFile, f.slots.uses)
	openState(t, createdSlotsFile, f.slots.created)
	openState(t, copiedSlotsFile, f.slots.copied)
	samples.Key(t, supplierKey)
}

// openState loads the samples of a state file into the type of the last argument.
func openState[T any](t *testing.T, name string, _ T) {
	t.Helper()
	samples.State.Each(t, name, func(t *testing.T, s samples.Sample) {
		var opened T
		if err := LoadState(s.Dir(t), name, &opened); err != nil {
			t.Fatal(err)
		}
		samples.CheckWhole(t, s.Data, opened)
	})
}
