package agent

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

func TestWatchStore_SkipsOperationRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.NewServer(func() time.Duration { return 0 }).Store("/service/demo")
		a := newIdleAgent(t, Options{Store: store})
		close(a.settled)
		go func() { _ = a.watchStore(t.Context()) }()
		synctest.Wait()
		for _, c := range []struct {
			key  string
			seen bool
		}{{dcs.KeyStatus, true}, {dcs.PrefixOperation + "1", false}, {dcs.KeyLeader, true}} {
			res, err := store.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: c.key, Value: []byte("b")}}})
			if err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if seen := a.view().Store.Revision == res.Revision; seen != c.seen {
				t.Errorf("write of %s: unexpected forwarded to the member = %t", c.key, seen)
			}
		}
	})
}
