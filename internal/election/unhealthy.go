package election

import (
	"fmt"
	"slices"
	"time"
)

// This file handles a server that runs but does not serve its clients: it refuses new sessions, or crashes repeatedly.

// SessionState is the result of the agent's test sessions. Only faults of the server count as a refusal; a wrong
// password, too many connections and timeouts do not.
type SessionState uint8

// Session states.
const (
	SessionsAccepted  SessionState = iota // no refusal is known
	SessionsRefused                       // refused, and a restart may help
	SessionsRestarted                     // refused before the last restart, and not tested since
	SessionsUnusable                      // refused, and a restart has not helped or cannot help
)

// Sessions describes whether the local server accepts new sessions.
type Sessions struct {
	State SessionState
	// Error is PostgreSQL's error, and Since the time of the first refusal.
	Error string
	Since Instant
}

// sessionsSettle is how long, in addition to loop_wait, a leader waits before it gives up leadership because it refuses
// sessions. If the cause affects all members, they have reported it by then.
const sessionsSettle = 10 * time.Second

// Limits for repeated crashes.
const (
	// CrashLoopCount crashes within CrashLoopWindow are a crash loop. The leader then requests a switchover.
	CrashLoopCount  = 5
	CrashLoopWindow = 10 * time.Minute
	// crashLoopFailover is the number of crashes at which the leader stops waiting for a switchover to succeed.
	crashLoopFailover = 2 * CrashLoopCount
	// crashLoopElections crashes as the leader are a crash loop too, if each of them ends the leader epoch.
	crashLoopElections = 3
	// crashLoopMemory is how long a member publishes that it was in a crash loop as the leader.
	crashLoopMemory = 30 * time.Minute
)

// Crashes records the recent crashes of the local server. It is immutable.
type Crashes struct {
	// At holds the times of the latest crashes during leader epoch Epoch, oldest first.
	At    []Instant
	Epoch uint64
	// LedAt is the time of the last crash that was part of a crash loop of the leader, or zero.
	LedAt Instant
	// Led holds the times of the latest crashes as the leader of a synchronous cluster, in any epoch, oldest first.
	Led []Instant
	// Inherited is true if an earlier leader was in a crash loop too when these crashes happened. The workload is then
	// the likely cause, and another change of leader would not help.
	Inherited bool
}

// With returns c with one more crash. leads is true if this member holds the leader key.
func (c Crashes) With(now Instant, cluster *Cluster, self string, leads bool) Crashes {
	if c.Recent(now, cluster) == 0 {
		c = Crashes{Epoch: cluster.LeaderEpoch.Epoch, LedAt: c.LedAt, Led: c.Led}
	}
	c.At = append(slices.Clone(c.At[max(0, len(c.At)-crashLoopFailover+1):]), now)
	c.Inherited = c.Inherited ||
		slices.ContainsFunc(cluster.Members, func(m Member) bool { return m.CrashLoop && m.Name != self })
	if leads && cluster.Sync.Active() {
		c.Led = append(slices.Clone(c.Led[max(0, len(c.Led)-crashLoopElections+1):]), now)
	}
	acrossEpochs := len(c.Led) == crashLoopElections && now-c.Led[0] < CrashLoopWindow
	if leads && (c.Recent(now, cluster) >= CrashLoopCount || acrossEpochs) {
		c.LedAt = now
	}
	return c
}

// Recent counts the crashes within CrashLoopWindow. Each leader epoch starts from zero, so that an operator can make a
// repaired member the leader again.
func (c Crashes) Recent(now Instant, cluster *Cluster) (n int) {
	for _, at := range c.At {
		if c.Epoch == cluster.LeaderEpoch.Epoch && now-at < CrashLoopWindow {
			n++
		}
	}
	return n
}

// LedInCrashLoop reports whether this member was recently in a crash loop as the leader. See Member.CrashLoop.
func (c Crashes) LedInCrashLoop(now Instant) bool {
	return c.LedAt != 0 && now-c.LedAt < crashLoopMemory
}

// ownCrashes counts the recent crashes that another leader might not have.
func (v *View) ownCrashes() int {
	if v.Local.Crashes.Inherited {
		return 0
	}
	return v.Local.Crashes.Recent(v.Now, &v.Store.Cluster)
}

// workloadCrashes reports whether the last leader released its key after a crash, and both it and another member were
// recently in a crash loop as the leader.
func workloadCrashes(v *View) bool {
	c := &v.Store.Cluster
	last := c.member(c.LeaderEpoch.Holder)
	crashed := released(c, v.Store.Vacancy) && c.Release.Checkpoint == 0 && !c.Release.Stalled
	return crashed && v.Policy.FailoverBackoff != 0 && last != nil && last.CrashLoop &&
		slices.ContainsFunc(c.Members, func(m Member) bool { return m.CrashLoop && m.Name != last.Name })
}

// mustRestartForSessions reports whether the server refuses new sessions and a restart should be tried.
func mustRestartForSessions(v *View) bool {
	mayRestart := !v.Policy.Pause && v.retryIn(JobRestart) == 0
	inExpectedRole := v.standby() || v.primary() && !v.Policy.StandbyCluster
	return v.Local.Sessions.State == SessionsRefused && mayRestart && inExpectedRole
}

func restartForSessions(v *View, act Action) Plan {
	return problem("restarting PostgreSQL because it refuses new sessions: "+v.Local.Sessions.Error, "", act)
}

// unusable reports whether this leader's server refuses new sessions, and a restart has not helped or was impossible.
func unusable(v *View) bool {
	s := v.Local.Sessions
	restartFailed := s.State == SessionsRefused && v.Results.failed(JobRestart, s.Since)
	return (s.State == SessionsUnusable || restartFailed) && v.Now-s.Since > v.Policy.LoopWait+sessionsSettle
}

// unfitToLead returns the reason why this leader should pass leadership to another member, or "".
func unfitToLead(v *View) string {
	switch {
	case !v.leads() || v.Policy.Pause || v.Policy.StandbyCluster:
		return ""
	case unusable(v):
		return "PostgreSQL refuses new sessions: " + v.Local.Sessions.Error
	case v.ownCrashes() >= CrashLoopCount:
		return fmt.Sprintf("PostgreSQL crashed %d times within %.0f minutes", v.ownCrashes(), CrashLoopWindow.Minutes())
	}
	return ""
}

// mustRequestSwitchover reports whether an unfit leader can hand over without losing commits.
func mustRequestSwitchover(v *View) bool {
	mayRequest := v.primary() && v.Store.Cluster.Failover.IsZero() && v.retryIn(JobHandOver) == 0
	return unfitToLead(v) != "" && mayRequest && successor(v) != ""
}

// mustAbdicate reports whether an unfit leader must release the key because a switchover is impossible: the crashes
// keep interrupting it, or no standby can connect.
func mustAbdicate(v *View) bool {
	primaryOrRestarting := v.down() || v.primary() || v.Local.Server == ServerStarting
	if unfitToLead(v) == "" || !primaryOrRestarting {
		return false
	}
	noSwitchoverPossible := unusable(v) && v.primary() && successor(v) == ""
	hopeless := v.ownCrashes() >= crashLoopFailover || noSwitchoverPossible
	if !hopeless || !v.anotherCouldLead(true) {
		return false
	}
	return !v.Store.Cluster.Sync.Active() || votersRun(v)
}

func abdicate(v *View) Plan {
	why := "releasing the leader key because a switchover is not possible, and " + unfitToLead(v)
	if v.down() {
		return problem(why, "", ReleaseLeader{Why: "server keeps failing"})
	}
	return problem(why, "", StopServer{Fast: v.primary(), ReleaseAfter: true})
}

// justAbdicated reports whether this member has just released the key because of its crashes. Recovery always leaves
// it with the most WAL, so it would otherwise win the election.
func justAbdicated(v *View) bool {
	c, since := &v.Store.Cluster, v.Store.Vacancy.Since
	heldLastKey := c.LeaderEpoch.Holder == v.Self.Name && !c.Leader.Present
	return v.ownCrashes() >= crashLoopFailover && heldLastKey && v.Now-since < max(failureHoldoff, v.Policy.TTL)
}

// unhealthy returns the reason why the state of its server keeps this member out of the leader race, or "".
func unhealthy(v *View) string {
	switch {
	case manualFailover(v):
		return ""
	case v.Local.Sessions.State != SessionsAccepted:
		return "its server refuses new sessions: " + v.Local.Sessions.Error
	case justAbdicated(v):
		return "its server crashed repeatedly as the primary"
	case justResigned(v):
		return "its server was stalled as the primary"
	}
	return ""
}

// UnfitToLead reports whether this leader's server keeps crashing or refuses sessions, so that the leader itself
// requests a switchover.
func UnfitToLead(v View) bool { return unfitToLead(&v) != "" }
