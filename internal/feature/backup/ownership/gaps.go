package ownership

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/postgres"
)

const (
	// A listing is followed by a pause that is listPauseFactor times as long, so a large archive is listed rarely.
	listPauseFactor = 50
	maxListPause    = 10 * time.Minute
)

// watchGaps reports WAL that a hand-written archive_command has acknowledged but not stored, as pgBackRest does when it
// reaches archive-push-queue-max. Package backup does the same for the repositories of pgha.backup.
func (g *Guard) watchGaps(ctx context.Context, env feature.Env) error {
	const source = "archive gaps"
	defer env.Problems.Clear(source)
	var command string
	var list func(context.Context) (repo.Catalog, error)
	var listed time.Time // the last change of the archiver's status files that a listing covers
	var due time.Time
	for range env.Every(ctx, idleInterval, g.protected) {
		applied := g.applied.Load()
		if applied.command != command {
			command = applied.command
			list = g.commandRepository().catalog()
			listed = time.Time{}
		}
		if list == nil || !applied.allowed || g.opt.Tool() != nil || !env.Member.State().Writable {
			env.Problems.Clear(source)
			continue
		}
		status, err := os.Stat(g.opt.Data.Path("pg_wal", "archive_status"))
		if err != nil || status.ModTime().Equal(listed) || time.Now().Before(due) {
			continue
		}
		began := time.Now()
		listCtx, cancel := context.WithTimeout(ctx, inspectTimeout)
		catalog, err := list(listCtx)
		cancel()
		due = time.Now().Add(min(listPauseFactor*time.Since(began), maxListPause))
		if err != nil { // archiving then fails too, which is reported
			env.Log.Debug("could not list the WAL archive", zap.Error(err))
			continue
		}
		listed = status.ModTime()
		env.Problems.Set(source, openGap(catalog.Window(0))...)
	}
	return nil
}

// openGap returns a problem if WAL is missing after the last backup.
func openGap(w backupapi.Window) []problem.Problem {
	if len(w.Gaps) == 0 || !w.NeedsBackup() {
		return nil
	}
	gap := w.Gaps[len(w.Gaps)-1]
	return []problem.Problem{problem.New(problem.ArchiveGap,
		"the WAL archive lacks %d segments from %s on, so nothing after them can be restored",
		gap.Missing, gap.FirstMissing).
		WithRemedy("take a new backup; if pgBackRest has dropped the segments, raise archive-push-queue-max").
		WithField("missing_files", float64(gap.Missing))}
}

// pgBackRest restores its newest backup by default. After a recovery to an earlier time, that backup can belong to the
// discarded history, and PostgreSQL then refuses to start from it. With pgha.backup, the schedule takes a new backup.
// With a hand-written archive_command, only the operator can.

const reminderInterval = 5 * time.Second

// coveredRecoveryKey holds the last recovery that a backup has followed. Only the member that took the backup has a
// local trace of it.
const coveredRecoveryKey storekey.Key[pgstate.HistoryEntry] = "pgha/archive/backup_after_recovery"

// addBackupReminder adds the leader's service that reports the need for a base backup after a point-in-time recovery
// done by hand.
func addBackupReminder(host *feature.Host, backups *backup.Manager) {
	// It applies if the cluster archives with a hand-written command that calls pgBackRest.
	applies := func() bool {
		if !strings.Contains(host.Settings().Effective.Parameters["archive_command"], "pgbackrest") {
			return false
		}
		id, _ := Key.In(host.Snapshot())
		return backups.Tool() == nil && !id.Withheld()
	}
	run := func(ctx context.Context, env feature.Env) error {
		defer env.Problems.Clear("backup")
		for range env.Every(ctx, reminderInterval, applies) {
			if err := checkBackupAfterRecovery(ctx, env, applies()); err != nil {
				env.Log.Debug("could not check for a backup after the last recovery; retrying", zap.Error(err))
			}
		}
		return nil
	}
	host.AddService(feature.Service{Name: "backup after recovery", LeaderOnly: true, Run: run})
}

func checkBackupAfterRecovery(ctx context.Context, env feature.Env, applies bool) error {
	var problems []problem.Problem
	defer func() { env.Problems.Set("backup", problems...) }()
	if !applies || !env.Member.State().Writable {
		return nil
	}
	history, err := env.Postgres.WAL.TimelineHistory(env.Status().Server.Timeline)
	recovery, found := lastRecovery(history)
	if covered, _ := coveredRecoveryKey.In(env.Snapshot()); err != nil || !found || covered == recovery {
		return err
	}
	if (postgres.Backlog{Server: env.Postgres}).BackupAfter(recovery.Switch) {
		_, err := coveredRecoveryKey.Update(ctx, env.Store, func(e *pgstate.HistoryEntry) { *e = recovery })
		return err
	}
	problems = append(problems, problem.New(problem.BackupNeeded,
		"no base backup has followed the point-in-time recovery that left timeline %d at %s", recovery.Timeline,
		recovery.Switch).WithRemedy("take a full backup: pgbackrest backup --type=full"))
	return nil
}

// lastRecovery returns the newest timeline switch that a recovery target caused. The reasons are those that
// PostgreSQL's getRecoveryStopReason writes; an ordinary promotion has "no recovery target specified".
func lastRecovery(h pgstate.History) (pgstate.HistoryEntry, bool) {
	for _, e := range slices.Backward(h) {
		for _, prefix := range []string{"before ", "after ", "at restore point ", "reached consistency"} {
			if strings.HasPrefix(e.Reason, prefix) {
				return e, true
			}
		}
	}
	return pgstate.HistoryEntry{}, false
}
