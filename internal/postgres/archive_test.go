package postgres

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestWhatAPrimaryHadNotArchivedGoesToTheArchive(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	dir := filepath.Dir(a.opt.DataDir)
	gate, archive := filepath.Join(dir, "gate"), filepath.Join(dir, "archive")
	pgtest.Run(t, "mkdir", archive)
	pgtest.Run(t, "touch", gate)
	a.pm.Stop()
	p := a.parameters()
	p["archive_mode"], p["archive_command"] = "on", "test ! -e "+gate+" && cp %p "+archive+"/%f"
	a.configure(ConfigSpec{Parameters: p})
	a.launch()
	for range 3 {
		a.sql("CREATE TABLE IF NOT EXISTS t (i int); INSERT INTO t VALUES (1)")
		a.sql("SELECT pg_switch_wal()")
	}
	a.pm.Crash()
	names, err := a.Unarchived()
	if err != nil || len(names) < 3 {
		t.Fatalf("%v, %v", names, err)
	}
	const size = 1 << 20
	_, second, _ := parseSegmentName(names[1], size)
	d := Divergence{Verdict: VerdictNeedsRewind, ForkTimeline: 1, ForkLSN: (second+1)*size + 5}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	run := func(ctx context.Context, want int, failed bool) {
		t.Helper()
		left, err := a.ArchiveLeft(ctx, names, d)
		if left != want || (err != nil) != failed {
			t.Fatalf("%d left, %v; want %d, failed %t", left, err, want, failed)
		}
	}
	holds := func(want []string) {
		t.Helper()
		var got []string
		entries, err := os.ReadDir(archive)
		for _, e := range entries {
			got = append(got, e.Name())
		}
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("the archive has %v, %v; want %v", got, err, want)
		}
	}
	run(t.Context(), 2, true) // the archive is still out of reach
	holds(nil)
	if err := os.Remove(gate); err != nil {
		t.Fatal(err)
	}
	run(over, 2, true)
	holds(nil)
	run(t.Context(), 0, false)
	holds(names[:2]) // what lies beyond the fork is nobody's history
	if left, err := a.Unarchived(); err != nil || !slices.Equal(left, names[2:]) {
		t.Fatalf("%v, %v", left, err)
	}
	// The server's own archiver goes on where this ended.
	a.launch()
	pgtest.Wait(t, "the rest is archived", func() (bool, string) {
		_, err := os.Stat(filepath.Join(archive, names[len(names)-1]))
		return err == nil, ""
	})
	a.pm.Stop()
	if left, err := a.ArchiveLeft(t.Context(), nil, d); left != 0 || err != nil {
		t.Errorf("%d, %v", left, err)
	}
}

func TestWhichWALIsCommon(t *testing.T) {
	const mb = 1 << 20
	d := Divergence{Verdict: VerdictNeedsRewind, ForkTimeline: 2, ForkLSN: 16*mb + 5}
	for name, want := range map[string]bool{
		"00000002000000000000000F":                 true,
		"000000020000000000000010":                 false, // the histories part in it
		"000000010000000000000010":                 true,
		"000000010000000000000010.partial":         true,
		"00000002000000000000000F.00000028.backup": true,
		"000000020000000000000010.00000028.backup": false,
		"00000002.history":                         true,
		"00000003.history":                         false,
		"000000030000000000000001":                 false,
		"nonsense":                                 false,
	} {
		if got := commonWAL(name, d, mb); got != want {
			t.Errorf("%s: %t", name, got)
		}
	}
	if commonWAL("00000002.history", Divergence{ForkTimeline: election.Timeline(9)}, mb) {
		t.Error("an unknown history has something in common")
	}
}

func TestRetiredDataThatIsSpare(t *testing.T) {
	for reason, want := range map[string]bool{
		SpareReason: true,
		"replaced":  false,
		lostWALReason(Divergence{ForkTimeline: 1, ForkLSN: 0x3000000, LostTransactions: 0}):                                     true,
		lostWALReason(Divergence{ForkTimeline: 1, ForkLSN: 0x3000000, LostTransactions: 500}):                                   false,
		lostWALReason(Divergence{ForkTimeline: 1, ForkLSN: 0x3000000, LostTransactions: 0, LostAtLeast: true}):                  false,
		lostWALReason(Divergence{ForkTimeline: 1, ForkLSN: 0x3000000, LostTransactions: -1, LocalLSN: election.LSN(0x4000000)}): false,
	} {
		if got := (RetiredData{Reason: reason}).Spare(); got != want {
			t.Errorf("%s: %t", reason, got)
		}
	}
}
