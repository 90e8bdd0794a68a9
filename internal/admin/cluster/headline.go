package cluster

import (
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// Headline states whether the cluster accepts writes. Its JSON form is documented output of pghactl.
type Headline struct {
	Writable bool   `json:"writable"`
	Member   string `json:"member,omitempty"` // the leader, even if it accepts no writes
	// Severity is Info in normal operation, Warning if the statement is unverified or depends on failsafe mode, and
	// Critical if writes fail or may fail.
	Severity problem.Severity `json:"severity"`
	// Text is a short statement, such as "b accepts writes" or "no member has accepted writes for 12s".
	Text string `json:"text"`
	// Since is the estimated start of an outage, if it is known.
	Since  *time.Time `json:"since,omitempty"`
	Reason string     `json:"reason,omitempty"`
	Remedy string     `json:"remedy,omitempty"`
}

const noWrites = "no member accepts writes"

func (d *diagnosis) headline() Headline {
	v := d.view
	leader, registered := d.State.LeadingMember()
	report := d.report(v.Leader)
	h := Headline{Member: v.Leader, Writable: !v.StandbyOf, Severity: problem.Info, Text: v.Leader + " accepts writes"}
	if v.StandbyOf {
		h.Text = v.Leader + " leads this standby cluster, which is read-only"
	}
	if d.has(problem.LeaderNotResponding) {
		h = d.outage()
		h.Text = "leader " + v.Leader + " is not responding"
		return h
	}
	if p, found := v.problem(problem.PrimaryWithoutLeaderKey); found && v.Pause && v.Leader == "" {
		h.Member = p.Member
		h.Writable = true
		h.Severity = problem.Warning
		h.Text = p.Member + " accepts writes, but the paused cluster has no leader"
		return h
	}
	ready := leader.State == election.StateRunning && (v.StandbyOf || IsPrimaryRole(leader.Role))
	if report.Cluster != nil { // the agent's response is newer than its key
		ready = report.Cluster.Serving
	}
	if !registered || !ready || d.has(problem.CommitsBlocked) || report.Now.NoWrites {
		return d.outage()
	}
	if d.has(problem.FailsafeActive) {
		h.Severity, h.Text = problem.Warning, h.Text+" in failsafe mode"
		return h
	}
	if report.Error != "" && !report.Reachable {
		h.Severity, h.Text = problem.Warning, v.Leader+" is the leader according to the consensus store"
		h.Reason = "could not verify that it accepts writes: " + report.Error
	}
	return h
}

// outage returns the headline of a cluster in which no member accepts writes.
func (d *diagnosis) outage() Headline {
	v := d.view
	h := Headline{Member: v.Leader, Severity: problem.Critical, Text: noWrites}
	var longest time.Duration
	for _, r := range d.Reports {
		if r.Cluster != nil {
			longest = max(longest, time.Duration(r.Cluster.OutageMS)*time.Millisecond)
		}
	}
	if longest > 0 {
		h.Since = new(d.Now.Add(-longest).UTC().Truncate(time.Millisecond))
		h.Text = fmt.Sprintf("no member has accepted writes for %s", max(time.Second, longest.Round(time.Second)))
	}
	switch {
	case v.StandbyOf:
		h.Text = "this standby cluster has no running leader"
	case v.FromAgents && slices.ContainsFunc(d.Reports, func(r Report) bool { return r.Error != "" }):
		h.Text = "none of the members that respond accepts writes"
	}
	return h
}

// explainHeadline gives an abnormal headline the cause and the remedy of the first incident. If no problem explains
// it, the leader's decision becomes that incident, as during a promotion that keeps failing.
func (d *diagnosis) explainHeadline() {
	v, h := d.view, &d.view.Headline
	if h.Severity == problem.Info {
		return
	}
	explained := len(v.Incidents) > 0 && v.Incidents[0].Code != problem.UnsupportedVersion &&
		v.Incidents[0].Severity.Rank() <= h.Severity.Rank()
	if now := d.report(v.Leader).decision(); !explained && now != nil {
		p := problem.New(problem.DecisionBlocked, "%s", now.Reason).WithSeverity(h.Severity).WithEffect("%s", h.Text)
		v.Incidents = slices.Insert(v.Incidents, 0, merge([]Problem{{Problem: p, Member: v.Leader}}))
	}
	if len(v.Incidents) > 0 {
		h.Reason = v.Incidents[0].Cause()
		h.Remedy = v.Incidents[0].Remedy
	}
}
