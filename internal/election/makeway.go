package election

import (
	"fmt"
	"time"
)

// Does a leader whose server does not serve make way for another member?

// startAttempts is how often a leader tries to start its own server again before it lets others in.
const startAttempts = 3

// candidatePatience is how long a candidate that does not answer, or must not lead, is asked again. What it says
// may be older than the request.
const candidatePatience = 3 * time.Second

// makeWay stops a standby that holds the leader key and is not to lead. It was never writable, so an immediate stop loses nothing; a clean
// one may take its minute, above all where replay stands still, and there is no primary for as long.
func makeWay() StopServer { return StopServer{ReleaseAfter: true} }

// promote makes a standby the primary, or another member the leader where that fails.
func promote(v *View) Plan {
	if r := v.Result(JobPromote); r.Err != "" && r.For == v.Own.Revision && (r.Failures >= startAttempts || r.Class == ClassRefused) {
		return trouble("promotion failed: "+r.Err, "", makeWay())
	}
	return do("this member holds the leader key", Promote{Sync: v.syncForPromotion()})
}

// WithoutArchive says that the server starts without restore_command before it is promoted again. PostgreSQL asks the archive for the last
// segment once more in a promotion, and gives up if that is damaged: a primary that crashed while it archived leaves half of it.
// What the archive had is in the own log by then.
func WithoutArchive(v *View) bool {
	r := v.Result(JobPromote)
	return v.Own.Held() && r.Err != "" && r.For == v.Own.Revision
}

// votersRun says that members which look well reach the quorum of every published set, and that one of
// them may lead.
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
			if ok && m.IsPgha() && m.State == StateRunning && m.DataID == voter.Data {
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

// reservationUsed says that the server is on the timeline that the present leader epoch, its own, reserved, or on a
// newer one: its next promotion would make a number that nobody reserved.
func reservationUsed(v *View) bool {
	r := v.Store.Cluster.LeaderEpoch
	return r.Holder == v.Self.Name && r.ModRevision == v.Own.Revision && v.Local.Timeline != 0 && v.Local.Timeline >= r.NextTimeline
}

// mustStartAsStandby says that a leader's server is down and must not start straight as a primary: it would make a new timeline by
// itself, or acknowledge commits that a takeover could miss.
func mustStartAsStandby(v *View) bool { return v.down() && (v.Local.Signal || settingTooWeak(v)) }

func startHopeless(v *View) bool {
	r := v.Result(JobStart)
	return r.Err != "" && r.Class != ClassCanceled && r.Failures >= startAttempts
}

func startsTooLong(v *View) bool {
	most := v.Policy.PrimaryStartTimeout
	return v.Local.Server == ServerStarting && most > 0 && v.Now-v.Local.Since > most
}

// anotherCouldLead says that some other member looks able to lead, by what it published. settled: nobody has written for minutes, so that the
// positions tell who is too far behind.
func (v *View) anotherCouldLead(settled bool) bool {
	c := &v.Store.Cluster
	for _, m := range c.Members {
		at := max(m.XlogLocation, m.ReceiveLSN, m.ReplayLSN)
		barred := c.Sync.Active() && !inSyncSet(c.Sync, m.Name) || !c.Sync.Active() && at != 0 && Behind(c.Status.Optime, at) > v.Policy.MaximumLag
		if m.Name != v.Self.Name && m.State == StateRunning && !m.Tags.NoFailover && m.APIURL != "" && !(settled && barred) {
			return true
		}
	}
	return false
}

// unready says that the server neither serves nor is down: it hangs, or it recovers.
func (v *View) unready() bool {
	return v.Local.Server == ServerSilent || v.Local.Server == ServerStarting
}

// askedToGo says that a due request wants another leader than this one, whose server is not ready, and that it
// is worth no more waiting. A switchover promises good order: where that is out of reach it waits for the server,
// unless the voters of a synchronous cluster can see to it that nothing is lost.
func (v *View) askedToGo() bool {
	f := v.Store.Cluster.Failover
	if !v.unready() || f.IsZero() || v.requestDone() || v.untilScheduled() > 0 {
		return false
	}
	return !f.IsSwitchover() || votersDecide(v) || v.Local.Server == ServerSilent && v.askedFor() > switchoverTime
}

// ordered says that an operator asked for something that a server which is not ready is no reason against.
func (v *View) ordered() bool {
	_, restart := v.command(CommandRestart)
	return v.askedToGo() || restart && v.Local.Server == ServerSilent && v.Local.Role == RolePrimary
}

// votersDecide says that this leader's voters will elect one that holds every commit, once its server is down.
func votersDecide(v *View) bool {
	return v.Store.Cluster.Sync.Active() && !v.Policy.Pause && votersRun(v)
}

func unreadyWords(v *View) string {
	if v.Local.Server == ServerStarting {
		return "is still starting"
	}
	return "has not answered for " + ago(v.Now-v.Local.Since)
}

// goRefusal says why a leader whose server is not ready does not make way; empty: it does, or its candidate has
// yet to be heard.
func goRefusal(v *View) string {
	f := v.Store.Cluster.Failover
	if why := misplaced(v); why != "" {
		return why
	}
	switch sync := v.Store.Cluster.Sync.Active(); {
	case f.Candidate == "":
		return fmt.Sprintf("the server of %s %s, so that it cannot choose the best standby: name a candidate", v.Self.Name, unreadyWords(v))
	case !sync && f.IsSwitchover():
		return fmt.Sprintf("the server of %s %s, so that nothing can be handed over in good order: a failover does without", v.Self.Name, unreadyWords(v))
	case sync && v.Policy.Pause:
		return "the cluster is synchronous and paused, so that nobody votes on who holds every commit: resume it first"
	case sync && !votersRun(v):
		return fmt.Sprintf("the cluster is synchronous, and too few of its voters run to be sure that no commit is lost: "+
			"start them or restart %s; to lose commits, stop the agent of %s and ask again", v.Self.Name, v.Self.Name)
	}
	if why := memberRefusal(v, f.Candidate); why != "" {
		return why
	}
	if candidateHeard(v) && v.askedFor() > candidatePatience {
		return candidateUnfit(v)
	}
	return ""
}

// askCandidate asks the members again and again what they say of themselves.
func askCandidate(v *View) Plan {
	p := trouble("asking "+v.Store.Cluster.Failover.Candidate+" whether it may lead", "its answer").wake(raceRetry)
	if !probing(v) && (!candidateHeard(v) || v.Now-v.Probes.DoneAt > raceRetry/2) {
		p.Actions = []Action{ProbePeers{}}
	}
	return p
}

// candidateHeard says that the members were asked since the request was made, a moment ago.
func candidateHeard(v *View) bool {
	p := v.Probes
	return p.DoneAt != 0 && !probing(v) && p.StartedAt >= v.Store.FailoverAt && v.Now-p.DoneAt <= probeFresh
}

// candidateUnfit says why the candidate would not take over, by its own answer; empty: it would.
func candidateUnfit(v *View) string {
	name := v.Store.Cluster.Failover.Candidate
	switch a, ok := v.Probes.Answer(name); {
	case !ok || !a.Answered:
		return name + " does not answer"
	case a.Role == RolePrimary || a.LSN == 0:
		return name + " is no running standby"
	case a.NoFailover || a.WatchdogFailed:
		return name + " says that it cannot lead"
	}
	return ""
}
