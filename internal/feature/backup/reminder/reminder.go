// Package reminder reports that a cluster needs a new base backup after a point-in-time recovery done by hand.
//
// pgBackRest restores its newest backup by default. After a recovery to an earlier time, that backup can belong to the
// discarded history, and PostgreSQL then refuses to start from it. With pgha.backup, the schedule takes a new backup.
// With a hand-written archive_command, only the operator can.
package reminder

import (
	"context"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const checkInterval = 5 * time.Second

// key holds the last recovery that a backup has followed. Only the member that took the backup has a local trace of it.
const key storekey.Key[election.HistoryEntry] = "pgha/archive/backup_after_recovery"

// Reminder is the service. Its functions must not block.
type Reminder struct {
	Store feature.Store
	// Snapshot returns the agent's last snapshot of the store.
	Snapshot func() dcs.Snapshot
	// Applies reports whether the cluster archives with a hand-written command that calls pgBackRest.
	Applies func() bool
	// History returns the ancestors of the server's timeline.
	History func() (election.History, error)
	// BackupAfter reports whether this server has completed a base backup that started after a position.
	BackupAfter func(election.LSN) bool
}

// Run is the function of a feature.Service that runs only on the leader.
func (r Reminder) Run(ctx context.Context, env feature.Env) error {
	defer env.Problems.Clear("backup")
	for {
		if err := r.check(ctx, env); err != nil {
			env.Log.Debug("could not check for a backup after the last recovery; retrying", zap.Error(err))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(checkInterval):
		}
	}
}

func (r Reminder) check(ctx context.Context, env feature.Env) error {
	var problems []problem.Problem
	defer func() { env.Problems.Set("backup", problems...) }()
	if !r.Applies() || !env.Member.State().Writable {
		return nil
	}
	history, err := r.History()
	recovery, found := lastRecovery(history)
	if covered, _ := key.In(r.Snapshot()); err != nil || !found || covered == recovery {
		return err
	}
	if r.BackupAfter(recovery.Switch) {
		_, err := key.Update(ctx, r.Store, func(e *election.HistoryEntry) { *e = recovery })
		return err
	}
	problems = append(problems, problem.New(problem.BackupNeeded,
		"no base backup has followed the point-in-time recovery that left timeline %d at %s", recovery.Timeline,
		recovery.Switch).WithRemedy("take a full backup: pgbackrest backup --type=full"))
	return nil
}

// lastRecovery returns the newest timeline switch that a recovery target caused. The reasons are those that PostgreSQL's
// getRecoveryStopReason writes; an ordinary promotion has "no recovery target specified".
func lastRecovery(h election.History) (election.HistoryEntry, bool) {
	for _, e := range slices.Backward(h) {
		for _, prefix := range []string{"before ", "after ", "at restore point ", "reached consistency"} {
			if strings.HasPrefix(e.Reason, prefix) {
				return e, true
			}
		}
	}
	return election.HistoryEntry{}, false
}
