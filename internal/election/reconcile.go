package election

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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
