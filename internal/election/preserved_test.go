package election

import (
	"strings"
	"testing"
	"time"
)

// pieces builds preserved items from one character each, newest first. A capital letter may contain lost transactions.
// A digit is torn WAL of that age in days.
func pieces(letters string) (all []Retired) {
	for _, c := range letters {
		piece := Retired{Path: string(c), Spare: c >= 'a', Age: 100 * 24 * time.Hour}
		if c <= '9' {
			piece.Torn, piece.Age = true, time.Duration(c-'0')*24*time.Hour
		}
		all = append(all, piece)
	}
	return all
}

type retiredRow struct {
	data  string
	tight bool
	goes  string
}

func retiredRows() []retiredRow {
	return []retiredRow{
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

func tornRows() []retiredRow {
	return []retiredRow{
		{data: "aBCD"},
		{data: "067"},
		{data: "8", goes: "8"},
		{data: "aB1789", goes: "89"},
	}
}

func TestTornSurplusOf_KeepsOneWeek(t *testing.T) {
	for _, tc := range tornRows() {
		gone := TornSurplusOf(pieces(tc.data))
		if got := strings.Join(gone.Paths, ""); got != tc.goes || gone.Rule != "preserved.torn" || gone.Reason == "" {
			t.Errorf("%q: %+v, want %q", tc.data, gone, tc.goes)
		}
		if why := SurplusViolation(pieces(tc.data), gone.Paths); why != "" {
			t.Errorf("%q: the guard refuses: %s", tc.data, why)
		}
	}
}

func TestSurplusOf(t *testing.T) {
	for _, tc := range retiredRows() {
		gone := SurplusOf(pieces(tc.data), tc.tight)
		if got := strings.Join(gone.Paths, ""); got != tc.goes || (gone.Rule == "preserved.disk_full") != tc.tight || gone.Reason == "" {
			t.Errorf("%q, tight %t: %+v, want %q", tc.data, tc.tight, gone, tc.goes)
		}
		if why := SurplusViolation(pieces(tc.data), gone.Paths); why != "" {
			t.Errorf("%q, tight %t: the guard refuses: %s", tc.data, tc.tight, why)
		}
	}
}

// Regardless of the rules, the newest item that may contain lost transactions is kept.
func TestSurplusViolation(t *testing.T) {
	for _, tc := range []struct {
		data, goes string
		refused    bool
	}{
		{"aBCd", "aCd", false},
		{"aBCd", "B", true},
		{"aBCd", "BCad", true},
		{"ab", "ba", false},
		{"78", "8", false},
		{"78", "7", true},
		{"1B", "B", true}, // torn WAL is no substitute for it
	} {
		if why := SurplusViolation(pieces(tc.data), strings.Split(tc.goes, "")); (why != "") != tc.refused {
			t.Errorf("removing %q of %q: %q", tc.goes, tc.data, why)
		}
	}
	for _, r := range []Space{{HalfRewound: true}, {Unique: Yes}} {
		if r.Unfinished = true; RemovalViolation(r) == "" {
			t.Errorf("cluster data is removed as an unfinished clone: %+v", r)
		}
	}
}
