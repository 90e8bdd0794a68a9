package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// pieces builds preserved items from one character each, newest first. A capital letter may contain lost transactions.
// A digit is torn WAL of that age in days.
func pieces(letters string) (all []Preserved) {
	for _, c := range letters {
		piece := Preserved{Path: string(c), Redundant: c >= 'a', Age: 100 * 24 * time.Hour}
		if c <= '9' {
			piece.Torn, piece.Age = true, time.Duration(c-'0')*24*time.Hour
		}
		all = append(all, piece)
	}
	return all
}

type preservedRow struct {
	data    string
	tight   bool
	removed string
}

func preservedRows() []preservedRow {
	return []preservedRow{
		{"", true, ""},
		{"AB", false, ""},
		{"ABC", false, "C"},
		{"ABC", true, "BC"},
		{"abc", false, "c"},
		{"abc", true, "abc"},
		{"abCD", false, "ab"},
		{"abC", false, "b"},
		{"abCD", true, "Dab"},
		{"19AB", false, ""},
		{"19AB", true, "B"},
	}
}

func tornRows() []preservedRow {
	return []preservedRow{
		{data: "aBCD"},
		{data: "067"},
		{data: "8", removed: "8"},
		{data: "aB1789", removed: "89"},
	}
}

func TestTornSurplusOf_KeepsOneWeek(t *testing.T) {
	for _, tc := range tornRows() {
		removal := TornSurplusOf(pieces(tc.data))
		if got := strings.Join(removal.Paths, ""); got != tc.removed || removal.Rule != "preserved.torn" ||
			removal.Reason == "" {
			t.Errorf("%q: %+v, want %q", tc.data, removal, tc.removed)
		}
		if why := SurplusViolation(pieces(tc.data), removal.Paths); why != "" {
			t.Errorf("%q: the guard refuses: %s", tc.data, why)
		}
	}
}

func TestSurplusOf(t *testing.T) {
	for _, tc := range preservedRows() {
		removal := SurplusOf(pieces(tc.data), tc.tight)
		if got := strings.Join(removal.Paths, ""); got != tc.removed ||
			(removal.Rule == "preserved.disk_full") != tc.tight || removal.Reason == "" {
			t.Errorf("%q, tight %t: %+v, want %q", tc.data, tc.tight, removal, tc.removed)
		}
		if why := SurplusViolation(pieces(tc.data), removal.Paths); why != "" {
			t.Errorf("%q, tight %t: the guard refuses: %s", tc.data, tc.tight, why)
		}
	}
}

// Regardless of the rules, the newest item that may contain lost transactions is kept.
func TestSurplusViolation(t *testing.T) {
	for _, tc := range []struct {
		data, removed string
		refused       bool
	}{
		{"aBCd", "aCd", false},
		{"aBCd", "B", true},
		{"aBCd", "BCad", true},
		{"ab", "ba", false},
		{"78", "8", false},
		{"78", "7", true},
		{"1B", "B", true}, // torn WAL is no substitute for it
	} {
		if why := SurplusViolation(pieces(tc.data), strings.Split(tc.removed, "")); (why != "") != tc.refused {
			t.Errorf("removing %q of %q: %q", tc.removed, tc.data, why)
		}
	}
	for _, r := range []Space{{HalfRewound: true}, {Unique: pgstate.Yes}} {
		if r.Unfinished = true; RemovalViolation(r) == "" {
			t.Errorf("cluster data is removed as an unfinished clone: %+v", r)
		}
	}
}
