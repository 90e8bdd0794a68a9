package repo

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func TestPgBackRest_WaitsForLock(t *testing.T) {
	t.Parallel()
	f := newFixture(t, pgBackRestIn(pgtest.Dir(t)))
	must(t, f.Init(t.Context()))
	lock, err := os.Create(filepath.Join(f.local.Dir, "lock", "main-backup.lock"))
	must(t, err)
	defer lock.Close()
	pgtest.Chown(t, lock.Name())
	must(t, unix.Flock(int(lock.Fd()), unix.LOCK_EX))

	if err := f.Tool.(*pgBackRest).runOnce(t.Context(), proc.Cmd{Args: []string{"expire"}}); !hasCode(err, codeLocked) {
		t.Fatalf("got %v while the lock is held, want pgBackRest's error %d", err, codeLocked)
	}
	time.AfterFunc(time.Second, func() { _ = lock.Close() }) // the other process exits
	must(t, f.Expire(t.Context(), ""))
}
