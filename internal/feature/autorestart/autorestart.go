// Package autorestart rolls out pending restarts automatically (pgha.auto_restart).
package autorestart

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/rolling"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// autoInterval is the time between two steps, and between two checks for pending restarts.
	autoInterval = 5 * time.Second
	// autoTimeout limits each wait during which nothing makes progress.
	autoTimeout = 5 * time.Minute
	// blockedDelay is how long the restart may be impossible before that is reported.
	blockedDelay  = 30 * time.Second
	autoRequester = "pgha.auto_restart"
	autoSource    = "rolling restart"
)

// Auto rolls out pending restarts while its member is the leader (pgha.auto_restart). It carries out one step at a time
// and then plans again, so the next leader continues where this one stopped.
type Auto struct {
	Admin *admin.Client
	// Permit coordinates the restarts with the replacement of pods. It is nil outside Kubernetes.
	Permit *Permit

	// failedAt is the revision of the configuration with which a step failed. No step follows until it changes.
	failedAt     int64
	blockedSince time.Time
}

// Register adds the automatic restarts. On Kubernetes it returns the permit through which they are held back, and
// otherwise nil.
func Register(host *feature.Host, client *admin.Client) *Permit {
	a := &Auto{Admin: client}
	if host.Settings().Config.Pgha.Kubernetes.RoleLabel != "" {
		a.Permit = &Permit{}
	}
	// It is not LeaderOnly, because the leader's own step would end its context.
	host.AddService(feature.Service{Name: "automatic restart", Run: a.run})
	return a.Permit
}

func (a *Auto) run(ctx context.Context, env feature.Env) error {
	for env.Await(ctx, func() bool { return responsible(env) }) && env.Tick(ctx, autoInterval) {
		for state := pendingState(env); state != nil && ctx.Err() == nil; state = pendingState(env) {
			a.check(ctx, env, state)
			a.Permit.release()
			_ = wait.For(ctx, autoInterval) // the loop checks ctx
		}
		a.failedAt, a.blockedSince = 0, time.Time{}
		env.Problems.Clear(autoSource)
	}
	return nil
}

func responsible(env feature.Env) bool {
	return env.Member.LeaderFor() > 0 && env.Settings().Dynamic.Maintenance.AutoRestart
}

// pendingState returns the state of the cluster if this member has to roll out a pending restart, and otherwise nil.
func pendingState(env feature.Env) *cluster.State {
	if !responsible(env) {
		return nil
	}
	state := cluster.Decode(env.Snapshot(), env.Member.State().Scope)
	if !slices.ContainsFunc(state.Members, func(m cluster.Member) bool { return m.PendingRestart }) {
		return nil
	}
	return state
}

func (a *Auto) check(ctx context.Context, env feature.Env, state *cluster.State) {
	if a.failedAt == state.Config.ModRevision {
		return
	}
	plan, err := a.plan(ctx, state)
	if err != nil {
		if a.blockedSince.IsZero() {
			a.blockedSince = time.Now()
		}
		if time.Since(a.blockedSince) >= blockedDelay {
			env.Problems.Set(autoSource, Codes().New(AutoRestartBlocked, "the automatic restart is waiting: %v", err).
				WithRemedy("fix the cause; the restart then continues"))
		}
		return
	}
	a.blockedSince = time.Time{}
	env.Problems.Clear(autoSource)
	if len(plan.Steps) == 0 || env.Member.LeaderFor() <= 0 ||
		!a.Permit.acquire(plan.Steps[0].Action == rolling.Switchover) {
		return
	}
	plan.Steps = plan.Steps[:1]
	if err := a.runStep(ctx, env.Log, plan); err != nil && ctx.Err() == nil {
		a.failedAt = state.Config.ModRevision
		env.Problems.Set(autoSource, Codes().New(AutoRestartFailed, "the automatic restart has stopped: %v", err).
			WithRemedy("correct the setting, or fix the cause and run pghactl restart %s --rolling --pending",
				state.Scope))
	}
}

func (a *Auto) plan(ctx context.Context, state *cluster.State) (rolling.Plan, error) {
	if missing := state.MissingMembers(); len(missing) > 0 {
		return rolling.Plan{}, fmt.Errorf("member %s is missing", missing[0])
	}
	sel := rolling.Selection{Pending: true}
	if switchedAlready(state) {
		sel.InPlace = "the restart is still pending after a switchover"
	}
	return a.runner().Plan(ctx, state, sel)
}

func (a *Auto) runner() rolling.Runner {
	return rolling.Runner{Admin: a.Admin, Requester: autoRequester, Timeout: autoTimeout}
}

// switchedAlready reports whether the leader got its role from Auto, after the last change of the configuration. If it
// still needs a restart, the value is one that only a primary has, and switchovers would continue forever.
func switchedAlready(state *cluster.State) bool {
	changes := admin.RoleChanges(state)
	return len(changes) > 0 && strings.HasPrefix(changes[len(changes)-1].Requester, autoRequester) &&
		state.Leader.ModRevision > state.Config.ModRevision
}

// runStep also fails if the restart has not applied the changes, because it would otherwise be repeated forever.
func (a *Auto) runStep(ctx context.Context, log *zap.Logger, plan rolling.Plan) error {
	step := plan.Steps[0]
	log.Info("rolling restart: starting step", zap.String("action", string(step.Action)),
		zap.String("member", step.Member), zap.String("changes", step.Changes), zap.String("reason", step.Reason))
	if _, err := a.runner().Run(ctx, plan); err != nil {
		return err
	}
	state, err := a.Admin.Load(ctx)
	if err != nil {
		return err
	}
	status, err := a.Admin.AppliedStatus(ctx, state, step.Member)
	if err == nil && len(status.PendingReason) > 0 &&
		(rolling.Member{Pending: status.PendingReason}).Changes() == step.Changes {
		return fmt.Errorf("the restart of %s has not applied the changes", step.Member)
	}
	return err
}

// Permit lets only one of two mechanisms stop a member at a time: Auto, and the replacement of outdated pods. A new pod
// has the new parameters anyway, so Auto leaves outdated pods alone. The zero value allows no restart.
type Permit struct {
	mu                  sync.Mutex
	restart, switchover bool
	busy                bool
}

// Allow sets whether a member may be restarted, and whether the leader may switch over. It reports whether a step is
// running, in which case no pod may be replaced.
func (p *Permit) Allow(restart, switchover bool) (busy bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.restart, p.switchover = restart, switchover
	return p.busy
}

// acquire reports whether a step may begin. A nil Permit allows all.
func (p *Permit) acquire(switchover bool) bool {
	if p == nil {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.busy = p.restart && (p.switchover || !switchover)
	return p.busy
}

func (p *Permit) release() {
	if p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.busy = false
	}
}

// Codes of the problems that this package reports.
const (
	AutoRestartBlocked problem.Code = "auto_restart_blocked"
	AutoRestartFailed  problem.Code = "auto_restart_failed"
)

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: AutoRestartBlocked, Severity: problem.Warning, Title: "the automatic restart is waiting",
		Explanation: "`pgha.auto_restart` is on and a restart is pending, but the cluster is paused or not healthy " +
			"enough to stop a member. The changed parameters are not in effect on all members.",
		Action: "Fix the cause that the summary names. The restart then continues automatically.",
	}, {
		Code: AutoRestartFailed, Severity: problem.Warning, Title: "the automatic restart has stopped",
		Explanation: "A step of the rolling restart failed, so the leader restarts no further member. It tries again " +
			"when the cluster configuration changes.",
		Action: "Correct the setting, or fix the cause and run `pghactl restart --rolling --pending`.",
	}}
}
