package agent

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// heartbeatLog holds the most recent heartbeat log line.
type heartbeat struct {
	said string
	at   election.Instant
}

// logHeartbeat logs the member's status in Patroni's wording (row H-008), once per loop_wait and on every change.
// Existing alerts match these lines or their absence.
func (a *Agent) sayHeartbeat(v *election.View, p *election.Plan) {
	say, once, away := false, false, false
	a.facts.With(func(f *server.Facts) {
		say, once, away = f.Config.Pgha.HeartbeatLog, f.Config.Log.DeduplicateHeartbeatLogs, f.StoreErr != ""
	})
	line := heartbeatWords(v, p, away)
	last := &a.beat
	if !say || line == last.said && (once || v.Now-last.at < v.Policy.LoopWait-member.StepSlack(v.Policy.LoopWait)) {
		return
	}
	last.said, last.at = line, v.Now
	if !strings.Contains(line, "no action. ") {
		a.Log.Info(fmt.Sprintf("Lock owner: %s; I am %s", cmp.Or(v.Store.Cluster.Leader.Name, "None"), v.Self.Name))
	}
	a.Log.Info(line)
}

func heartbeatWords(v *election.View, p *election.Plan, away bool) string {
	var words string
	leaderRole := "leader"
	if v.Policy.StandbyCluster {
		leaderRole = "standby leader"
	}
	leader, runs := v.Store.Cluster.Leader.Name, v.Local.Server == election.ServerRunning
	switch {
	case plans[election.Promote](p):
		words = "promoted self to leader by acquiring session lock"
	case plans[election.Demote](p) && away:
		words = "demoted self because DCS is not accessible and I was a leader"
	case plans[election.Demote](p):
		words = "demoting self because I do not have the lock and I was a leader"
	case v.Job.Kind != election.JobNone:
		words = string(v.Job.Kind) + " in progress"
	case away:
		words = "DCS is not accessible"
	case runs && v.Own.Held() && (v.Local.Role == election.RolePrimary) != v.Policy.StandbyCluster:
		words = fmt.Sprintf("no action. I am (%s), the %s with the lock", v.Self.Name, leaderRole)
	case runs && v.Local.Role == election.RoleStandby && leader != "" && leader != v.Self.Name:
		words = fmt.Sprintf("no action. I am (%s), a secondary, and following a %s (%s)", v.Self.Name, leaderRole, leader)
	default:
		words = p.Reason
	}
	if v.Policy.Pause {
		return "PAUSE: " + words
	}
	return words
}

// hasAction reports whether p contains an action of type T.
func plans[T election.Action](p *election.Plan) bool {
	return slices.ContainsFunc(p.Actions, func(act election.Action) bool { _, is := act.(T); return is })
}
