package election

import (
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file decides when a leader whose server is unavailable releases the leader key to another member.

// startAttempts is the number of times that a leader tries to start its server before it releases the key.
const startAttempts = 3

// candidateTimeout is how long an unresponsive or ineligible candidate is probed again. Its status may predate the
// request.
const candidateTimeout = 3 * time.Second

// stopAndRelease stops a standby that holds the leader key but will not lead. The server was never writable, so an
// immediate shutdown loses nothing. A clean shutdown can take a minute, especially if replay is stalled, and the
// cluster would have no primary for that time.
func stopAndRelease() StopServer { return StopServer{ReleaseAfter: true} }

// promote promotes the standby, or releases the key if promotion has failed.
func promote(v *View) Plan {
	if r := v.Result(JobPromote); r.Err != "" && r.For == v.LeaderLease.Revision &&
		(r.Failures >= startAttempts || r.Class == ClassRefused) {
		return problem("promotion failed: "+r.Err, "", stopAndRelease())
	}
	return do("this member holds the leader key; promoting PostgreSQL", Promote{Sync: v.syncForPromotion()})
}

// WithoutArchive reports whether the server must start without restore_command before promotion is retried. During
// promotion PostgreSQL fetches the last segment from the archive again and fails if it is damaged, as after a primary
// crashed while archiving it. The server has already restored the rest of the archive by then.
func WithoutArchive(v *View) bool {
	r := v.Result(JobPromote)
	return v.LeaderLease.Held() && r.Err != "" && r.For == v.LeaderLease.Revision
}

// crashed reports whether the server is down, unless it has yet to be started after a major upgrade that this leader
// gave up. That was a clean shutdown, so a failover would be no faster, and would lose the unmanaged replication slots.
func (v *View) crashed() bool {
	started := max(v.Result(JobStart).At, v.Result(JobRestart).At, v.Result(JobPromote).At)
	return v.down() && v.Result(JobEndUpgrade).At <= started
}

// votersRun reports whether the members that appear healthy reach the quorum of every published set, and at least one
// of them may lead.
func votersRun(v *View) bool {
	sets, mine := v.published()
	if !mine || len(sets) == 0 || v.Policy.Sync.TimeOnly {
		return false
	}
	able := false
	for _, s := range sets {
		n := 0
		for _, voter := range s.Voters {
			m, ok := v.Store.Cluster.Member(voter.Name)
			running := ok && m.IsPgha() && m.State == StateRunning
			if running && m.DataID == voter.Data {
				n++
				able = able || !m.Tags.NoFailover
			}
		}
		if n < s.Quorum {
			return false
		}
	}
	return able
}

// reservationUsed reports whether the server is already on the timeline reserved by this member's current epoch, or on
// a newer one. Another promotion would create an unreserved timeline ID.
func reservationUsed(v *View) bool {
	r := v.Store.Cluster.LeaderEpoch
	ownEpoch := r.Holder == v.Self.Name && r.ModRevision == v.LeaderLease.Revision
	return ownEpoch && v.Local.Timeline != 0 && v.Local.Timeline >= r.NextTimeline
}

// mustStartAsStandby reports whether a leader's server is down and must not start directly as a primary, because it
// would create a new timeline on its own or acknowledge commits that a failover could miss.
func mustStartAsStandby(v *View) bool { return v.down() && (v.Local.Signal || settingTooWeak(v)) }

func startExhausted(v *View) bool {
	r := v.Result(JobStart)
	return r.Err != "" && r.Class != ClassCanceled && r.Failures >= startAttempts
}

func startsTooLong(v *View) bool {
	limit := v.Policy.PrimaryStartTimeout
	return v.Local.Server == ServerStarting && limit > 0 && v.Now-v.Local.Since > limit
}

// anotherCouldLead reports whether another member appears eligible according to its published state. settled is true if
// there have been no writes for minutes, so that the published positions show which members lag too far.
func (v *View) anotherCouldLead(settled bool) bool {
	c := &v.Store.Cluster
	for _, m := range c.Members {
		at := max(m.XlogLocation, m.ReceiveLSN, m.ReplayLSN)
		barred := c.Sync.Active() && !inSyncSet(c.Sync, m.Name) ||
			!c.Sync.Active() && at != 0 && pgstate.Behind(c.Status.Optime, at) > v.Policy.MaximumLag
		available := m.State == StateRunning && m.APIURL != "" && !m.RefusesSessions
		excluded := m.Tags.NoFailover || settled && barred
		if m.Name != v.Self.Name && available && !excluded {
			return true
		}
	}
	return false
}

// unready reports whether the server is neither available nor down, that is, unresponsive or in recovery.
func (v *View) unready() bool {
	return v.Local.Server == ServerUnresponsive || v.Local.Server == ServerStarting || v.stalledPrimary()
}

// failoverDue reports whether a due request calls for replacing this leader, whose server is not ready, without further
// waiting. A switchover must not lose data, so it waits for the server unless the voters of a synchronous cluster can
// guarantee that.
func (v *View) failoverDue() bool {
	f := v.Store.Cluster.Failover
	open := !f.IsZero() && !v.requestDone()
	if !v.unready() || !open || v.untilScheduled() > 0 {
		return false
	}
	return !f.IsSwitchover() || votersDecide(v) ||
		v.Local.Server != ServerStarting && v.pendingFor() > switchoverTimeout
}

// operatorOverride reports whether an operator's request applies even though the server is not ready.
func (v *View) operatorOverride() bool {
	_, restart := v.command(CommandRestart)
	hungPrimary := v.Local.Server == ServerUnresponsive && v.Local.Role == pgstate.RolePrimary
	return v.failoverDue() || restart && hungPrimary
}

// votersDecide reports whether this leader's voters will elect a member that has every commit once its server is down.
func votersDecide(v *View) bool {
	return v.Store.Cluster.Sync.Active() && !v.Policy.Pause && votersRun(v)
}

func unreadyState(v *View) string {
	if v.Local.Server == ServerStarting {
		return "is still starting"
	}
	if v.stalledPrimary() {
		return "is stalled (" + v.Local.Stall.String() + ")"
	}
	return "has not responded for " + ago(v.Now-v.Local.Since)
}

// failoverRefusal returns the reason why a leader whose server is not ready refuses the request. It returns "" if it
// accepts, or if the candidate has not responded yet.
func failoverRefusal(v *View) string {
	f := v.Store.Cluster.Failover
	if why := invalidRequest(v); why != "" {
		return why
	}
	switch sync := v.Store.Cluster.Sync.Active(); {
	case f.Candidate == "":
		return fmt.Sprintf("PostgreSQL on %s %s, so the best standby cannot be determined; specify a candidate",
			v.Self.Name, unreadyState(v))
	case !sync && f.IsSwitchover():
		return fmt.Sprintf(
			"PostgreSQL on %s %s, so a switchover without data loss is impossible; use a failover instead",
			v.Self.Name,
			unreadyState(v),
		)
	case sync && v.Policy.Pause:
		return "the cluster is synchronous and paused, so the standbys cannot elect a member that has every commit; " +
			"run pghactl resume first"
	case sync && !votersRun(v):
		return fmt.Sprintf("the cluster is synchronous, and too few of its voters are running to rule out lost "+
			"commits; start them or restart %s, or, to accept data loss, stop the agent on %s and retry", v.Self.Name,
			v.Self.Name)
	}
	if why := memberRefusal(v, f.Candidate); why != "" {
		return why
	}
	if candidateProbed(v) && v.pendingFor() > candidateTimeout {
		return candidateUnfit(v)
	}
	return ""
}

// probeCandidate probes the members repeatedly until the candidate's status is known.
func probeCandidate(v *View) Plan {
	p := problem(
		"PostgreSQL on the leader is not ready; checking whether "+v.Store.Cluster.Failover.Candidate+" can take over",
		"a response from the candidate",
	).wake(raceRetry)
	if !probing(v) && (!candidateProbed(v) || v.Now-v.Probes.DoneAt > raceRetry/2) {
		p.Actions = []Action{ProbePeers{}}
	}
	return p
}

// candidateProbed reports whether a recent probe started after the request was made.
func candidateProbed(v *View) bool {
	p := v.Probes
	finished := p.DoneAt != 0 && !probing(v)
	return finished && p.StartedAt >= v.Store.FailoverAt && v.Now-p.DoneAt <= probeFresh
}

// candidateUnfit returns the reason why the candidate would not take over, according to its response, or "".
func candidateUnfit(v *View) string {
	name := v.Store.Cluster.Failover.Candidate
	switch a, ok := v.Probes.Response(name); {
	case !ok || !a.Responded:
		return name + " is not responding"
	case a.Role == pgstate.RolePrimary || a.LSN == 0:
		return name + " is not a running standby"
	case a.NoFailover || a.WatchdogFailed:
		return name + " reports that it cannot lead"
	}
	return ""
}

// keepCommits converts a manual failover into a switchover, in which the voters decide.
func keepCommits(v *View) Plan {
	f := v.Store.Cluster.Failover
	return problem("converting the failover to a switchover: the synchronous standbys must confirm that "+f.Candidate+
		" has every acknowledged commit", "", SetCandidate{
		Leader:    v.Self.Name,
		Candidate: f.Candidate,
		Revision:  f.ModRevision,
	})
}

func stopForFailover(v *View) Plan {
	why := "an operator requested a failover to " + v.Store.Cluster.Failover.Candidate + ", and the local server " +
		unreadyState(v)
	if v.stalledPrimary() {
		return problem("killing PostgreSQL: "+why, "", Resign{Why: v.Local.Stall.String()})
	}
	return problem("stopping PostgreSQL: "+why, "", StopServer{
		Fast:         v.Local.Server == ServerUnresponsive,
		ReleaseAfter: true,
	})
}
