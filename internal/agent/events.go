package agent

import (
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

var _ history.Server = (*Agent)(nil)

// RoleChanges returns the tracker that observes this member's decisions.
func (a *Agent) RoleChanges() *history.Tracker { return a.roleChanges }

// Promotion implements history.Server.
func (a *Agent) Promotion() (timeline pgstate.Timeline, lastCommit time.Time, held bool) {
	a.facts.With(func(f *server.Facts) {
		timeline = f.Local.Timeline
		lastCommit = f.Observation.ReplayTime
		held = f.Leader().Held()
	})
	return timeline, lastCommit, held
}

// NextObservation implements history.Server.
func (a *Agent) NextObservation() <-chan struct{} { return a.server.NextObservation() }

// Sample implements history.Server.
func (a *Agent) Sample() history.Sample {
	s := history.Sample{Now: a.Now(), Wall: time.Now(), Rejecting: a.Has(server.SourceWrites)}
	leads := a.LeaderUntil() != 0
	a.facts.With(func(f *server.Facts) {
		l, o := &f.Local, &f.Observation
		s.ObservedAt, s.Interval = l.At, max(time.Second, f.ObservationInterval(s.Now))
		s.Down = f.Doing != "" || l.Role == pgstate.RoleStandby ||
			l.Server == election.ServerDown || l.Server == election.ServerDying || l.Server == election.ServerStarting
		s.Up = !s.Down && f.Responding && (leads || f.Policy.Pause)
		s.Started, s.Checkpointer = o.StartTime, o.CheckpointerPID
		s.LastCommit, s.StandbyWait = o.ReplayTime, o.StandbyWait
		s.Rejecting = s.Rejecting || f.RefusesSessions()
		if c := o.Commits; c != nil && c.WAL && len(c.Blocked) > 0 {
			s.WALWait = c.Flush
		}
	})
	var v election.View
	a.m.View(&v)
	if election.ReportsStall(&v) {
		s.Stall = v.Local.Stall
	}
	s.Busy = v.Job.Kind != election.JobNone
	return s
}

// observeEvents logs the changes of the cluster that concern every member.
func (a *Agent) observeEvents(v *election.View, p *election.Plan) {
	if lost := a.roleChanges.Observe(v, p); lost != "" {
		a.Log.Warn("leader lost: its key in the consensus store has expired or was deleted", zap.String("leader", lost))
	}
	switch paused := v.Policy.Pause; {
	case paused && !a.wasPaused:
		a.Log.Info("cluster paused: automatic failover is off")
	case !paused && a.wasPaused:
		a.Log.Info("cluster resumed: automatic failover is on")
	}
	a.wasPaused = v.Policy.Pause
}

const ruleFailsafe election.RuleID = "leader.failsafe"

// explainFailsafe returns the plan to report. The failsafe rule applies only when a round of promises is due, but the
// primary also depends on failsafe mode between the rounds.
func explainFailsafe(v *election.View, p election.Plan) election.Plan {
	round, own := v.Failsafe, v.LeaderLease
	if p.Rule != "leader.steady" || !round.InFlight && round.DoneAt <= own.Sent {
		return p
	}
	p.Rule = ruleFailsafe
	p.Problem = true
	p.Change = "a response from the consensus store"
	p.Reason = fmt.Sprintf("the consensus store has not responded for %s; failsafe mode keeps this member the primary "+
		"while all other members respond", (v.Now - own.Sent).Round(time.Second))
	if round.Refused != "" {
		p.Reason += "; the last attempt failed, so a demotion is imminent: " + round.Refused
	}
	return p
}
