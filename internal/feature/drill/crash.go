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

// Register adds the operations that kill and stop the primary's processes. They are not LeaderOnly, because the fault
// itself would then interrupt them. A crash is not Resumable, so that one request kills at most once. A hang is, so
// that a restarted agent ends it.
func Register(host *feature.Host) {
	dataDir := host.Settings().Config.PostgreSQL.DataDir
	host.AddOperation(feature.Operation{
		Kind: crashKind,
		Run: func(_ context.Context, env feature.Env, _ *feature.Execution) (any, error) {
			pid, err := crash(env, datadir.New(dataDir, "", nil, env.Log))
			return map[string]int{"pid": pid}, err
		},
	})
	host.AddOperation(feature.Operation{
		Kind: hangKind, Resumable: true,
		Run: func(ctx context.Context, env feature.Env, run *feature.Execution) (any, error) {
			return nil, hang(ctx, env, datadir.New(dataDir, "", nil, env.Log), run.Attempt)
		},
	})
}

// checkLeader returns an error unless the local server is the primary of a cluster that is not paused.
func checkLeader(env feature.Env) error {
	switch state := env.Member.State(); {
	case state.Paused:
		return errors.New("the cluster is paused, so PostgreSQL would not be restarted")
	case !state.Writable || env.Member.LeaderFor() <= 0:
		return feature.ErrNotLeader
	}
	return nil
}

// crash kills the primary's postmaster.
func crash(env feature.Env, dir *datadir.Dir) (pid int, err error) {
	if err := checkLeader(env); err != nil {
		return 0, err
	}
	postmaster, err := openPostmaster(dir)
	if err == nil {
		defer func() { _ = postmaster.Release() }() // cannot fail on Linux
		err = postmaster.Kill()
	}
	if err != nil {
		return 0, fmt.Errorf("could not kill the postmaster: %w", err)
	}
	env.Log.Warn("killed PostgreSQL for a drill", zap.Int("pid", postmaster.Pid))
	return postmaster.Pid, nil
}

// openPostmaster returns a handle of the running postmaster, which the caller must release.
func openPostmaster(dir *datadir.Dir) (*os.Process, error) {
	file, err := dir.ReadPIDFile()
	if err != nil {
		return nil, err
	}
	// The handle is a pidfd. It is taken before the check, so a signal cannot reach a process that reuses the PID.
	process, err := os.FindProcess(file.PID)
	if err != nil {
		return nil, err
	}
	if !dir.Running() {
		_ = process.Release() // cannot fail on Linux
		return nil, errors.New("PostgreSQL is not running")
	}
	return process, nil
}
