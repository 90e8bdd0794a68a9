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

// Summarize sets the headline from the store alone. AddLive replaces it.
func (v *View) Summarize() { v.Headline = v.headline(Live{}) }

func (v *View) headline(live Live) Headline {
	c := v.Source
	leader, registered := c.LeadingMember()
	report := reportOf(live.Reports, v.Leader)
	h := Headline{Member: v.Leader, Writable: !v.StandbyOf, Severity: problem.Info, Text: v.Leader + " accepts writes"}
	if v.StandbyOf {
		h.Text = v.Leader + " leads this standby cluster, which is read-only"
	}
	if p, found := v.problem(problem.LeaderNotResponding); found {
		h = v.outage(live).because(p)
		h.Text = "leader " + v.Leader + " is not responding"
		return h
	}
	if p, found := v.problem(problem.PrimaryWithoutLeaderKey); found && v.Pause && v.Leader == "" {
		h.Member = p.Member
		h.Writable = true
		h.Severity = problem.Warning
		h.Text = p.Member + " accepts writes, but the paused cluster has no leader"
		return h.because(p)
	}
	_, blocked := v.problem(problem.CommitsBlocked)
	ready := leader.State == election.StateRunning && (v.StandbyOf || IsPrimaryRole(leader.Role))
	if report.Cluster != nil { // the agent's response is newer than its key
		ready = report.Cluster.Serving
	}
	if !registered || !ready || blocked || report.Now != nil && report.Now.NoWrites {
		return v.outage(live)
	}
	if p, found := v.problem(problem.FailsafeActive); found {
		h.Severity, h.Text = problem.Warning, h.Text+" in failsafe mode"
		return h.because(p)
	}
	if report.Error != "" {
		h.Severity, h.Text = problem.Warning, v.Leader+" is the leader according to the consensus store"
		h.Reason = "could not verify that it accepts writes: " + report.Error
	}
	return h
}

// outage returns the headline of a cluster in which no member accepts writes.
func (v *View) outage(live Live) Headline {
	h := Headline{Member: v.Leader, Severity: problem.Critical, Text: "no member accepts writes"}
	var longest time.Duration
	for _, r := range live.Reports {
		if r.Cluster != nil {
			longest = max(longest, time.Duration(r.Cluster.OutageMS)*time.Millisecond)
		}
	}
	if longest > 0 {
		h.Since = new(live.Now.Add(-longest).UTC().Truncate(time.Millisecond))
		h.Text = fmt.Sprintf("no member has accepted writes for %s", max(time.Second, longest.Round(time.Second)))
	}
	switch {
	case v.StandbyOf:
		h.Text = "this standby cluster has no running leader"
	case v.FromAgents && slices.ContainsFunc(live.Reports, func(r Report) bool { return r.Error != "" }):
		h.Text = "none of the members that respond accepts writes"
	}
	// An unsupported version usually predates the outage, and would hide its cause.
	causes := slices.DeleteFunc(slices.Clone(v.Problems), func(p Problem) bool {
		return p.Code == problem.UnsupportedVersion
	})
	for _, p := range causes {
		if p.Severity == problem.Critical && (p.Member == "" || p.Member == v.Leader) {
			return h.because(p)
		}
	}
	if r := reportOf(live.Reports, v.Leader); r.Now != nil {
		h.Reason, h.Remedy = v.Leader+": "+r.Now.Reason, "run pghactl why "+v.Cluster
	} else if len(causes) > 0 {
		return h.because(causes[0])
	}
	return h
}

func (h Headline) because(p Problem) Headline {
	if h.Reason, h.Remedy = p.Summary, p.Remedy; p.Member != "" {
		h.Reason = p.Member + ": " + p.Summary
	}
	return h
}

func (v *View) problem(code problem.Code) (Problem, bool) {
	i := slices.IndexFunc(v.Problems, func(p Problem) bool { return p.Code == code })
	if i < 0 {
		return Problem{}, false
	}
	return v.Problems[i], true
}
