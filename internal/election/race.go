package election

import (
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file decides whether a member acquires the vacant leader key now or waits. Eligibility is in eligibility.go.

// Timing of the leader race.
const (
	// probeFresh is the maximum age of the probe results that a candidate acts on.
	probeFresh = time.Second
	// raceRetry is the decision interval of a candidate that yields.
	raceRetry = 300 * time.Millisecond
	// retakeTimeout is how long an agent waits, after its start or the end of a pause, before it demotes a server that
	// was the last leader.
	retakeTimeout = time.Second
	// leaseCheckInterval is the interval between queries for the lease of the deleted key.
	leaseCheckInterval = 100 * time.Millisecond
)

func probing(v *View) bool { return v.Probes.StartedAt > v.Probes.DoneAt }

// probesUsable reports whether a probe that started after the key was deleted has finished recently.
func probesUsable(v *View) bool {
	p := v.Probes
	finished := p.DoneAt != 0 && !probing(v)
	return finished && p.StartedAt >= v.Store.Vacancy.Since && v.Now-p.DoneAt <= probeFresh
}

// probeUnlessFresh probes the other members unless a probe is fresh or running.
func probeUnlessFresh(v *View) []Action {
	if probing(v) || probesUsable(v) {
		return nil
	}
	return []Action{ProbePeers{}}
}

// probeAgain probes the other members repeatedly while this member waits for their status to change.
func probeAgain(v *View) []Action {
	if probing(v) || v.Now-v.Probes.DoneAt <= raceRetry/2 {
		return nil
	}
	return []Action{ProbePeers{}}
}

// candidateAwaited reports whether an operator named another member that responds and is eligible. The wait is bounded,
// because the candidate may be blocked for a reason that its responses do not show.
func candidateAwaited(v *View) bool {
	f := v.Store.Cluster.Failover
	since := max(v.Store.Vacancy.Since, v.Store.FailoverAt)
	anotherNamed := f.Candidate != "" && f.Candidate != v.Self.Name && v.untilScheduled() <= 0
	timedOut := since != 0 && v.Now-since > v.vacancyWait()+failureHoldoff
	if !anotherNamed || !probesUsable(v) || timedOut {
		return false
	}
	a, ok := v.Probes.Response(f.Candidate)
	fit := !a.NoFailover && !a.WatchdogFailed && a.LSN != 0
	return ok && a.Responded && fit
}

// waitForLease returns the plan that determines whether the last leader may still write.
func waitForLease(v *View) Plan {
	p := waits(
		vacancyUnproven(v),
		"confirmation that the last leader's server is down, expiry of its lease, or "+ago(
			v.vacancyWait(),
		)+" of waiting",
	).wake(leaseCheckInterval)
	if l := v.Store.Vacancy.Lease; l != 0 && v.Store.Vacancy.LeaseExpired != pgstate.Yes {
		p.Actions = append(p.Actions, CheckLease{Lease: l})
	}
	p.Actions = append(p.Actions, probeUnlessFresh(v)...)
	return p
}

// notEligible returns the plan of a member that may not acquire the vacant key.
func notEligible(v *View) Plan {
	why, change := "the cluster has no leader, and this member is not eligible: "+ineligible(v),
		"an eligible member, or a manual failover to this member"
	if lostOwnWAL(v) != "" {
		change = whatEndsVacancy(v)
	}
	p := waits(why, change).wake(time.Second)
	p.Problem = !v.Self.Tags.NoFailover // that tag is deliberate
	if vacancy := v.Store.Vacancy; v.mayVote() && vacancy.Lease != 0 && vacancy.LeaseExpired != pgstate.Yes {
		p.Actions = []Action{CheckLease{Lease: vacancy.Lease}} // it votes once the vacancy is proven
	}
	return p
}

// acquire returns the action that acquires the vacant key.
func acquire(v *View) AcquireLeader {
	return AcquireLeader{LeaderEpoch: nextLeaderEpoch(v), Sync: acquireSync(v)}
}
