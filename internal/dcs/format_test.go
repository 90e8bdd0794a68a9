package dcs_test

import (
	"errors"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

func TestRefuseOtherFormats_CutsOffAllButTheLeader(t *testing.T) {
	ctx := t.Context()
	raw := memory.NewServer(func() time.Duration { return 0 }).Store("/service/main")
	grant, err := raw.Grant(ctx, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		member  string
		format  storedformat.Number
		refused bool
	}{
		{"standby", storedformat.Current, false},
		{"standby", storedformat.Current + 1, true},
		{"leader", storedformat.Current + 1, false},
	} {
		store := dcs.RefuseOtherFormats(raw, c.member)
		updates := store.Watch(ctx)
		// Each case ends with the current format, which must end a refusal.
		for _, format := range []storedformat.Number{c.format, storedformat.Current} {
			want := c.refused && format == c.format
			written, err := raw.Apply(ctx, dcs.Txn{Then: []dcs.Op{
				{Key: dcs.KeyLeader, Value: []byte("leader")}, {Key: dcs.KeyFormat, Value: []byte(format.String())},
			}})
			if err != nil {
				t.Fatal(err)
			}
			u := <-updates
			for u.Snapshot.Revision < written.Revision && (!want || u.Err == nil) {
				u = <-updates
			}
			if want && u.Snapshot.Format() > storedformat.Current {
				t.Errorf("%s received the refused keys", c.member)
			}
			errs := map[string]error{"Watch": u.Err}
			_, errs["Load"] = store.Load(ctx)
			_, errs["Grant"] = store.Grant(ctx, time.Minute)
			_, errs["KeepAlive"] = store.KeepAlive(ctx, grant.ID)
			_, errs["Prove"] = store.Prove(ctx)
			_, errs["Apply"] = store.Apply(ctx, dcs.Txn{Then: []dcs.Op{{Key: dcs.KeyStatus, Value: []byte("{}")}}})
			for method, err := range errs {
				refused := errors.Is(err, dcs.ErrUnavailable) && errors.As(err, new(*storedformat.Error))
				if refused != want || err != nil && !want {
					t.Errorf("%s, format %d: %s returned %v, want refused = %t", c.member, format, method, err, want)
				}
			}
		}
	}
}
