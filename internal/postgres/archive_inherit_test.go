package postgres

import (
	"bytes"
	"errors"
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
			from, err := a.Archive.OldestUnarchived(t.Context(), 1, a.observe().FlushLSN)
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

// A standby that loses its connection after a switch record keeps the old content in the rest of that segment.
func TestUnblockArchiver_ReportsOnlyDifferentRecords(t *testing.T) {
	t.Parallel()
	a, b, archive, waiting := unarchivedPair(t)
	from, err := a.Archive.OldestUnarchived(t.Context(), 1, a.observe().FlushLSN)
	a.must(err)
	a.pm.Crash()
	for i, change := range []func(ours, theirs []byte){
		func(ours, _ []byte) { copy(ours[len(ours)-8192:], "old content") },
		func(_, theirs []byte) { copy(theirs[len(theirs)-8192:], "old content") },
		func(_, theirs []byte) { clear(theirs[len(bytes.TrimRight(theirs, "\x00"))-1:]) }, // a part of the last record
	} {
		path := b.Data.Path("pg_wal", waiting[i])
		ours, err := os.ReadFile(path)
		b.must(err)
		theirs := slices.Clone(ours)
		change(ours, theirs)
		b.must(errors.Join(os.WriteFile(path, ours, 0o600), os.WriteFile(filepath.Join(archive, waiting[i]), theirs, 0o644)))
	}
	_, err = b.Archive.InheritArchiving(t.Context(), from)
	b.must(err)
	b.promote()
	b.must(os.Remove(archive + "/down"))
	var refused []string
	b.waitArchived(archive, waiting, func() {
		result, err := b.Archive.UnblockArchiver(t.Context(), 2, "cp "+archive+"/%f %p")
		b.must(err)
		refused = append(refused, result.Refused...)
		b.pm.Reload()
	})
	if !slices.Equal(refused, waiting[2:]) {
		t.Errorf("reported %v, want %v", refused, waiting[2:])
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

// A standby keeps the preallocated segment that follows the end of a timeline, and queues it after a later promotion.
// The archive may have another member's copy, or refuse the content as pgBackRest does.
func TestUnblockArchiver_IgnoresSegmentAfterEndOfTimeline(t *testing.T) {
	t.Parallel()
	a, archive := newPrimary(t, "a"), pgtest.Dir(t)
	b, c := newStandby(t, "b", a), newStandby(t, "c", a)
	a.sql("ALTER SYSTEM SET autovacuum = off") // nothing may write after the last switch
	a.pm.Reload()
	c.sql("ALTER SYSTEM SET wal_keep_size = 0")
	c.pm.Reload()
	for range 4 {
		a.fillSegment()
	}
	a.sql("CHECKPOINT")
	b.waitStreaming(a)
	c.waitStreaming(a)
	c.sql("CHECKPOINT") // recycles segments
	resume := a.stopProcess("backend_type = 'background writer'")
	a.fillSegment()
	atBoundary := func(o Observation) bool { return o.ReplayLSN%(1<<20) == 0 }
	end := b.waitFor("replays the switch", atBoundary).ReplayLSN
	c.waitFor("replays the switch", atBoundary)
	c.pm.Stop()
	a.pm.Crash()
	resume()
	b.promote()

	unused := filepath.Base(c.walFile(1, end))
	src, p := b.source(), c.parameters()
	p["archive_mode"], p["archive_command"] = "on", fmt.Sprintf("test %%f != %s && cp %%p %s/%%f", unused, archive)
	c.standby(ConfigSpec{Parameters: p, Upstream: &src})
	c.launch()
	b.fillSegment()
	c.waitStreaming(b)
	c.promote()
	c.sql("CHECKPOINT")
	pgtest.Wait(t, "the archiver fails", func() (bool, string) {
		c.pm.Reload()
		file := c.sql("SELECT coalesce(last_failed_wal, '') FROM pg_stat_archiver")
		return file == unused, file
	})
	began := c.observe().FlushLSN >> 20 << 20
	own := c.sql("SELECT pg_walfile_name(pg_logical_emit_message(false, 'x', 'y'))")
	c.fillSegment()

	if names, err := c.Archive.Unarchived(); err != nil || slices.Contains(names, unused) || !slices.Contains(names, own) {
		t.Errorf("unarchived: %v, %v", names, err)
	}
	if at, err := c.Archive.OldestUnarchived(t.Context(), 3, c.observe().FlushLSN); err != nil || at < began {
		t.Errorf("the oldest unarchived WAL is at %s, before %s: %v", at, began, err)
	}
	c.waitArchived(archive, []string{own}, func() {
		result, err := c.Archive.UnblockArchiver(t.Context(), 3, "cp "+archive+"/%f %p")
		if err != nil || len(result.Refused) > 0 {
			t.Fatalf("%+v, %v", result, err)
		}
		c.pm.Reload()
	})

	c.pm.Stop()
	c.must(c.Archive.markReady([]string{unused})) // as if the shutdown checkpoint had queued it
	c.must(c.Archive.ArchiveAll(t.Context(), false))
}

func TestSuperseded_KeepsWhatRecoveryReads(t *testing.T) {
	t.Parallel()
	n := newNode(t, "a")
	n.must(os.MkdirAll(n.Data.Path("pg_wal"), 0o700))
	n.plantHistory(4, "1\t0/300000\tat a boundary\n3\t0/500028\twithin a segment\n")
	for name, want := range map[string]bool{
		"000000010000000000000002":         false,
		"000000010000000000000003":         true,
		"000000020000000000000009":         false, // the history does not say where it ends
		"000000030000000000000004":         false,
		"000000030000000000000005":         true,
		"000000030000000000000005.partial": false,
		"000000040000000000000005":         false,
		"00000003.history":                 false,
	} {
		if got := n.Archive.superseded(4, 1<<20)(name); got != want {
			t.Errorf("%s: got %t, want %t", name, got, want)
		}
		if n.Archive.superseded(5, 1<<20)(name) {
			t.Errorf("%s is superseded although there is no history", name)
		}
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
	from, err := a.Archive.OldestUnarchived(t.Context(), 1, a.observe().FlushLSN)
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
