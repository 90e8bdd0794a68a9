package admin

import (
	"errors"
	"fmt"
	"testing"

	"github.com/pgha/pgha/internal/api"
)

func TestRemove_DeletesAllBatchesUnlessLeaderChanged(t *testing.T) {
	c := newTestCluster(t, "demo")
	for i := range 2 * deleteBatchSize {
		c.put(fmt.Sprintf("pgha/other/%d", i), "{}")
	}
	confirmed := c.state()
	c.lead("b", api.RolePrimary)
	_, err := c.Remove(t.Context(), confirmed)
	expectError(t, err, "nothing was deleted")
	confirmed = c.state() // it now includes the audit trail, with the refused attempt
	result, err := c.Remove(t.Context(), confirmed)
	if want := len(confirmed.Snapshot.KVs); err != nil || result.KeysDeleted != want {
		t.Errorf("deleted %d of %d keys: %v", result.KeysDeleted, want, err)
	}
	if _, err := c.Load(t.Context()); !errors.Is(err, ErrNoCluster) {
		t.Errorf("got %v, want ErrNoCluster", err)
	}
}
