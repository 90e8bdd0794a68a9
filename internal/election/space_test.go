package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

type spaceRow struct {
	name     string
	space    Space
	rule     RuleID
	fate     DataDisposition
	drop     bool
	contains string
}

// volume returns a single volume with the given sizes in GB.
func volume(free, need, own, old, superseded int64) []pgstate.Volume {
	const gb = 1 << 30
	return []pgstate.Volume{{Path: "/pg", Free: free * gb, Need: need * gb, Current: own * gb, Old: old * gb, Superseded: superseded * gb}}
}

func spaceRows() []spaceRow {
	const setting = "postgresql.remove_data_directory_on_diverged_timelines"
	half := volume(40, 63, 60, 0, 0)
	mount := "it is a mount point"
	return []spaceRow{
		{name: "an unfinished clone", space: Space{Volumes: volume(1, 63, 60, 0, 0), Unfinished: true}, rule: "space.unfinished", fate: DataRemoved},
		{name: "a volume less than half full", space: Space{Volumes: volume(70, 32, 30, 0, 0)}, rule: "space.preserve", fate: DataPreserved},
		{name: "unknown sizes", space: Space{Volumes: volume(1, 0, 0, 0, 0)}, rule: "space.preserve", fate: DataPreserved},
		{name: "surplus preserved data uses the space", space: Space{Volumes: volume(30, 37, 35, 35, 0)}, rule: "space.prune", fate: DataPreserved, drop: true},
		{
			name:  "preserved data that this data supersedes",
			space: Space{Volumes: volume(30, 37, 35, 0, 35), Unique: pgstate.Yes},
			rule:  "space.prune", fate: DataPreserved, drop: true,
		},
		{
			name:  "a source that is larger than the volume",
			space: Space{Volumes: volume(40, 110, 60, 0, 0), Unique: pgstate.No, Operator: true},
			rule:  "space.too_small", contains: "needs 110.0 GB on /pg, which has 100.0 GB available",
		},
		{
			name:  "an empty directory on a volume that is too small",
			space: Space{Volumes: volume(40, 63, 0, 0, 0), Unique: pgstate.No},
			rule:  "space.too_small",
		},
		{name: "more than half full, nothing lost", space: Space{Volumes: half, Unique: pgstate.No}, rule: "space.nothing_lost", fate: DataRemoved},
		{
			name:  "nothing lost, and preserved data must be pruned",
			space: Space{Volumes: volume(5, 50, 35, 35, 0), Unique: pgstate.No, MoveError: mount},
			rule:  "space.nothing_lost", fate: DataRemoved, drop: true,
		},
		{
			name:  "a mount point with enough space",
			space: Space{Volumes: volume(70, 32, 30, 0, 0), Unique: pgstate.No, MoveError: mount},
			rule:  "space.nothing_lost", fate: DataRemoved, contains: mount,
		},
		{name: "more than half full, requested by an operator", space: Space{Volumes: half, Unique: pgstate.Yes, Operator: true}, rule: "space.operator", fate: DataRemoved},
		{name: "more than half full, a setting", space: Space{Volumes: half, Setting: setting}, rule: "space.setting", fate: DataRemoved, contains: setting},
		{
			name:  "more than half full, with unique transactions",
			space: Space{Member: "c", DataDir: "/pg/data", Volumes: half, Unique: pgstate.Yes},
			rule:  "space.would_lose", contains: "/pg/data contains transactions that the leader does not have, and it " +
				"cannot be preserved during a clone: the clone needs 63.0 GB on /pg, which has 40.0 GB available; " +
				"free disk space, or discard this data with `pghactl reinit c`",
		},
		{
			name:  "a mount point, and nothing is proven",
			space: Space{Volumes: volume(70, 32, 30, 0, 0), MoveError: mount},
			rule:  "space.would_lose", contains: mount,
		},
		{name: "a damaged leader, and both fit", space: Space{Volumes: volume(70, 32, 30, 0, 0), DamagedLeader: "a"}, rule: "space.preserve", fate: DataPreserved},
		{name: "a damaged leader overrides consent", space: Space{Volumes: half, Unique: pgstate.No, Operator: true, DamagedLeader: "a"}, rule: "space.leader_damaged", contains: "leader a has damaged"},
		{name: "a damaged leader protects preserved data", space: Space{Volumes: volume(30, 37, 0, 35, 0), DamagedLeader: "a"}, rule: "space.leader_damaged"},
		{
			name: "one of two volumes is too full", space: Space{Volumes: append(volume(70, 32, 30, 0, 0), half...)},
			rule: "space.would_lose",
		},
	}
}

func TestPlanSpace(t *testing.T) {
	for _, r := range spaceRows() {
		t.Run(r.name, func(t *testing.T) {
			got := PlanSpace(r.space)
			if got.Rule != r.rule || got.Disposition != r.fate || got.Prune != r.drop ||
				!strings.Contains(got.Reason, r.contains) || got.Reason == "" {
				t.Errorf("got %+v\nwant %s, disposition %d, prune %t, %q", got, r.rule, r.fate, r.drop, r.contains)
			}
			r.space.LeaderChecked = true
			if why := RemovalViolation(r.space); got.Disposition == DataRemoved && why != "" {
				t.Errorf("the guard refuses: %s", why)
			}
		})
	}
}

// For all small inputs, data that may be unique is removed only with consent, and never for a clone that would not fit.
func TestPlanSpace_NeverRemovesWithoutConsent(t *testing.T) {
	removed := 0
	for n := range 3 * 2 * 2 * 2 * 5 * 5 * 5 * 3 {
		pick := func(of int) int { i := n % of; n /= of; return i }
		r := Space{Unique: pgstate.Tristate(pick(3)), Operator: pick(2) == 1, LeaderChecked: true}
		if pick(2) == 1 {
			r.Setting = "s"
		}
		if pick(2) == 1 {
			r.MoveError = "stuck"
		}
		free, need, own, old := int64(pick(5)), int64(pick(5)), int64(pick(5)), int64(pick(3))
		r.Volumes = volume(free, need, own, old, 0)
		p := PlanSpace(r)
		allowed := r.Unique == pgstate.No || r.Operator || r.Setting != ""
		fits := need <= free+own+old
		if p.Disposition == DataRemoved {
			removed++
			if !allowed || !fits {
				t.Fatalf("%+v: %+v", r, p)
			}
		}
		if (RemovalViolation(r) == "") != (allowed && fits) {
			t.Fatalf("%+v: RemovalViolation returned %q", r, RemovalViolation(r))
		}
	}
	if removed == 0 {
		t.Error("nothing was ever removed")
	}
}

func TestSpaceConsent(t *testing.T) {
	diverged := func(v *View) {
		v.Local.Divergence, v.Local.DivergenceFor = DivergenceRewind, v.Store.Cluster.Leader.ModRevision
	}
	const onDiverged, onFailure = "postgresql.remove_data_directory_on_diverged_timelines", "postgresql.remove_data_directory_on_rewind_failure"
	for _, tc := range []struct {
		name                string
		with                func(*View)
		half                bool
		diverged, onFailure bool
		setting             string
		operator            bool
	}{
		{name: "nobody", diverged: true, onFailure: true},
		{name: "an operator", with: func(v *View) { v.Commands = []Command{{Kind: CommandReinit, ID: 1}} }, operator: true},
		{name: "another command", with: func(v *View) { v.Commands = []Command{{Kind: CommandRestart, ID: 1}} }},
		{name: "diverged", with: diverged, diverged: true, onFailure: true, setting: onDiverged},
		{name: "diverged, the setting is off", with: diverged, onFailure: true},
		{name: "diverged from an earlier leader", with: func(v *View) { diverged(v); v.Local.DivergenceFor-- }, diverged: true},
		{
			name: "a rewind that failed", onFailure: true, setting: onFailure,
			with: func(v *View) { v.Results = []JobResult{{Kind: JobRewind, Err: "x", Failures: 2}} },
		},
		{name: "a rewind that was interrupted", half: true, onFailure: true, setting: onFailure},
		{name: "a rewind that was interrupted, both settings", half: true, diverged: true, onFailure: true, setting: onDiverged},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := downStandby()
			if tc.with != nil {
				tc.with(&v)
			}
			r := Space{HalfRewound: tc.half, Setting: "stale", Operator: true}
			r.Consent(v, tc.diverged, tc.onFailure)
			if r.Setting != tc.setting || r.Operator != tc.operator {
				t.Errorf("got setting %q, operator %t", r.Setting, r.Operator)
			}
		})
	}
}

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
