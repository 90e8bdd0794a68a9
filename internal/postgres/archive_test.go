package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// setArchiveCommand writes the configuration. An empty command turns archive_mode off.
func (n *node) setArchiveCommand(command string) {
	parameters := n.parameters()
	if command != "" {
		parameters["archive_mode"], parameters["archive_command"] = "on", command
	}
	n.configure(ConfigSpec{Parameters: parameters})
}

// stoppedArchivingPrimary returns a primary that has shut down, and the segment of its shutdown checkpoint.
func stoppedArchivingPrimary(t *testing.T, command string) (a *node, last string) {
	t.Helper()
	a = newPrimary(t, "a")
	a.pm.Stop()
	a.setArchiveCommand(command)
	a.launch()
	a.sql("CREATE TABLE left_to_the_archive ()")
	a.pm.Stop()
	c, err := a.Data.Control()
	a.must(err)
	return a, wal.FileName(c.Timeline, uint64(c.Checkpoint), uint64(c.WALSegmentSize))
}

// If the server continued as a primary, its archiver would archive the segment that it is still writing.
func TestArchiveAll_MarksLastSegmentOnlyOnStandby(t *testing.T) {
	t.Parallel()
	a, last := stoppedArchivingPrimary(t, "test -e postmaster.pid")
	ready := a.Data.Path("pg_wal", "archive_status", last+readySuffix)
	a.must(a.Archive.ArchiveAll(t.Context(), false))
	if _, err := os.Stat(ready); err == nil || a.Config.HasStandbySignal() {
		t.Fatal("the server can no longer restart as a primary")
	}
	failed := a.Archive.ArchiveAll(t.Context(), true)
	if _, err := os.Stat(ready); failed == nil || err != nil || !a.Config.HasStandbySignal() {
		t.Errorf("%v; .ready file: %v; standby.signal: %t", failed, err, a.Config.HasStandbySignal())
	}
	if err := a.Archive.ArchiveOwed(t.Context()); err == nil {
		t.Error("ArchiveOwed did not retry the failing command")
	}
	a.setArchiveCommand("true")
	a.must(a.Archive.ArchiveOwed(t.Context()))
	if _, err := os.Stat(ready); err == nil {
		t.Error("the segment is still marked as ready")
	}
}

func TestArchiveOwed_ResumesAfterStandbySignal(t *testing.T) {
	t.Parallel()
	a, last := stoppedArchivingPrimary(t, "true")
	status := a.Data.Path("pg_wal", "archive_status", last)
	// makes ArchiveAll fail just after writing standby.signal, like an agent crash
	a.must(os.Mkdir(status+readySuffix, 0o700))
	if err := a.Archive.ArchiveAll(t.Context(), true); err == nil || !a.Config.HasStandbySignal() {
		t.Fatalf("%v; standby.signal: %t", err, a.Config.HasStandbySignal())
	}
	a.must(os.Remove(status + readySuffix))
	for _, step := range []struct{ mode, mark string }{
		{"always", readySuffix}, // left to PostgreSQL's archiver, so that the file is not archived twice
		{"on", doneSuffix},
	} {
		parameters := a.parameters()
		parameters["archive_mode"], parameters["archive_command"] = step.mode, "true"
		a.configure(ConfigSpec{Parameters: parameters})
		a.must(a.Archive.ArchiveOwed(t.Context()))
		if _, err := os.Stat(status + step.mark); err != nil {
			t.Errorf("archive_mode = %s: %v", step.mode, err)
		}
	}
}

func TestCanArchive_FailsWhileArchiveModeIsPendingRestart(t *testing.T) {
	t.Parallel()
	a, _ := stoppedArchivingPrimary(t, "")
	a.launch()
	a.sql("DROP TABLE left_to_the_archive")
	a.setArchiveCommand("true")
	running := a.Archive.CanArchive(t.Context(), "")
	a.pm.Stop()
	for _, err := range []error{running, a.Archive.ArchiveAll(t.Context(), false)} {
		if err == nil || !strings.Contains(err.Error(), "restart") {
			t.Errorf("got %v", err)
		}
	}
}

func TestRepairWAL_CompletesInterruptedRestore(t *testing.T) {
	t.Parallel()
	a, last := stoppedArchivingPrimary(t, "")
	place, restored := a.Data.Path("pg_wal", last), a.Data.Path("pg_wal", "RECOVERYXLOG")
	c, err := a.Data.Control()
	a.must(err)
	whole, err := os.ReadFile(place)
	a.must(errors.Join(err, os.Rename(place, restored), os.Truncate(restored, int64(len(whole)/2)), a.Timelines.RepairWAL()))
	if _, err := os.Stat(place); err == nil {
		t.Fatal("an incomplete segment was installed")
	}
	a.must(errors.Join(os.WriteFile(restored, whole, 0o600),
		os.WriteFile(a.historyPath(2), []byte("1\t0/1\tx\n"), 0o600), a.Timelines.placeRestored(c)))
	if _, err := os.Stat(place); err == nil {
		t.Fatal("a segment that may belong to a newer timeline was installed")
	}
	a.must(errors.Join(os.Remove(a.historyPath(2)), a.Timelines.RepairWAL()))
	a.launch()
	a.sql("TABLE left_to_the_archive")
}

// Only version 14 has a statistics collector. In later versions, the check of the archiver must finish without one.
func TestArchiverProblem_DoesNotBlockStatusSession(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.pm.Stop()
	p := a.parameters()
	p["archive_mode"], p["archive_command"] = "on", "true"
	a.configure(ConfigSpec{Parameters: p})
	a.launch()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stopped := false
	for pid, title := range childTitles(a.pm.Pid()) {
		if strings.Contains(title, "stats collector") {
			stopped = syscall.Kill(pid, syscall.SIGSTOP) == nil
			t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
		}
	}
	if stopped != (a.major() == 14) {
		t.Fatalf("version %d: stopped the collector: %t", a.major(), stopped)
	}
	done := make(chan error, 1)
	go func() {
		for { // statistics that are less than 500 ms old are read without the collector
			if _, err := a.Archive.ArchiverProblem(ctx, a.pm.LogFile()); err != nil || !stopped {
				done <- err
				return
			}
		}
	}()
	if stopped {
		pgtest.Wait(t, "the status session sees the waiting query", func() (waiting bool, state string) {
			err := a.Status.queryRow(ctx, `SELECT count(*) > 0 FROM pg_stat_activity WHERE pid <> pg_backend_pid()
				AND state = 'active' AND query LIKE '%pg_stat_archiver%' AND query_start < now() - interval '1 s'`, &waiting)
			return waiting, fmt.Sprint(err)
		})
		cancel()
	}
	if err := <-done; err != nil && !stopped {
		t.Error(err)
	}
}

func TestArchiverProblem_NeedsNoNewSession(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.pm.Stop()
	p := a.parameters()
	p["archive_mode"], p["archive_command"] = "on", "true"
	a.configure(ConfigSpec{Parameters: p})
	a.launch()
	if _, err := a.Status.Observe(t.Context()); err != nil {
		t.Fatal(err)
	}
	a.sql("ALTER ROLE CURRENT_USER NOLOGIN")
	if _, err := a.Archive.ArchiverProblem(t.Context(), a.pm.LogFile()); err != nil {
		t.Error(err)
	}
}

func TestArchiveFailure_IncludesToolOutput(t *testing.T) {
	const (
		failed = "2026-01-05 10:13:41.279 UTC [103] LOG:  archive command failed with exit code 1\n" +
			"2026-01-05 10:13:41.279 UTC [103] DETAIL:  The failed archive command was: push --key=hunter2\n"
		other  = "2026-01-05 10:13:41.000 UTC [104] LOG:  statement: SELECT 'private',\n\t'row'\n"
		prefix = "it failed with exit code 1"
	)
	for name, tc := range map[string]struct{ log, want string }{
		"pgBackRest": {
			other + "ERROR: [103]: no valid repository:\n       repo1: [13] Permission denied\n       HINT: has a stanza-create been performed?\n" + failed,
			prefix + ": ERROR: [103]: no valid repository: repo1: [13] Permission denied",
		},
		"WAL-G, without its time stamps": {
			"INFO: 2026/01/05 10:13:41.123456 Uploading\nERROR: 2026/01/05 10:13:41.223456 AccessDenied\n" + failed,
			prefix + ": ERROR: AccessDenied",
		},
		"a busy log":             {"cp: No space left\n" + other + failed + other, prefix + ": cp: No space left"},
		"only the last attempt":  {"old error\n" + failed + failed, prefix},
		"translated server logs": {"cp: Fehler\n2026-01-05 [1] LOG:  Archivbefehl ist fehlgeschlagen\n", "cp: Fehler"},
		"secrets": {
			"GET https://me:hunter2@host/x?sig=hunter2 --repo1-cipher-pass=hunter2\n" + failed,
			prefix + ": GET https://me:<secret>@host/x?sig=<secret> --repo1-cipher-pass=<secret>",
		},
	} {
		if got := archiveFailure(tc.log, true); got != tc.want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, tc.want)
		}
	}
	for output, want := range map[string]string{
		"archive command hunter2\n":              prefix,
		"cp: hunter2: No space left on device\n": prefix + ": no space left on device",
	} {
		if got := archiveFailure(output+failed, false); got != want {
			t.Errorf("a user's command printed %q:\n got %s\nwant %s", output, got, want)
		}
	}
	long := archiveOutput("could not " + strings.Repeat("x", 5000) + " Permission denied\n" + failed)
	if len(long) > 2*maxToolOutput || !strings.HasPrefix(long, "could not") || !strings.HasSuffix(long, "denied") {
		t.Errorf("long output became %q", long)
	}
}

func TestOtherFailedLast_RecognizesReplacedCommand(t *testing.T) {
	const (
		gate      = "/bin/sh /state/gate write 1 || exit 1; push "
		own       = "DETAIL:  The failed archive command was: /bin/sh /home/push.sh pg_wal/1\n"
		generated = "DETAIL:  The failed archive command was: " + gate + "pg_wal/1\n"
	)
	for log, want := range map[string]bool{"": false, own: true, own + generated: false, generated + own: true} {
		if got := otherFailedLast(log, gate+"%p"); got != want {
			t.Errorf("got %t for %q", got, log)
		}
	}
}
