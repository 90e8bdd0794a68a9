package datadir

import (
	"testing"
	"time"

	"go.uber.org/zap"
)

func TestDamage_EndsOnlyWithCloneOrAcknowledgment(t *testing.T) {
	found := time.Now().Add(-time.Minute)
	for name, tc := range map[string]struct {
		step func(*Dir) error
		want string
	}{
		"a new data ID":    {(*Dir).ResetID, "first"},
		"a rewind":         {func(d *Dir) error { return d.Begin(Marker{Operation: "rewind"}) }, "first"},
		"a second finding": {func(d *Dir) error { return d.RecordDamage("second", time.Now()) }, "first"},
		"a clone":          {func(d *Dir) error { return d.Begin(Marker{Operation: "clone"}) }, ""},
		"an acknowledged finding is reported again": {func(d *Dir) error {
			_ = d.AcknowledgeDamage()
			return d.RecordDamage("first", found)
		}, ""},
		"a finding after the acknowledgment": {func(d *Dir) error {
			_ = d.AcknowledgeDamage()
			return d.RecordDamage("second", time.Now().Add(time.Second))
		}, "second"},
	} {
		data, state := t.TempDir(), t.TempDir()
		open := func() *Dir { return New(data, state, nil, zap.NewNop()) }
		if err := open().RecordDamage("first", found); err != nil {
			t.Fatal(err)
		}
		if err := tc.step(open()); err != nil || open().Damage().Evidence != tc.want {
			t.Errorf("%s: got %+v, %v; want %q", name, open().Damage(), err, tc.want)
		}
	}
}
