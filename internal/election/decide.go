package election

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// Rule IDs that are not in the rule tables. Both indicate a bug.
const (
	ruleRefused RuleID = "guard.refused"
	ruleNone    RuleID = "decide.none"
)

// rule is one entry of roleRules. Its functions depend only on the View.
type rule struct {
	id  RuleID
	doc string
	// when reports whether the rule applies.
	when func(*View) bool
	// then builds the plan. Decide sets Plan.Rule.
	then func(*View) Plan
	// steady lets the reconcile rules add their actions to the plan.
	steady bool
}

// Decide evaluates the role rules in order and returns the plan of the first one that applies. A steady plan also gets
// the actions of every reconcile rule that applies. The guard (guard.go) then checks the result independently.
func Decide(v View) Plan { return DecideOn(&v) }

// DecideOn is like Decide but does not copy the View. It does not modify v.
func DecideOn(v *View) Plan {
	for i := range roleRules {
		r := &roleRules[i]
		if !r.when(v) {
			continue
		}
		p := r.then(v)
		p.Rule = r.id
		if r.steady {
			reconcile(v, &p)
		} else {
			reconcileUrgent(v, &p)
		}
		return guarded(v, p)
	}
	// The exhaustive test shows that some rule applies to every View, so reaching this point is a bug.
	return Plan{Rule: ruleNone, Reason: "no rule applies", Problem: true}
}

// Plan constructors: do is for normal operation, waits names the awaited event, and problem marks the plan for the
// operator's attention.

func do(reason string, actions ...Action) Plan { return Plan{Reason: reason, Actions: actions} }

func waits(reason, change string, actions ...Action) Plan {
	return Plan{Reason: reason, Change: change, Actions: actions}
}

func problem(reason, change string, actions ...Action) Plan {
	return Plan{Reason: reason, Change: change, Problem: true, Actions: actions}
}

// wake sets the maximum time until the next decision.
func (p Plan) wake(after time.Duration) Plan {
	p.Wake = after
	return p
}

func ago(d time.Duration) string { return d.Round(10 * time.Millisecond).String() }

// refuseSystem returns the plan for a data directory that belongs to another cluster.
func refuseSystem(v *View) Plan {
	p := problem(
		"the data directory belongs to a different cluster: its system identifier is "+v.Local.SystemID+
			", but the cluster's is "+v.Store.Cluster.Initialize.SystemID,
		"setting a different data_dir or scope. If this is the cluster's new data, for example after pg_upgrade, "+
			"run pghactl remove. Empty the data directory only if its data is obsolete",
	)
	switch {
	case v.Policy.Pause:
	case v.LeaderLease.Held() && v.down():
		p.Actions = []Action{ReleaseLeader{Why: "system identifier mismatch"}}
	case !v.down() && v.Local.Server != ServerUnknown && v.Local.Role == pgstate.RolePrimary:
		p.Actions = []Action{Demote{Why: "system identifier mismatch"}}
	case v.LeaderLease.Held() && v.standby():
		p.Actions = []Action{stopAndRelease()} // release the key to another member
	}
	return p
}

// reconcileRule adds one action to a steady plan.
type reconcileRule struct {
	id  RuleID
	doc string
	// when and then work as in a role rule. A rule has either both of them or a step.
	when func(*View) bool
	then func(*View) Action
	// step is the transition of the synchronous set for which the rule applies. Computing the next transition costs
	// more than all other rules together, so it is done once per decision.
	step syncMove
	// urgent also adds the action to a plan that is not steady, unless that plan starts a job.
	urgent bool
}

// applies reports whether the rule applies, given the next transition of the synchronous set.
func (r *reconcileRule) applies(v *View, next syncStep) bool {
	if r.step != syncIdle {
		return r.step == next.move
	}
	return r.when(v)
}

func (r *reconcileRule) action(v *View, next syncStep) Action {
	if r.step != syncIdle {
		return next.action()
	}
	return r.then(v)
}

func reconcile(v *View, p *Plan) {
	next := nextSyncStep(v)
	for i := range reconcileRules {
		if r := &reconcileRules[i]; r.applies(v, next) {
			p.Actions = append(p.Actions, r.action(v, next))
		}
	}
}

// reconcileUrgent adds the actions that cannot wait for a steady plan. A standby has none for as long as the store is
// unavailable, while a primary in failsafe mode keeps sending WAL.
func reconcileUrgent(v *View, p *Plan) {
	for i := range reconcileRules {
		if r := &reconcileRules[i]; r.urgent && r.when(v) && !slices.ContainsFunc(p.Actions, IsJob) {
			p.Actions = append(p.Actions, r.then(v))
		}
	}
}

// reloadable reports whether there is a server to reload and the role to write its files for is known.
func (v *View) reloadable() bool {
	switch v.Local.Server {
	case ServerStarting, ServerRunning, ServerUnresponsive:
		return v.Local.Role != pgstate.RoleUnknown || v.Local.Signal
	default:
		return false
	}
}

func historyStale(v *View) bool {
	c, tl := &v.Store.Cluster, v.Local.Timeline
	switch {
	case tl == 0:
		return false
	case tl == 1:
		return len(c.History) != 0
	case !c.HistorySeen || len(c.History) == 0:
		return true
	}
	return c.History[len(c.History)-1].Timeline != tl-1
}
