package dcs

import "testing"

func TestOnlyOperationsChanged(t *testing.T) {
	update := func(revision int64) Update {
		return Update{Snapshot: Snapshot{Revision: revision, ClusterID: 1, KVs: []KV{
			{Key: KeyLeader, Value: []byte("a"), ModRevision: 2},
			{Key: PrefixOperation + "1", ModRevision: revision},
		}}}
	}
	for name, c := range map[string]struct {
		change func(before, after *Update)
		want   bool
	}{
		"progress":              {func(_, _ *Update) {}, true},
		"old record deleted":    {func(_, u *Update) { u.Vanished = []KV{{Key: PrefixOperation + "0"}} }, true},
		"leader key rewritten":  {func(_, u *Update) { u.Snapshot.KVs[0].ModRevision++ }, false},
		"leader key deleted":    {func(_, u *Update) { u.Snapshot.KVs = u.Snapshot.KVs[1:] }, false},
		"key came and went":     {func(_, u *Update) { u.Vanished = []KV{{Key: KeyFailover}} }, false},
		"first update":          {func(b, _ *Update) { *b = Update{} }, false},
		"watch broke":           {func(_, u *Update) { u.Err = ErrUnavailable }, false},
		"watch recovered":       {func(b, _ *Update) { b.Err = ErrUnavailable }, false},
		"store rolled back":     {func(_, u *Update) { *u = update(3) }, false},
		"store replaced":        {func(_, u *Update) { u.Snapshot.ClusterID++ }, false},
		"listed with no change": {func(b, u *Update) { u.Snapshot.KVs = b.Snapshot.KVs }, false},
	} {
		before, after := update(5), update(6)
		c.change(&before, &after)
		if got := after.OnlyOperationsChanged(before); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}
