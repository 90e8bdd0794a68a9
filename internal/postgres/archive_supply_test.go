package postgres

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func baseNames(paths []string) (names []string) {
	for _, path := range paths {
		names = append(names, filepath.Base(path))
	}
	return names
}

func (n *node) hasWAL(name string) bool {
	_, err := os.Stat(n.Data.Path("pg_wal", name))
	return err == nil
}

// Like WAL-G's wal-push, the command also uploads the other ready files of the same directory.
func TestSupply_ArchivesOnlySharedWAL(t *testing.T) {
	t.Parallel()
	a, b, archive, waiting := unarchivedPair(t)
	b.promote()
	for range 3 {
		a.fillSegment()
	}
	a.pm.Crash()
	p := a.parameters()
	p["archive_mode"], p["archive_command"] = "on", fmt.Sprintf(`test ! -e %s/down && d=$(dirname %%p) && `+
		`for f in $d/archive_status/*.ready; do cp $d/$(basename $f .ready) %[1]s; done`, archive)
	a.configure(ConfigSpec{Parameters: p})
	d := a.divergence(b)
	wantVerdict(t, d, VerdictNeedsRewind)
	a.must(a.Archive.SaveOwed(t.Context(), Owed{Before: AllWAL}, d, 0))
	if diverged, err := a.Archive.Unarchived(); err != nil || len(diverged) < 3 {
		t.Fatalf("the diverged segments are not ready to archive: %v, %v", diverged, err)
	}
	if _, err := a.Archive.Supply(t.Context(), "", false); err == nil || !slices.Equal(baseNames(a.Archive.Saved()), waiting) {
		t.Fatalf("while the archive is down: saved %v, want %v; error: %v", a.Archive.Saved(), waiting, err)
	}
	b.pm.Crash() // its archiver has a file of its own
	a.must(os.Remove(archive + "/down"))
	_, err := a.Archive.Supply(t.Context(), "", false)
	got, _ := filepath.Glob(archive + "/*")
	if err != nil || !slices.Equal(baseNames(got), waiting) || len(a.Archive.Saved()) > 0 {
		t.Errorf("archived %v, want %v; still saved: %v; error: %v", got, waiting, a.Archive.Saved(), err)
	}
}

func TestSupply_SkipsFilesThatArchiveHas(t *testing.T) {
	t.Parallel()
	a, b, archive, waiting := unarchivedPair(t)
	from := a.Archive.OldestReady()
	b.must(b.Archive.SaveOwed(t.Context(), Owed{From: from, Before: from + 2<<20}, b.divergence(a), 0))
	a.pm.Crash()
	b.must(os.Remove(archive + "/down"))
	saved := b.Archive.Saved()
	if !slices.Equal(baseNames(saved), waiting[:2]) {
		t.Fatalf("saved %v, want %v", saved, waiting[:2])
	}
	pgtest.Run(t, "cp", saved[0], archive)
	if result, err := b.Archive.Supply(t.Context(), "", false); err == nil || !result.Progress || len(b.Archive.Saved()) != 1 {
		t.Fatalf("a refused file must stay, and must not block the next: %+v, %v", result, err)
	}
	if result, err := b.Archive.Supply(t.Context(), "", true); err != nil || !slices.Equal(result.Refused, waiting[:1]) {
		t.Errorf("when skipping: %+v, %v", result, err)
	}
	pgtest.Run(t, "cp", filepath.Join(archive, waiting[1]), saved[1])
	result, err := b.Archive.Supply(t.Context(), "cp "+archive+"/%f %p", false)
	if err != nil || len(result.Refused)+len(b.Archive.Saved()) > 0 {
		t.Errorf("with a restore_command: %+v, %v", result, err)
	}

	// A file from before a major upgrade is kept, is no failure, and is no part of the current archive's backlog.
	old := filepath.Join(b.Archive.savedPath(1), waiting[2])
	pgtest.Run(t, "install", "-D", filepath.Join(archive, waiting[1]), old)
	_, err = b.Archive.Supply(t.Context(), "", false)
	if err != nil || len(b.Archive.Saved()) > 0 || !slices.Equal(b.Archive.Outdated(), []string{old}) {
		t.Errorf("saved %v, outdated %v; error: %v", b.Archive.Saved(), b.Archive.Outdated(), err)
	}
}

func TestPlace_RetainsUnarchivedWALAfterRewind(t *testing.T) {
	t.Parallel()
	a, b, _, waiting := unarchivedPair(t)
	from := a.Archive.OldestReady()
	a.sql("SELECT pg_create_physical_replication_slot('other')")
	b.promote()
	a.fillSegment()
	a.pm.Stop()
	a.Slots.StoredPositions("a")
	b.must(b.Checkpoint(t.Context()))
	done, err := a.Rewinder.Rewind(t.Context(), b.source(), RewindOptions{}, nil)
	if err != nil || !done {
		t.Fatalf("rewound: %t, %v", done, err)
	}
	if err := a.Slots.Place("a", from, 0); err == nil {
		t.Error("a slot was written with which the server would not start")
	}
	a.must(a.Slots.Place("a", from, 10))
	src := b.source()
	a.standby(ConfigSpec{Upstream: &src})
	a.launch()
	a.sql("ALTER SYSTEM SET wal_keep_size = 0")
	a.pm.Reload()
	restartpoint := func() {
		b.fillSegment()
		b.sql("CHECKPOINT")
		a.waitStreaming(b)
		a.sql("CHECKPOINT")
	}
	restartpoint()
	if at := a.sql("SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = 'a'"); at != from.String() || !a.hasWAL(waiting[0]) {
		t.Fatalf("the slot is at %q, want %s; %s exists: %t", at, from, waiting[0], a.hasWAL(waiting[0]))
	}

	a.pm.Stop()
	backlog := Backlog{a.Server}
	files, _, err := backlog.Stranded("a")
	if err != nil || len(files) < len(waiting) || files[0].Name != waiting[0] {
		t.Fatalf("stranded: %v, %v", files, err)
	}
	if deleted, err := backlog.DeleteStranded("a", waiting[:1]); err != nil || len(deleted) != 1 || a.hasWAL(waiting[0]) {
		t.Fatalf("deleted %v, %v", deleted, err)
	}
	a.launch()
	a.sql("SELECT pg_replication_slot_advance('a', pg_last_wal_replay_lsn())")
	restartpoint()
	if a.hasWAL(waiting[1]) {
		t.Errorf("%s is retained after the slot has advanced", waiting[1])
	}
}

func TestSharedWAL_ExcludesFilesAfterFork(t *testing.T) {
	const mb = 1 << 20
	history := pgstate.History{{Timeline: 1, Switch: 8*mb + 5}}
	d := Divergence{Verdict: VerdictNeedsRewind, LocalTimeline: 2, LocalLSN: 20 * mb, ForkTimeline: 2, ForkLSN: 16*mb + 5}
	for name, want := range map[string]bool{
		"000000010000000000000007":                 true,
		"000000010000000000000008":                 false, // timeline 2 begins in it
		"000000020000000000000008":                 true,
		"00000002000000000000000F":                 true,
		"000000020000000000000010":                 false, // contains the fork
		"00000002000000000000000F.00000028.backup": true,
		"000000020000000000000010.00000028.backup": false,
		"00000002.history":                         true,
		"00000003.history":                         false,
		"000000030000000000000001":                 false,
		"nonsense":                                 false,
	} {
		if got := sharedWAL(d, history, mb)(name); got != want {
			t.Errorf("%s: got %t, want %t", name, got, want)
		}
	}
	d.Verdict, d.LocalLSN = VerdictStreamable, 15*mb+5
	if sharedWAL(d, history, mb)("00000002000000000000000F") {
		t.Error("an incomplete segment is shared")
	}
	d.Verdict = VerdictUnknown
	if sharedWAL(d, history, mb)("00000002.history") {
		t.Error("a file is shared although the verdict is unknown")
	}
}

func TestArchiverProblem_IsCriticalWithForecast(t *testing.T) {
	t.Parallel()
	a, _, _, waiting := unarchivedPair(t)
	began := time.Now().Add(-2 * time.Hour) // the other two segments took an hour each
	a.must(os.Chtimes(a.Data.Path("pg_wal", waiting[0]), began, began))
	a.must(os.Chtimes(a.Archive.statusPath(waiting[0])+readySuffix, began, began))
	found, err := a.Archive.ArchiverProblem(t.Context(), a.pm.LogFile())
	if err != nil || len(found) != 1 || found[0].Severity != problem.Critical {
		t.Fatalf("%+v, %v", found, err)
	}
	_, free, err := Backlog{a.Server}.Volume()
	want := float64(free>>20) * 3600 // other tests share the volume
	if got := found[0].Fields["seconds_until_full"]; err != nil || got < want/2 || got > 2*want {
		t.Errorf("full in %.0f s, want about %.0f s; error: %v", got, want, err)
	}
	if got := withForecast(found[0], 2*time.Hour).Summary; !strings.HasSuffix(got, "stops within 3 hours") {
		t.Error(got)
	}
}
