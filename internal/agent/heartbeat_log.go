package agent

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// heartbeatLog holds the most recent heartbeat log line.
type heartbeatLog struct {
	line string
	at   election.Instant
}

// logHeartbeat logs the member's status in Patroni's wording (row H-008), once per loop_wait and on every change.
// Existing alerts match these lines or their absence.
func (a *Agent) logHeartbeat(v *election.View, p *election.Plan) {
	enabled := false
	deduplicate := false
	storeDown := false
	a.facts.With(func(f *server.Facts) {
		enabled = f.Config.Pgha.HeartbeatLog
		deduplicate = f.Config.Log.DeduplicateHeartbeatLogs
		storeDown = f.StoreErr() != ""
	})
	line, steady := heartbeatMessage(v, p, storeDown)
	last := &a.heartbeatLog
	if !enabled || line == last.line &&
		(deduplicate || v.Now-last.at < v.Policy.LoopWait-member.TickSlack(v.Policy.LoopWait)) {
		return
	}
	last.line, last.at = line, v.Now
	if !steady {
		a.Log.Info(fmt.Sprintf("Lock owner: %s; I am %s", cmp.Or(v.Store.Cluster.Leader.Name, "None"), v.Self.Name))
	}
	a.Log.Info(line)
}

// heartbeatMessage returns the member's status. steady is true for a leader or standby that has nothing to do.
func heartbeatMessage(v *election.View, p *election.Plan, storeDown bool) (message string, steady bool) {
	leaderRole := "leader"
	if v.Policy.StandbyCluster {
		leaderRole = "standby leader"
	}
	leader, runs := v.Store.Cluster.Leader.Name, v.Local.Server == election.ServerRunning
	anotherLeads := leader != "" && leader != v.Self.Name
	switch {
	case hasAction[election.Promote](p):
		message = "promoted self to leader by acquiring session lock"
	case hasAction[election.Demote](p) && storeDown:
		message = "demoted self because DCS is not accessible and I was a leader"
	case hasAction[election.Demote](p):
		message = "demoting self because I do not have the lock and I was a leader"
	case v.Job.Kind != election.JobNone:
		message = string(v.Job.Kind) + " in progress"
	case storeDown:
		message = "DCS is not accessible"
	case runs && v.LeaderLease.Held() && (v.Local.Role == pgstate.RolePrimary) != v.Policy.StandbyCluster:
		steady = true
		message = fmt.Sprintf("no action. I am (%s), the %s with the lock", v.Self.Name, leaderRole)
	case runs && v.Local.Role == pgstate.RoleStandby && anotherLeads:
		steady = true
		message = fmt.Sprintf("no action. I am (%s), a secondary, and following a %s (%s)",
			v.Self.Name, leaderRole, leader)
	default:
		message = p.Reason
	}
	if v.Policy.Pause {
		message = "PAUSE: " + message
	}
	return message, steady
}

// hasAction reports whether p contains an action of type T.
func hasAction[T election.Action](p *election.Plan) bool {
	return slices.ContainsFunc(p.Actions, func(act election.Action) bool { _, is := act.(T); return is })
}
