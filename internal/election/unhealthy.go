package election

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This section handles a server that runs but does not serve its clients: it refuses new sessions, or crashes
// repeatedly.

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

// A degraded member runs, but would be a worse primary than a complete one: for example, it started without a
// configured library. It ranks behind complete members wherever the choice costs no commit, and is never excluded.

// handicap returns how degraded a member is; zero means complete. A pending restart counts less than any problem,
// and damaged data more than all others.
//
// It uses only published state, also for this member, so that all members compute the same order. With a Patroni member
// it is always zero: Patroni yields by failover_priority alone, and two different orders would make each member wait
// for another.
func (v *View) handicap(name string) int {
	m := v.Store.Cluster.member(name)
	impaired := m != nil && (m.Degraded != "" || m.PendingRestart)
	if !impaired || !onlyPghaMembers(v) {
		return 0
	}
	n := 0
	if m.Degraded != "" {
		n = 2 * (1 + strings.Count(m.Degraded, ","))
	}
	if m.PendingRestart {
		n++
	}
	if m.Damaged() {
		n += damageHandicap
	}
	return n
}

// outranks reports whether member a is a better leader than b, given the same WAL and their failover priorities.
func (v *View) outranks(a string, aPriority int, b string, bPriority int) bool {
	return cmp.Or(cmp.Compare(v.handicap(b), v.handicap(a)), cmp.Compare(aPriority, bPriority)) > 0
}

// advantage describes why the named member outranks this one.
func (v *View) advantage(name string) string {
	if v.handicap(name) < v.handicap(v.Self.Name) {
		return "is less degraded than this member"
	}
	return "has a higher failover_priority"
}

// ignoresRankOf reports whether this member does not yield to the named one in a tie. The former leader's priority is
// ignored, because it has just failed or was requested to step down (row H-037). It is still better than a more
// degraded member, unless it was requested to step down.
func (v *View) ignoresRankOf(name string) bool {
	c := &v.Store.Cluster
	return (name == c.LeaderEpoch.Holder || name == v.Store.Vacancy.Patroni) &&
		(name == c.Failover.Leader || v.handicap(name) >= v.handicap(v.Self.Name))
}

// This section decides when a leader whose server is unavailable releases the leader key to another member.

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
	return do("this member holds the leader key; promoting PostgreSQL", Promote{Sync: v.SyncForPromotion()})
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
