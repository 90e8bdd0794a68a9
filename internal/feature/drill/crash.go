package drill

import (
	"context"
	"errors"
	"fmt"
	"os"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

const crashKind = "crash-drill"

// Register adds the operation that kills the primary's postmaster. It is not LeaderOnly, because the crash
// itself would then interrupt it, and not Resumable, so that one request kills at most once.
func Register(host *feature.Host) {
	dataDir := host.Settings().Config.PostgreSQL.DataDir
	run := func(_ context.Context, env feature.Env, _ *feature.Execution) (any, error) {
		switch state := env.Member.State(); {
		case state.Paused:
			return nil, errors.New("the cluster is paused, so PostgreSQL would not be restarted")
		case !state.Writable || env.Member.LeaderFor() <= 0:
			return nil, feature.ErrNotLeader
		}
		pid, err := killPostmaster(datadir.New(dataDir, "", nil, env.Log))
		if err != nil {
			return nil, fmt.Errorf("could not kill the postmaster: %w", err)
		}
		env.Log.Warn("killed PostgreSQL for a drill", zap.Int("pid", pid))
		return map[string]int{"pid": pid}, nil
	}
	host.AddOperation(feature.Operation{Kind: crashKind, Run: run})
}

func killPostmaster(dir *datadir.Dir) (pid int, err error) {
	file, err := dir.ReadPIDFile()
	if err != nil {
		return 0, err
	}
	// The handle is a pidfd. It is taken before the check, so the signal cannot reach a process that reuses the PID.
	process, err := os.FindProcess(file.PID)
	if err != nil {
		return 0, err
	}
	defer func() { _ = process.Release() }() // cannot fail on Linux
	if !dir.Running() {
		return 0, errors.New("PostgreSQL is not running")
	}
	return file.PID, process.Kill()
}
