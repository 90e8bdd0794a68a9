package rolling

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
)

// observe queries all members for NewPlan, after they have applied the configuration in state. It returns an error with
// a hint if the cluster is not healthy enough for a rolling restart.
func observe(ctx context.Context, c *admin.Client, state *cluster.State) ([]Member, error) {
	if reason := unhealthy(state, nil); reason != "" {
		return nil, errhint.With(errors.New(reason),
			"a rolling restart needs a healthy cluster; see: pghactl list %s\n"+
				"to restart a single member regardless, omit --rolling", state.Scope)
	}
	var members []Member
	for _, m := range state.Members {
		status, err := c.AppliedStatus(ctx, state, m.Name)
		if err != nil {
			return nil, err
		}
		if stopsServer(status.Pgha.Job.Kind) {
			return nil, errhint.With(fmt.Errorf("member %s is already restarting", m.Name),
				"wait for the other restart to end; see: pghactl list %s", state.Scope)
		}
		if !status.Xlog.Known {
			return nil, errhint.With(fmt.Errorf("PostgreSQL on %s does not respond", m.Name), "see: pghactl why %s",
				m.Name)
		}
		installed, err := installedVersion(ctx, c, m)
		if err != nil {
			return nil, err
		}
		members = append(members,
			Member{Name: m.Name, Pending: status.PendingReason, Running: status.ServerVersion, Installed: installed})
	}
	return members, nil
}

func stopsServer(job election.JobKind) bool {
	return job == election.JobRestart || job == election.JobHandOver
}

// Runner carries out plans.
type Runner struct {
	Admin *admin.Client
	// Requester is recorded as the origin of the switchover.
	Requester string
	// WithoutPoolers leaves the connection poolers alone.
	WithoutPoolers bool
	// Timeout limits each wait during which nothing makes progress.
	Timeout time.Duration
	// Interval is the time between two steps, in which load balancers notice that a member is back.
	Interval time.Duration
	// Started, if set, is called with the index of each step.
	Started func(step int)
}

// Run carries out the steps in order, and stops at the first one that fails. It returns the number of completed steps.
func (r Runner) Run(ctx context.Context, plan Plan) (done int, err error) {
	leader := plan.leader
	for i, step := range plan.Steps {
		if i > 0 {
			if err := wait.For(ctx, r.Interval); err != nil {
				return i, err
			}
		}
		if r.Started != nil {
			r.Started(i)
		}
		if leader, err = r.runStep(ctx, plan, step, leader); err != nil {
			return i, err
		}
	}
	return len(plan.Steps), nil
}

// runStep returns the leader after the step.
func (r Runner) runStep(ctx context.Context, plan Plan, step Step, leader string) (string, error) {
	if step.afterLeader {
		if err := r.Admin.WaitCaughtUp(ctx, step.Member, true, r.Timeout); err != nil {
			return "", fmt.Errorf("standby %s has not replayed the leader's restart: %w", step.Member, err)
		}
	}
	state, err := r.Admin.WaitUntil(ctx, r.Timeout, func(now *cluster.State) string {
		if now.Leader.Present && now.Leader.Name != leader {
			return ""
		}
		if step.Action == Switchover && len(now.Eligible(cluster.Move{})) == 0 {
			return "there is no synchronous standby to switch over to"
		}
		if reason := unhealthy(now, plan.members); reason != "" {
			return reason
		}
		return r.restarting(ctx, now)
	})
	switch {
	case err != nil:
		return "", fmt.Errorf("the cluster is not ready for the next restart: %w", err)
	case state.Leader.Name != leader:
		return "", fmt.Errorf("the leader changed from %s to %s in the meantime", leader, state.Leader.Name)
	case step.Action == Switchover:
		leader, err = r.switchover(ctx, state)
	default:
		err = r.restart(ctx, state, step.Member)
	}
	if err != nil {
		return "", err
	}
	if step.Member != leader {
		if err := r.Admin.WaitCaughtUp(ctx, step.Member, false, r.Timeout); err != nil {
			return "", fmt.Errorf("member %s was restarted but has not caught up: %w", step.Member, err)
		}
	}
	return leader, nil
}

// restarting returns a reason to wait if a member may be about to stop, or "". The store shows a member as running
// while it drains its clients, so the agents are queried.
func (r Runner) restarting(ctx context.Context, state *cluster.State) string {
	for _, m := range state.Members {
		switch status, err := r.Admin.MemberStatus(ctx, m); {
		case err != nil:
			return fmt.Sprintf("could not query member %s: %v", m.Name, err)
		case stopsServer(status.Pgha.Job.Kind):
			return fmt.Sprintf("member %s is already restarting", m.Name)
		}
	}
	return ""
}

func (r Runner) restart(ctx context.Context, state *cluster.State, name string) error {
	// WaitCaughtUp awaits a standby, because it allows for a long replay.
	request := admin.RestartRequest{
		Members: []string{name}, Wait: name == state.Leader.Name, WaitTimeout: r.Timeout,
		WithoutPoolers: r.WithoutPoolers,
	}
	results, err := r.Admin.Restart(ctx, state, request)
	if err != nil {
		return err
	}
	for _, result := range results {
		if !result.OK {
			return fmt.Errorf("could not restart member %s: %w", name, result.Err)
		}
	}
	return nil
}

// switchover lets the agents choose the candidate. They prefer a member without a pending restart, and NewPlan has made
// sure that none has an older version or lower limits.
func (r Runner) switchover(ctx context.Context, state *cluster.State) (leader string, err error) {
	if err := r.preflight(ctx, state); err != nil {
		return "", err
	}
	result, err := r.Admin.Switchover(ctx, state, r.move(state), r.Timeout)
	return result.Leader, err
}

func (r Runner) move(state *cluster.State) cluster.Move {
	return cluster.Move{Leader: state.Leader.Name, Requester: r.Requester, WithoutPoolers: r.WithoutPoolers}
}

func (r Runner) preflight(ctx context.Context, state *cluster.State) error {
	for _, check := range r.Admin.Preflight(ctx, state, r.move(state)) {
		if check.Severity == problem.Critical {
			return errhint.With(fmt.Errorf("a switchover is not possible: %s", check.Summary), "%s", check.Remedy)
		}
	}
	return nil
}

// Plan observes the members and plans their restart. It changes nothing. It returns an error with a hint if the cluster
// is not healthy, or if the switchover would be refused now, so that no standby restarts in vain.
func (r Runner) Plan(ctx context.Context, state *cluster.State, sel Selection) (Plan, error) {
	if _, err := admin.SelectMembers(state, sel.Members, ""); err != nil {
		return Plan{}, err
	}
	members, err := observe(ctx, r.Admin, state)
	if err != nil {
		return Plan{}, err
	}
	plan, err := NewPlan(state, members, sel)
	if err == nil && slices.ContainsFunc(plan.Steps, func(s Step) bool { return s.Action == Switchover }) {
		err = r.preflight(ctx, state)
	}
	return plan, err
}

// Remaining returns the members that have a step from index done on, each once.
func (p Plan) Remaining(done int) (names []string) {
	for _, step := range p.Steps[done:] {
		if !slices.Contains(names, step.Member) {
			names = append(names, step.Member)
		}
	}
	return names
}

// installedVersion returns the version of the PostgreSQL programs on a member, such as 150004, or zero if the agent
// cannot run them.
func installedVersion(ctx context.Context, c *admin.Client, m cluster.Member) (int, error) {
	installed, err := admin.GetPublic[api.Installed](ctx, c, m, api.InstalledPath)
	if err != nil {
		return 0, fmt.Errorf("could not read the installed version of member %s: %w", m.Name, err)
	}
	return installed.Version, nil
}
