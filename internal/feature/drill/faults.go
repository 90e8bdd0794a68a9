package drill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres"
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

const hangKind = "hang-drill"

const (
	// hangGrace is how much longer than expected the agent may take to kill a hung server before the drill resumes it.
	hangGrace = 15 * time.Second
	// hangPollInterval is how often the drill checks whether the server has been killed.
	hangPollInterval = 100 * time.Millisecond
)

// stallDuration returns how long the agent may take to detect a stall and wait for its timeout.
func stallDuration(stallTimeout, loopWait time.Duration) time.Duration {
	return max(stallTimeout, 2*election.StallNotice) + loopWait
}

// hang stops all of the primary's processes, and returns when the agent has killed them. In every other case it resumes
// them, so the hang ends even if pghactl is gone.
func hang(ctx context.Context, env feature.Env, dir *datadir.Dir, attempt int) (err error) {
	if attempt == 1 {
		if env.Member.State().FailoversRepeated {
			return errors.New("failovers_repeated is reported, so a hung server would be replaced later than usual")
		}
		if err := cmp.Or(checkStallHandled(env), checkLeader(env)); err != nil {
			return err
		}
	}
	postmaster, err := openPostmaster(dir)
	if err != nil {
		return fmt.Errorf("could not find the postmaster: %w", err)
	}
	defer func() { _ = postmaster.Release() }() // cannot fail on Linux
	defer func() {
		if err != nil {
			err = errors.Join(err, resume(env.Log, postmaster))
		}
	}()
	if attempt > 1 {
		return errors.New("the agent was restarted during the drill")
	}
	// The postmaster is first, so that it starts no further processes.
	if err := postmaster.Signal(syscall.SIGSTOP); err != nil {
		return fmt.Errorf("could not stop the postmaster: %w", err)
	}
	if err := postgres.SignalChildren(postmaster.Pid, syscall.SIGSTOP); err != nil {
		return fmt.Errorf("could not stop PostgreSQL's processes: %w", err)
	}
	env.Log.Warn("stopped PostgreSQL's processes for a drill", zap.Int("pid", postmaster.Pid))
	settings := env.Settings().Dynamic
	return awaitKill(ctx, env, postmaster, stallDuration(settings.StallTimeout, settings.LoopWait)+hangGrace)
}

// checkStallHandled returns an error if the agent would leave a hung server alone.
func checkStallHandled(env feature.Env) error {
	switch {
	case env.Settings().Dynamic.StallTimeout == 0:
		return errors.New("pgha.stall_timeout is 0, so a hung server would not be replaced")
	case env.Member.State().Paused:
		return errors.New("the cluster is paused, so a hung server would not be replaced")
	}
	return nil
}

// awaitKill returns nil when the postmaster has exited, and an error when that can no longer be expected.
func awaitKill(ctx context.Context, env feature.Env, postmaster *os.Process, limit time.Duration) error {
	for start := time.Now(); !errors.Is(postmaster.Signal(syscall.Signal(0)), os.ErrProcessDone); {
		if err := checkStallHandled(env); err != nil {
			return err
		}
		if time.Since(start) > limit {
			return fmt.Errorf("the hung server was not replaced within %s", limit)
		}
		if !wait.Sleep(ctx, hangPollInterval) {
			return context.Cause(ctx)
		}
	}
	return nil
}

// resume continues the server's processes. The postmaster is last, so that its children cannot change meanwhile.
func resume(log *zap.Logger, postmaster *os.Process) error {
	err := errors.Join(postgres.SignalChildren(postmaster.Pid, syscall.SIGCONT), postmaster.Signal(syscall.SIGCONT))
	if err != nil {
		return fmt.Errorf("could not resume PostgreSQL's processes: %w", err)
	}
	log.Warn("resumed PostgreSQL's processes after a drill", zap.Int("pid", postmaster.Pid))
	return nil
}
