package repo

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func TestPgBackRest_WaitsForLock(t *testing.T) {
	t.Parallel()
	f := newFixture(t, pgBackRestIn(pgtest.Dir(t)))
	must(t, f.Init(t.Context()))
	// With the archiver frozen, a backup waits for its WAL and holds the lock.
	archiver, err := strconv.Atoi(f.server.SQL(t, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'archiver'"))
	must(t, err)
	must(t, syscall.Kill(archiver, syscall.SIGSTOP))
	defer func() { _ = syscall.Kill(archiver, syscall.SIGCONT) }()
	var backup sync.WaitGroup
	defer backup.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	backup.Go(func() { _ = f.Backup(ctx, BackupOptions{Type: Full}) })

	// The test must not poll with expire. pgBackRest deletes the lock file when a command ends, and a backup that has
	// just opened that file then holds a lock that no other command sees.
	pgtest.Wait(t, "the backup has started", func() (bool, string) {
		sessions := f.server.SQL(t, "SELECT string_agg(application_name, ',') FROM pg_stat_activity")
		return strings.Contains(sessions, "pgBackRest [backup]"), sessions
	})
	if err := f.Tool.(*pgBackRest).runOnce(t.Context(), proc.Cmd{Args: []string{"expire"}}); !hasCode(err, codeLocked) {
		t.Fatalf("expire during a backup: %v, want a lock error", err)
	}
	time.AfterFunc(time.Second, cancel)
	must(t, f.Expire(t.Context(), ""))
}
