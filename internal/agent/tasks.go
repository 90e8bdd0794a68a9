package agent

import (
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/election"
)

// allTasks returns the background tasks of the agent, including those of its server.
func (a *Agent) allTasks() []*task.Task {
	always := task.Always()
	leading := task.Scope{Name: "while this member leads", Active: func(v *election.View) bool { return v.Own.Held() }}
	all := append(a.server.Tasks(), []*task.Task{
		{Step: task.Named("do the scheduled restart"), While: always, Timeout: restartMost, Due: a.restarts.work},
		{Step: task.Named("carry declared settings"), While: leading, Timeout: storeCall, Due: a.declared.work},
		{Step: task.Named("ask who else has this name"), While: always, Timeout: 2 * namesakeTime, Due: a.namesakes.work},
	}...)
	if a.opt.MoveEtcd != nil { // it does not stay on the primary's node (docs/safety.md, hole 20)
		all = append(all, &task.Task{Step: task.Named("move etcd's leadership"), While: leading, Interval: etcdEvery, Timeout: 3 * storeCall, Due: task.Whenever(a.opt.MoveEtcd)})
	}
	return all
}
