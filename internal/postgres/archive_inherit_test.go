package postgres

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// unarchivedPair returns a primary and its standby. Three segments wait for an archive that is unavailable while the
// file "down" exists in it, and that never replaces a file.
func unarchivedPair(t *testing.T) (a, b *node, archive string, waiting []string) {
	t.Helper()
	a, archive = newPrimary(t, "a"), pgtest.Dir(t)
	pgtest.Run(t, "touch", archive+"/down")
	b = newStandby(t, "b", a)
	b.waitStreaming(a)
	src := a.source()
	for _, n := range []*node{a, b} {
		n.pm.Stop()
		p := n.parameters()
		p["archive_mode"], p["archive_command"] = "on", fmt.Sprintf("test ! -e %s/down -a ! -e %[1]s/%%f && cp %%p %[1]s/%%f", archive)
		p["wal_keep_size"] = "64MB"
		n.configure(ConfigSpec{Parameters: p, Standby: n == b, Upstream: &src})
		n.launch()
	}
	for range 3 {
		a.sql("CREATE TABLE IF NOT EXISTS t (i int); INSERT INTO t VALUES (1)")
		waiting = append(waiting, a.sql("SELECT pg_walfile_name(pg_switch_wal())"))
	}
	a.sql("INSERT INTO t VALUES (2)")
	b.waitStreaming(a)
	return a, b, archive, waiting
}

func (n *node) waitArchived(archive string, names []string, each func()) {
	n.t.Helper()
	pgtest.Wait(n.t, "the archive has all files", func() (bool, string) {
		each()
		ready, err := n.Archive.readyToArchive()
		missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
			_, err := os.Stat(filepath.Join(archive, name))
			return err == nil
		})
		return len(ready)+len(missing) == 0 && err == nil, fmt.Sprint(ready, missing, err)
	})
}

func TestInheritArchiving_SkipsFileThatArchiveHas(t *testing.T) {
	t.Parallel()
	for name, readable := range map[string]bool{"with restore_command": true, "without restore_command": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b, archive, waiting := unarchivedPair(t)
			from, err := a.Archive.OldestUnarchived(t.Context(), a.observe().FlushLSN)
			a.must(err)
			a.pm.Crash()
			if got, err := b.Archive.InheritArchiving(t.Context(), from); err != nil || got.From != from || got.To != from+3<<20 {
				t.Fatalf("inherited %+v from %s: %v", got, from, err)
			}
			b.promote()
			restore := pick(readable, "cp "+archive+"/%f %p", "")
			var refused []string
			unblock := func() {
				result, err := b.Archive.UnblockArchiver(t.Context(), 2, restore)
				b.must(err)
				refused = append(refused, result.Refused...)
				b.pm.Reload()
			}
			pgtest.Run(t, "sh", "-c", "echo other bytes >"+filepath.Join(archive, waiting[0]))
			b.must(os.Remove(archive + "/down"))
			b.waitArchived(archive, waiting, unblock)
			if _, err := os.Stat(b.Data.StatePath("torn_wal/" + waiting[0])); err != nil || !slices.Equal(refused, waiting[:1]) {
				t.Errorf("skipped %v; copy: %v", refused, err)
			}
		})
	}
}

// The age of a status file shows whether the archiver is stalled, and a standby's files can be days old.
func TestInheritArchiving_WaitStartsWithInheritance(t *testing.T) {
	t.Parallel()
	a, b, _, waiting := unarchivedPair(t)
	a.pm.Crash()
	b.must(os.Chtimes(b.Archive.statusPath(waiting[0])+doneSuffix, time.Time{}, time.Now().Add(-24*time.Hour)))
	_, err := b.Archive.InheritArchiving(t.Context(), 1<<20)
	b.must(err)
	if age := b.Archive.readyFor(waiting[0]); !b.Archive.isReady(waiting[0]) || age > time.Hour {
		t.Errorf("%s: ready = %t, waiting for %s", waiting[0], b.Archive.isReady(waiting[0]), age)
	}
}

func TestUnblockArchiver_SkipsNothingWhileArchiveIsDown(t *testing.T) {
	t.Parallel()
	a, b, archive, waiting := unarchivedPair(t)
	a.pm.Crash()
	if got, err := b.Archive.InheritArchiving(t.Context(), 1<<20); err != nil || got.From <= 1<<20 {
		t.Fatalf("inherited %+v, although the standby never had the first segment: %v", got, err)
	}
	b.promote()
	b.must(b.Archive.markDone("00000002.history")) // the archiver would fail on it first
	pgtest.Wait(t, "the archiver fails on an inherited file", func() (bool, string) {
		b.pm.Reload()
		file := b.sql("SELECT coalesce(last_failed_wal, '') FROM pg_stat_archiver")
		return file != "" && file < "00000002", file
	})
	for _, restore := range []string{"", "cp " + archive + "/%f %p"} {
		if result, err := b.Archive.UnblockArchiver(t.Context(), 2, restore); err != nil || result.Progress || !b.Archive.isReady(waiting[0]) {
			t.Errorf("restore_command %q: %+v, %v", restore, result, err)
		}
	}
}

func TestArchiveLeftovers_RetriesOnStandby(t *testing.T) {
	t.Parallel()
	a, b, archive, waiting := unarchivedPair(t)
	from, err := a.Archive.OldestUnarchived(t.Context(), a.observe().FlushLSN)
	a.must(err)
	a.pm.Stop()
	b.promote()
	src, p := b.source(), a.parameters()
	p["archive_mode"], p["archive_command"] = "on", fmt.Sprintf("test ! -e %s/down && cp %%p %[1]s/%%f", archive)
	a.standby(ConfigSpec{Parameters: p, Upstream: &src})
	a.launch()
	a.waitStreaming(b)
	if err := a.Archive.ArchiveLeftovers(t.Context(), Inherited{}); err == nil {
		t.Fatal("no error while the archive is down")
	}
	a.must(os.Remove(archive + "/down"))
	second := from + pgstate.LSN(1<<20)
	a.must(a.Archive.ArchiveLeftovers(t.Context(), Inherited{From: second, To: second + 1<<20}))
	a.waitArchived(archive, []string{waiting[0], waiting[2]}, func() {})
	if _, err := os.Stat(filepath.Join(archive, waiting[1])); err == nil {
		t.Error("a segment that the leader has archived was archived again")
	}
}

func TestArchiver_InspectsOnlyHandWrittenCommands(t *testing.T) {
	t.Parallel()
	walG := Archiver{Command: "WALG_FILE_PREFIX=/var/lib/pgbackrest wal-g wal-push %p"}
	ar := &Archive{Generated: func() Archiver { return walG }}
	for _, want := range []Archiver{
		walG,
		{Command: "pgbackrest archive-push %p", PgBackRest: true},
		{Command: "pgbackrest --spool-path=/spool archive-push %p", PgBackRest: true, spools: true},
		{Command: "cp %p /archive/%f"},
	} {
		if got := ar.archiver(want.Command); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

func TestMissingUntil_ChecksEverySegmentOfTheFormerTimeline(t *testing.T) {
	t.Parallel()
	a, b, archive, waiting := unarchivedPair(t)
	from, err := a.Archive.OldestUnarchived(t.Context(), a.observe().FlushLSN)
	a.must(err)
	a.pm.Crash()
	b.promote()
	for _, step := range []struct {
		archived string
		missing  pgstate.LSN // segments from the first one to the newest missing one
	}{{"other", 3}, {waiting[2], 2}, {waiting[0], 2}, {waiting[1], 0}} {
		b.must(os.WriteFile(filepath.Join(archive, step.archived), nil, 0o644))
		got, err := b.Archive.MissingUntil(t.Context(), "cp "+archive+"/%f %p", from, from+3<<20)
		if want := from + step.missing<<20; err != nil || got != want {
			t.Errorf("with %s: got %s, %v; want %s", step.archived, got, err, want)
		}
	}
}
