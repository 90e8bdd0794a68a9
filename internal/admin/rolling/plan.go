// Package rolling restarts the members of a cluster one at a time, so that clients see at most one change of the
// leader. It serves pghactl restart --rolling and the setting pgha.auto_restart.
//
// A plan is derived from the state of the members alone. Nothing is stored, so an interrupted restart is resumed by
// planning again. All steps are ordinary requests to the agents, which apply their own checks and drain their clients.
package rolling

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
)

// Member is what a plan needs from a member's agent.
type Member struct {
	Name    string
	Pending map[string]pgoptions.Change // parameters that require a restart
	// Running and Installed are versions such as 150004. Installed is zero if it is unknown.
	Running, Installed int

	trails bool // see cluster.State.Trails
}

// upgraded reports whether a restart would apply a newer minor version.
func (m Member) upgraded() bool {
	return m.Installed > m.Running && m.Installed/10000 == m.Running/10000
}

// nextVersion returns the version that m runs after a restart.
func (m Member) nextVersion() int {
	if m.upgraded() {
		return m.Installed
	}
	return m.Running
}

// limits returns the pending changes of the parameters that must not be lower on a standby than on its primary.
func (m Member) limits() (raised, lowered []string) {
	for _, name := range []string{
		"max_connections", "max_locks_per_transaction", "max_prepared_transactions", "max_wal_senders",
		"max_worker_processes",
	} {
		old, _ := strconv.Atoi(m.Pending[name].Old)
		switch next, err := strconv.Atoi(m.Pending[name].New); {
		case err == nil && next > old:
			raised = append(raised, name)
		case err == nil && next < old:
			lowered = append(lowered, name)
		}
	}
	return raised, lowered
}

// Changes describes what a restart of m applies.
func (m Member) Changes() string {
	var parts []string
	if m.upgraded() {
		parts = append(parts, fmt.Sprintf("PostgreSQL %s -> %s", version(m.Running), version(m.Installed)))
	}
	for _, name := range slices.Sorted(maps.Keys(m.Pending)) {
		parts = append(parts, fmt.Sprintf("%s %s -> %s",
			name, display(m.Pending[name].Old), display(m.Pending[name].New)))
	}
	return strings.Join(parts, ", ")
}

func version(n int) string { return fmt.Sprintf("%d.%d", n/10000, n%10000) }

// display returns a parameter's value for a plan. An agent reports "?" for one that was removed from the configuration.
func display(value string) string {
	switch value {
	case "":
		return "''"
	case "?":
		return "default"
	}
	return value
}

// Selection determines the members to restart. The zero value selects all.
type Selection struct {
	Members []string // if not empty, only these
	// Pending selects members with a pending restart, and Upgraded those with a newer minor version installed. If both
	// are set, one of the conditions is enough.
	Pending, Upgraded bool
	// InPlace, if not empty, is a reason to restart the leader without a switchover.
	InPlace string
}

func (s Selection) names(name string) bool {
	return len(s.Members) == 0 || slices.Contains(s.Members, name)
}

func (s Selection) matches(m Member) bool {
	all := !s.Pending && !s.Upgraded
	return s.names(m.Name) && (all || s.Pending && len(m.Pending) > 0 || s.Upgraded && m.upgraded())
}

// Action is the kind of a Step.
type Action string

// The actions of a plan.
const (
	RestartStandby Action = "restart_standby"
	// Switchover moves the leader role away from the member, which then starts again as a standby.
	Switchover Action = "switchover"
	// RestartLeader restarts the leader in place, which interrupts writes for longer than a switchover.
	RestartLeader Action = "restart_leader"
)

// Step is one step of a Plan. Its JSON form is documented output of pghactl.
type Step struct {
	Action  Action `json:"action"`
	Member  string `json:"member"`
	Changes string `json:"changes,omitempty"`
	// Reason explains a departure from the usual order.
	Reason string `json:"reason,omitempty"`

	afterLeader bool // the standby must first replay the leader's restart
}

// String describes the step without its changes and reason.
func (s Step) String() string {
	switch s.Action {
	case Switchover:
		return fmt.Sprintf("switch over from %s, which restarts as a standby", s.Member)
	case RestartLeader:
		return fmt.Sprintf("restart the leader %s in place", s.Member)
	default:
		return "restart standby " + s.Member
	}
}

// Plan lists the steps of a rolling restart in order. It has none if no member is selected.
type Plan struct {
	Steps    []Step
	Warnings []string

	leader  string
	members []string // all of them must be healthy before each step
}

// NewPlan plans a rolling restart. It returns an error with a hint if the restart is not
// safe in this state.
//
// Standbys go first, and the leader hands over last. A standby cannot run with a lower max_connections, or a related
// limit, than its primary. A lower value therefore never reaches a primary through a switchover: the leader restarts in
// place, and the standbys follow. A standby that needs a higher limit or a newer version as well restarts twice.
func NewPlan(state *cluster.State, members []Member, sel Selection) (Plan, error) {
	plan := Plan{leader: state.Leader.Name}
	var leader Member
	var standbys []Member
	for _, m := range members {
		plan.members = append(plan.members, m.Name)
		registered, _ := state.Find(m.Name)
		m.trails = state.Trails(registered)
		if m.Name == plan.leader {
			leader = m
		} else {
			standbys = append(standbys, m)
		}
	}
	before, after, err := standbySteps(standbys, leader, sel)
	if err != nil {
		return Plan{}, err
	}
	plan.Steps = before
	if sel.matches(leader) {
		step := leaderStep(state, leader, sel)
		if step.Action == Switchover && !state.Failover.IsZero() {
			return Plan{}, errhint.With(errors.New("a switchover is already scheduled or in progress"),
				"wait for it, or cancel it: pghactl flush %s switchover", state.Scope)
		}
		plan.Steps = slices.Concat(before, []Step{step}, after)
	}
	plan.Warnings = warnings(state, standbys, plan.Steps)
	if _, lowered := leader.limits(); len(lowered) > 0 && sel.matches(leader) {
		plan.Warnings = append(plan.Warnings, deferredLimits(state.Scope, standbys, lowered)...)
	}
	return plan, nil
}

// standbySteps returns the restarts of standbys before and after the leader's step.
func standbySteps(standbys []Member, leader Member, sel Selection) (before, after []Step, err error) {
	_, lowered := leader.limits()
	for _, m := range standbys {
		raised, ownLowered := m.limits()
		follows := sel.matches(leader) && len(lowered) > 0 && sel.names(m.Name) && !m.trails
		if sel.matches(m) && (!follows || len(raised) > 0 || m.upgraded()) {
			// If the plan is made after the leader's restart, only the standby still shows the lower limit.
			before = append(before, Step{
				Action: RestartStandby, Member: m.Name, Changes: m.Changes(),
				afterLeader: len(ownLowered) > 0 && !m.trails,
			})
			m.Pending, m.Running = nil, m.nextVersion()
		}
		if follows {
			after = append(after, Step{
				Action: RestartStandby, Member: m.Name, Changes: m.Changes(), afterLeader: true,
				Reason: "it follows the leader's lower " + strings.Join(lowered, " and "),
			})
		}
		if sel.matches(leader) {
			if err := checkPrecedes(m, leader); err != nil {
				return nil, nil, err
			}
		}
	}
	return before, after, nil
}

// deferredLimits returns a warning for each standby that replays the leader's lower limits too late for this plan.
func deferredLimits(scope string, standbys []Member, lowered []string) (out []string) {
	for _, m := range standbys {
		if m.trails {
			out = append(out, fmt.Sprintf("standby %s keeps the higher %s until it has replayed the leader's restart; "+
				"then run: pghactl restart %s %[1]s", m.Name, strings.Join(lowered, " and "), scope))
		}
	}
	return out
}

// checkPrecedes returns an error if the leader must not restart while the standby is in this state.
func checkPrecedes(standby, leader Member) error {
	if standby.Running < leader.nextVersion() && leader.upgraded() {
		return olderStandby(standby, leader)
	}
	raised, _ := leader.limits()
	for _, name := range raised {
		if _, pending := standby.Pending[name]; pending {
			return errhint.With(fmt.Errorf("standby %s must get the higher %s before the leader, or its replay stops",
				standby.Name, name), "include it, for example with --pending and without member names")
		}
	}
	return nil
}

func olderStandby(standby, leader Member) error {
	return errhint.With(fmt.Errorf("the leader %s would run PostgreSQL %s while standby %s still runs %s",
		leader.Name, version(leader.nextVersion()), standby.Name, version(standby.Running)),
		"install the new version on %s, and include it in the restart with --upgraded", standby.Name)
}

func leaderStep(state *cluster.State, leader Member, sel Selection) Step {
	step := Step{Action: RestartLeader, Member: leader.Name, Changes: leader.Changes()}
	switch _, lowered := leader.limits(); {
	case len(lowered) > 0:
		step.Reason = "a standby cannot have a lower " + strings.Join(lowered, " or ") + " than its primary"
	case len(state.Candidates()) == 0:
		step.Reason = "no standby can become the leader"
	case sel.InPlace != "":
		step.Reason = sel.InPlace
	default:
		step.Action = Switchover
	}
	return step
}

func warnings(state *cluster.State, standbys []Member, steps []Step) (out []string) {
	if len(steps) == 0 {
		return nil
	}
	for _, name := range state.MissingMembers() {
		out = append(out, fmt.Sprintf("member %s is missing, and is not restarted", name))
	}
	counted := slices.DeleteFunc(slices.Clone(standbys), func(m Member) bool {
		registered, _ := state.Find(m.Name)
		return state.Auxiliary(registered)
	})
	if len(counted) == 1 {
		text := "there is only one standby"
		if len(standbys) > 1 {
			text += " that can lead or confirm commits"
		}
		text += ": no failover is possible while a member restarts"
		if state.Config.StrictSync() {
			text += ", and commits wait because of synchronous_mode_strict"
		}
		out = append(out, text)
	}
	return out
}

// unhealthy returns the reason why no member may be stopped now, or "". It requires the named members to be registered.
func unhealthy(state *cluster.State, expected []string) string {
	err := state.CheckDisturbance(cluster.Disturbance{
		Tolerates: cluster.StandbyCluster | cluster.MemberMissing | cluster.NoStreamTag | cluster.PendingRestart,
		Members:   expected,
	})
	if err != nil {
		return err.Error()
	}
	return ""
}
