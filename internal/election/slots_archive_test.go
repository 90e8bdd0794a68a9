package election

import (
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestAdvanceTarget_RetainsUnarchivedWAL(t *testing.T) {
	v := &View{}
	v.Store.Cluster.Leader.Name, v.Store.Cluster.Status.Unarchived, v.Local.Redo = "a", 100, 200
	v.Local.WALSpace.Segment = 16
	for slot, want := range map[pgstate.WantedSlot]pgstate.LSN{
		{Name: "a", Reached: 300}:                       100,
		{Name: "c", Reached: 300}:                       100,
		{Name: "c", Reached: 116}:                       100,
		{Name: "c", Reached: 115}:                       115,
		{Name: "c", Reached: 50}:                        50,
		{Name: "barman", Reached: 300, Permanent: true}: 300,
	} {
		if got := v.advanceTarget(&slot); got != want {
			t.Errorf("%+v: advanced to %d, want %d", slot, got, want)
		}
	}
}
