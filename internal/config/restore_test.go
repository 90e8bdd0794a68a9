package config

import (
	"strings"
	"testing"
	"time"
)

func TestRecoveryTarget_TimeNeedsOffset(t *testing.T) {
	want := time.Date(2026, 1, 5, 13, 30, 0, 0, time.UTC)
	for _, text := range []string{
		"2026-01-05 14:30:00+01", "2026-01-05T13:30:00Z", "2026-01-05 14:30:00.000000+01:00", "2026-01-05 13:30 UTC",
		"2026-01-05 08:30:00 -0500",
	} {
		if got := (RecoveryTarget{ToTime: text}).Time(); !got.Equal(want) {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
	}
	for _, text := range []string{"2026-01-05 14:30:00", "2026-01-05 14:30:00 CET", "2026-01-05", "yesterday"} {
		if got := (RecoveryTarget{ToTime: text}).Time(); !got.IsZero() {
			t.Errorf("%q: got %s, want a rejection", text, got)
		}
	}
}

func TestParseDynamic_Restore(t *testing.T) {
	d, _, err := ParseDynamic([]byte(`{"pgha": {"restore": {"id": 7, "to_xid": 123456789, "exclusive": true, "timeline": 2,
		"in_place": true}}}`))
	want := Restore{ID: "7", Accept: true, InPlace: true, RecoveryTarget: RecoveryTarget{ToXID: "123456789", Exclusive: true, Timeline: 2}}
	if err != nil || d.Restore != want {
		t.Errorf("got %#v, error %v; want %#v", d.Restore, err, want)
	}
	for section, want := range map[string]string{
		`{"to_latest": true}`: "pgha.restore.id",
		`{"id": "a"}`:         "exactly one recovery target",
		`{"id": "a", "to_latest": true, "to_name": "x"}`:       "exactly one recovery target",
		`{"id": "a", "to_time": "2026-01-05 14:30:00"}`:        `pgha.restore.to_time: "2026-01-05 14:30:00": expected a time with a UTC offset`,
		`{"id": "a", "to_lsn": "3000148"}`:                     "pgha.restore.to_lsn",
		`{"id": "a", "to_xid": "010"}`:                         "pgha.restore.to_xid",
		`{"id": "a", "to_latest": true, "accept": "perhaps"}`:  "pgha.restore.accept",
		`{"id": "a", "to_latest": true, "acept": false}`:       "pgha.restore.acept",
		`{"id": "a", "to_name": "point", "exclusive": "true"}`: "pgha.restore.exclusive",
		`"now"`: "expected a mapping",
	} {
		if _, _, err := ParseDynamic([]byte(`{"pgha": {"restore": ` + section + `}}`)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got error %v, want it to contain %q", section, err, want)
		}
	}
}
