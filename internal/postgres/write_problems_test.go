package postgres

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// A primary can respond to every query while its clients cannot write.
func TestWriteProblems_DetectsBlockedAndReadOnlyPrimary(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	n.sql("CREATE TABLE t (i int)")
	if _, err := n.Status.Observe(t.Context()); err != nil {
		t.Fatal(err)
	}
	var found WriteProblems
	wantText := func(where func() []problem.Problem, words string) {
		t.Helper()
		pgtest.Wait(t, words, func() (bool, string) {
			var err error
			found, err = n.Checks.WriteProblems(t.Context(), found.Waits)
			return err == nil && strings.Contains(strings.Join(problem.Strings(where()),
				"\n"), words), fmt.Sprintf("%+v, %v", found, err)
		})
	}
	writes, others := func() []problem.Problem { return found.Writes }, func() []problem.Problem { return found.Partial }
	var err error
	if found, err = n.Checks.WriteProblems(t.Context(), nil); err != nil || len(found.Writes)+len(found.Partial) > 0 {
		t.Errorf("healthy primary: %+v, %v", found, err)
	}

	n.sql("ALTER SYSTEM SET synchronous_standby_names = 'ghost'")
	n.sql("SELECT pg_reload_conf()")
	done := n.beginCommit()
	wantText(writes, "commits wait for a standby")
	n.sql("ALTER SYSTEM RESET synchronous_standby_names")
	n.sql("SELECT pg_reload_conf()")
	if err := <-done; err != nil {
		t.Error(err)
	}

	n.sql("ALTER SYSTEM SET default_transaction_read_only = on")
	wantText(writes, "default_transaction_read_only is on")
	if p := found.Writes[0]; p.Code != problem.ReadOnlyDefault || p.Severity != problem.Critical {
		t.Errorf("got %+v, want a critical read_only_default", p)
	}
	n.sql("ALTER DATABASE postgres SET default_transaction_read_only = on")
	wantText(others, "for the database postgres")
}

// Commits start and stop waiting while the query runs, so it must read them from one snapshot.
func TestWriteProblems_ConsistentUnderConcurrentCommits(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE t (i int)")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	a.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
	a.sql("SELECT pg_reload_conf()")
	if _, err := a.Status.Observe(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	var writers sync.WaitGroup
	for range 4 {
		writers.Go(func() {
			_, err := pgtest.Query(ctx, a.dsn(), "DO $$ BEGIN LOOP INSERT INTO t VALUES (1); COMMIT; END LOOP; END $$")
			if ctx.Err() == nil {
				t.Error(err)
			}
		})
	}
	defer writers.Wait()
	defer stop()
	seen := 0
	for range 1000 {
		found, err := a.Checks.WriteProblems(ctx, nil)
		if err != nil {
			t.Fatal(err)
		}
		seen += len(found.Waits)
	}
	if seen == 0 {
		t.Error("test precondition failed: no commit waited")
	}
}

// During a long recovery, the process title shows the current WAL segment.
func TestRecoveryActivity_NamesCurrentSegment(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	a.sql("CREATE TABLE t (i int)") // the base backup switched segments, and the standby does not open an empty one
	pgtest.Wait(t, "the WAL file that is read", func() (bool, string) {
		words := b.Processes.RecoveryActivity(b.pm.Pid())
		return strings.HasPrefix(words, "recovering 0000000"), words
	})
	if words := a.Processes.RecoveryActivity(a.pm.Pid()); words != "" {
		t.Errorf("got %q for a primary, want no activity", words)
	}
}
