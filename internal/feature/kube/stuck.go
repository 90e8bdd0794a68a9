package kube

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// A mistake in the pod template can keep every member from leading, and the correction then reaches no pod through a
// rolling update. A member that cannot run PostgreSQL therefore replaces its own outdated pod.

// StuckDelay is how long PostgreSQL must have been down before a member replaces its own pod. It outlasts a restart,
// a failover and the leader's own attempt to replace the pod.
const StuckDelay = 30 * time.Second

// ReplaceOutdated deletes the named pod if it is not from its StatefulSet's current template, and idle returns true
// both before and after that has been read. Errors are logged at the debug level, because the caller repeats the call.
func ReplaceOutdated(ctx context.Context, client *kubeclient.Client, name string, idle func() bool, log *zap.Logger) {
	if !idle() {
		return
	}
	set, err := client.GetStatefulSet(ctx, kubeclient.StatefulSetOf(name))
	p := kubeclient.Pod{Revision: set.Status.UpdateRevision}
	p.Metadata.Name = name
	if err == nil && set.StatusIsCurrent() && p.Revision != "" {
		err = client.ReadPod(ctx, &p)
	}
	if err == nil && !p.MissingOrTerminating() && p.Outdated() && idle() {
		log.Info("deleting this member's outdated pod, because PostgreSQL does not run in it",
			zap.String("revision", p.Revision))
		err = client.DeletePod(ctx, name, p.Metadata.UID)
	}
	if err != nil {
		log.Debug("could not check whether this member's pod is outdated", zap.Error(err))
	}
}

// replaceWhenStuck replaces the local pod if it is outdated while the member is idle, until ctx is canceled.
func replaceWhenStuck(ctx context.Context, client *kubeclient.Client, env feature.Env) {
	down := func() bool { return !env.Status().Server.Responding }
	for env.Await(ctx, down) {
		for since := time.Now(); env.Tick(ctx, leaderSyncInterval) && down(); {
			if time.Since(since) >= StuckDelay {
				ReplaceOutdated(ctx, client, env.Status().Name, func() bool { return isIdle(env) }, env.Log)
			}
		}
	}
}

// isIdle reports whether PostgreSQL has no process, the agent has no job, and neither is so on purpose.
func isIdle(env feature.Env) bool {
	s := env.Status()
	// Without a job, StateCreating means that the last clone has failed.
	down := []election.MemberState{
		election.StateStopped, election.StateCrashed, election.StateStartFailed, election.StateRestartFailed,
		election.StateInitFailed, election.StateRestoreFailed, election.StateCreating,
	}
	if s.Job != nil || s.Pause || !slices.Contains(down, s.Server.State) {
		return false
	}
	state := cluster.Decode(env.Snapshot(), s.Scope)
	return !state.Upgrade.Active() && !state.Restore.Active()
}
