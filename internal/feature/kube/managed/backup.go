package managed

import (
	"context"
	"fmt"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
)

// afterOtherBackups calls start once no backup is running, because the leader takes only one at a time. The other
// backup cannot stand in for the requested one: it began earlier, and may be of another type.
func afterOtherBackups(
	ctx context.Context, env feature.Env, start func() (feature.Record, error),
) (feature.Record, error) {
	for {
		before, err := newestBackup(ctx, env)
		if err != nil {
			return before, err
		}
		if before.ID == 0 || before.Status.Finished() || before.MemberLost {
			started, err := start()
			if err == nil {
				return started, nil
			}
			// The scheduler may have been faster.
			if after, failed := newestBackup(ctx, env); failed != nil || after.ID == before.ID {
				return started, err
			}
		}
		if !wait.Sleep(ctx, feature.TickInterval) {
			return before, ctx.Err()
		}
	}
}

// newestBackup returns the operation of the last backup, which has the ID zero if there is none.
func newestBackup(ctx context.Context, env feature.Env) (newest feature.Record, _ error) {
	records, err := feature.NewRecords(env.Store).List(ctx)
	if err != nil {
		return newest, fmt.Errorf("could not check for a running backup: %w", err)
	}
	for _, r := range records {
		if r.Kind == backup.Kind {
			newest = r
		}
	}
	return newest, nil
}
