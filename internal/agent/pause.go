package agent

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
)

// pauseConfirmation lets the primary of a paused cluster pass its health checks without the store, for as long as the
// other members confirm the pause. Without them it cannot tell an outage of the store from a partition, on whose other
// side the pause may have ended.
type pauseConfirmation struct {
	until atomic.Int64 // an election.Instant
}

// Until returns the end of the last confirmation, or zero.
func (p *pauseConfirmation) Until() election.Instant { return election.Instant(p.until.Load()) }

// pauseTaskLimit only restarts the task, which runs for as long as its scope is active.
const pauseTaskLimit = 24 * time.Hour

func (a *Agent) confirmPauseTask() *task.Task {
	return &task.Task{
		Step: task.Named("confirm the pause with the other members"),
		While: task.Scope{
			Name:   "while a paused primary cannot reach the consensus store",
			Active: election.NeedsPauseConfirmation,
		},
		Timeout: pauseTaskLimit,
		Due: task.Whenever(func(ctx context.Context) error {
			a.keepConfirmingPause(ctx)
			return nil
		}),
	}
}

func (a *Agent) keepConfirmingPause(ctx context.Context) {
	for last := ""; ; {
		v := a.view()
		window := election.PauseWindow(v.Policy.TTL)
		why, refuted := election.PauseUnconfirmed(v, a.pauseReports(ctx, v, window/3))
		switch {
		case ctx.Err() != nil:
			return
		case why == "":
			a.pause.until.Store(int64(v.Now + window))
		case refuted:
			a.pause.until.Store(0)
		}
		if why != "" && why != last {
			a.Log.Warn("could not confirm that the cluster is still paused; the primary's health checks will fail",
				zap.String("why", why))
		}
		last = why
		a.publish()
		if !wait.Sleep(ctx, window/10) {
			return
		}
	}
}

// pauseReports queries the other members, and returns the reports of those that respond within timeout.
func (a *Agent) pauseReports(ctx context.Context, v *election.View, timeout time.Duration) []election.PauseReport {
	var targets []client.Target
	for _, m := range v.Store.Cluster.Members {
		if m.Name != v.Self.Name {
			targets = append(targets, client.To(m))
		}
	}
	var reports []election.PauseReport
	for _, p := range a.peers.Client.ProbeAll(ctx, targets, timeout) {
		if p.Err == nil {
			reports = append(reports, election.PauseReport{
				Name: p.Name, Paused: p.Status.Pause, Primary: p.Status.Role == api.RolePrimary,
			})
		}
	}
	return reports
}

// resumeRefusal returns why the dynamic configuration must not change from before to after, or "". It concerns only a
// change that ends a pause.
//
// Patroni's users stop the leader's agent during a pause, and resume in order to fail over. That remains possible with
// synchronous standbys: the server passes no health check without its agent, and completes no commit without them.
func (a *Agent) resumeRefusal(ctx context.Context, before, after []byte) string {
	if !admin.EndsPause(before, after) {
		return ""
	}
	s, err := a.store.Load(ctx)
	if err != nil {
		return "could not read the consensus store: " + err.Error()
	}
	c := cluster.Decode(s, a.opt.Config.Scope)
	if c.UnfencedLeader() == a.name() {
		return ""
	}
	err = admin.CheckResume(ctx, a.opt.Peers, c, a.State().View.Departed)
	e, failed := errors.AsType[*client.Error](err)
	agentStopped := failed && e.Kind == client.KindRefused
	if err == nil || agentStopped && c.Sync.Active() && len(c.Sync.Standbys) > 0 {
		return ""
	}
	return errhint.Text(err)
}
