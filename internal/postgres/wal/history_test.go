package wal

import (
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestParseHistory_ValidatesWholeFile(t *testing.T) {
	got, err := ParseHistory(4, "1\t0/3000148\tno recovery target specified\n\n# note\n2\t0/5000000\tafter\r\n")
	want := pgstate.History{
		{Timeline: 1, Switch: 0x3000148, Reason: "no recovery target specified"},
		{Timeline: 2, Switch: 0x5000000, Reason: "after"},
	}
	if d := cmp.Diff(want, got); err != nil || d != "" {
		t.Errorf("%v %s", err, d)
	}
	for _, bad := range []string{
		"1", "x\t0/1\t", "1\tx\t", "4\t0/1\t", "2\t0/2\t\n1\t0/3\t", "1\t0/1\n1\t0/2", "1\t0",
	} {
		if h, err := ParseHistory(4, bad); err == nil {
			t.Errorf("%q parsed as %v, want an error", bad, h)
		}
	}
}

func TestParseHistory_AcceptsWhatPostgreSQLAccepts(t *testing.T) {
	for text, want := range map[string]pgstate.History{
		"":                         nil,
		"  # only a comment\n\n":   nil,
		"1\t0/C\n\n2\t0/A":         {{Timeline: 1, Switch: 0xC}, {Timeline: 2, Switch: 0xA}},
		" 3  0/a by hand\n7 1/0\n": {{Timeline: 3, Switch: 0xA, Reason: "by hand"}, {Timeline: 7, Switch: 1 << 32}},
		"010\t0/0000000A;x":        {{Timeline: 10, Switch: 0xA, Reason: ";x"}},
		"0\t0/1\n1\t0x0/0xA":       {{Timeline: 1, Switch: 0xA}},
		"1\t0/A\tat \"caf\xe9\"":   {{Timeline: 1, Switch: 0xA, Reason: `at "caf?"`}},
	} {
		got, err := ParseHistory(20, text)
		if d := cmp.Diff(want, got); err != nil || d != "" {
			t.Errorf("%q: %v %s", text, err, d)
		}
	}
	var long strings.Builder
	for tl := 1; tl < 5000; tl++ {
		fmt.Fprintf(&long, "%d\t%X/0\tno recovery target specified\n\n", tl, tl)
	}
	if h, err := ParseHistory(5000, long.String()); err != nil || len(h) != 4999 {
		t.Errorf("%d entries, %v", len(h), err)
	}
}

func TestSpans_OmitTimelinesCanceledByRecovery(t *testing.T) {
	for text, want := range map[string][]Span{
		"1 0/5\n2 0/5":        {{1, 0}, {2, 5}, {4, 5}},
		"1 0/5\n2 0/9\n3 0/3": {{1, 0}, {4, 3}},
		"1 0/5\n2 0/9\n3 0/7": {{1, 0}, {2, 5}, {4, 7}},
		"1 0/9\n2 0/3\n3 0/7": {{1, 0}, {3, 3}, {4, 7}},
	} {
		h, err := ParseHistory(4, text)
		if d := cmp.Diff(want, Spans(4, h)); err != nil || d != "" {
			t.Errorf("%q: %v %s", text, err, d)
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
