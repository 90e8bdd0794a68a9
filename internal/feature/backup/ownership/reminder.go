package ownership

import (
	"context"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/postgres"
)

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
	problems = append(problems, backup.Codes().New(backup.BackupNeeded,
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
