package agent

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

// allTasks returns the background tasks of the agent, including those of its server.
func (a *Agent) allTasks() []*task.Task {
	always := task.Always()
	leading := task.Scope{
		Name:   "while this member is the leader",
		Active: func(v *election.View) bool { return v.LeaderLease.Held() },
	}
	all := append(a.server.Tasks(), []*task.Task{
		{Step: task.Named("run the scheduled restart"), While: always, Timeout: restartTaskLimit, Due: a.restarts.work},
		{Step: task.Named("apply declared settings"), While: leading, Timeout: storeTimeout, Due: a.declared.work},
		{
			Step:  task.Named("check for a duplicate member name"),
			While: always, Timeout: 2 * duplicateProbeTimeout, Due: a.duplicateNames.work,
		},
		{Step: task.Named("save the history of stores"), While: always, Timeout: storeTimeout, Due: a.successions.saveWork},
		{
			Step:  task.Quiet("check whether the cluster has continued in another store"),
			While: always, Interval: time.Second, Timeout: successionQueryTimeout, Due: a.successions.queryWork,
		},
	}...)
	// the etcd leader must not stay on the primary's node (docs/concepts/safety.md, hazard 20)
	if a.opt.MoveEtcd != nil {
		all = append(all, &task.Task{
			Step:  task.Named("move the etcd leader off this node"),
			While: leading, Interval: time.Second, Timeout: 3 * storeTimeout,
			Due: a.etcdLeaderCheck(), Routine: true,
		})
	}
	return all
}

// etcdLeaderCheck returns the Due function of the task that calls MoveEtcd. It runs after each election of the cluster
// or of etcd, and periodically in case that attempt has failed.
func (a *Agent) etcdLeaderCheck() func(*election.View) task.Work {
	type leaders struct{ epoch, raftTerm uint64 }
	var checked leaders
	var next election.Instant
	return func(v *election.View) task.Work {
		current := leaders{epoch: v.Store.Cluster.LeaderEpoch.Epoch}
		current.raftTerm = a.m.RaftTerm()
		if current == checked && v.Now < next {
			return nil
		}
		checked, next = current, v.Now+etcdLeaderCheckInterval
		return a.opt.MoveEtcd
	}
}

// Settings returns the local and the dynamic configuration in effect. The caller must not modify them.
func (a *Agent) Settings() *server.Settings { return a.facts.CurrentSettings() }

// View returns the current input of the decision rules. The caller must not modify its slices.
func (a *Agent) View() *election.View { return a.view() }

// QueryFencer returns an error if the fencer does not respond. A standby sends it no requests, so the agent does not
// otherwise notice that.
func (a *Agent) QueryFencer(ctx context.Context) error { return a.m.Fencer.Refresh(ctx) }

// StoreSnapshot returns the last known content of the store, in which the records of operations may be out of date.
func (a *Agent) StoreSnapshot() dcs.Snapshot { return a.facts.StoreSnapshot() }

// AddTask schedules the task of a feature. It must be called before Run, and before the REST API is served.
func (a *Agent) AddTask(t feature.IsolatedTask) {
	a.tasks.Tasks = append(a.tasks.Tasks, task.FromFeature(t))
}
