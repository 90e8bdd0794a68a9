package wal

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/election"
)

func TestParseHistory_ValidatesWholeFile(t *testing.T) {
	got, err := ParseHistory(4, "1\t0/3000148\tno recovery target specified\n\n# note\n2\t0/5000000\tafter\r\n")
	want := election.History{
		{Timeline: 1, Switch: 0x3000148, Reason: "no recovery target specified"},
		{Timeline: 2, Switch: 0x5000000, Reason: "after"},
	}
	if d := cmp.Diff(want, got); err != nil || d != "" {
		t.Errorf("%v %s", err, d)
	}
	for _, bad := range []string{
		"1", "x\t0/1\t", "1\tx\t", "0\t0/1\t", "4\t0/1\t", "2\t0/2\t\n1\t0/3\t", "1\t0/3\t\n2\t0/2\t",
	} {
		if h, err := ParseHistory(4, bad); err == nil {
			t.Errorf("%q parsed as %v, want an error", bad, h)
		}
	}
}

func FuzzParseHistory_NeverPanics(f *testing.F) {
	f.Add("1\t0/3000148\tx\n")
	f.Fuzz(func(t *testing.T, s string) {
		h, err := ParseHistory(9, s)
		for i := range h {
			if err == nil && i > 0 && h[i].Timeline <= h[i-1].Timeline {
				t.Fatalf("%v", h)
			}
		}
	})
}
