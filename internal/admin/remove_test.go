package admin

import (
	"errors"
	"fmt"
	"testing"

	"github.com/pgha/pgha/internal/restapi"
)

func TestRemove_DeletesAllBatchesUnlessLeaderChanged(t *testing.T) {
	c := newTestCluster(t, "demo")
	for i := range 2 * deleteBatchSize {
		c.put(fmt.Sprintf("pgha/other/%d", i), "{}")
	}
	confirmed := c.state()
	c.lead("b", restapi.RolePrimary)
	_, err := c.Remove(t.Context(), confirmed)
	expectError(t, err, "nothing was deleted")
	result, err := c.Remove(t.Context(), c.state())
	if want := len(confirmed.Snapshot.KVs); err != nil || result.KeysDeleted != want {
		t.Errorf("deleted %d of %d keys: %v", result.KeysDeleted, want, err)
	}
	if _, err := c.Load(t.Context()); !errors.Is(err, ErrNoCluster) {
		t.Errorf("got %v, want ErrNoCluster", err)
	}
}
