package election

import (
	"cmp"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This section decides whether a member acquires the vacant leader key now or waits. Eligibility is in eligibility.go.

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
	if lostOwnWAL(v) != "" || lacksConfirmed(v) != "" {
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

// PendingCandidate is reported by a member that can probably lead soon, even if it cannot now: its server is starting
// or replaying WAL, or it cannot reach the store. After an outage of the whole cluster the last leader is usually in
// this state, and has rows that no other member has. The zero value means that this does not apply.
type PendingCandidate struct {
	Expected bool
	Timeline pgstate.Timeline
	// LSN is the actual end of its WAL, not the position in pg_control. It is zero if not yet known.
	LSN pgstate.LSN
}

// PendingCandidacy returns the status that this member reports so that peers with less WAL wait for it.
func PendingCandidacy(v View) PendingCandidate {
	l := &v.Local
	switch {
	case v.Self.Tags.NoFailover, v.Policy.StandbyCluster, v.Policy.Pause, v.Stopping, !v.Fencer.Alive,
		v.Fencer.Unmet != "", justAbdicated(&v), justResigned(&v), l.Sessions.State == SessionsUnusable,
		l.Data != DataCluster, v.restored(), l.Timeline != 0 && l.Timeline < v.Store.Cluster.Restore.Floor,
		v.upgrading(), v.DataOutdated(), excludedByReuse(&v) != "",
		recentFailure(&v, JobPromote), recentFailure(&v, JobStart), v.retryIn(JobStart) > 0:
		return PendingCandidate{}
	}
	s := PendingCandidate{Expected: true, Timeline: l.Timeline, LSN: l.WALEnd}
	ledLast := v.Store.Cluster.LeaderEpoch.Holder == v.Self.Name && !v.leads()
	switch {
	case l.Server == ServerDown, l.Server == ServerDying, l.Server == ServerStarting:
		return s
	case !v.standby() && ledLast:
		return s // about to be demoted, or too busy to respond
	case !v.standby():
		return PendingCandidate{}
	case l.LSN == 0:
		return s // still replaying the WAL that it had received
	case v.Lease == 0, !v.Fresh(),
		l.Sessions.State != SessionsAccepted,              // it is being restarted
		(v.noLeader() || ledLast) && ineligible(&v) == "": // the report still counts if it misses later probes
		s.LSN = l.LSN
		return s
	}
	return PendingCandidate{}
}

// awaitedCandidate returns the reason to wait for a member that has, or may have, more WAL and could lead soon, and the
// remaining wait. The reason is "" if there is no such member. In a synchronous cluster the votes determine which
// member has all acknowledged commits.
func awaitedCandidate(v *View) (why string, left time.Duration) {
	c, vacancy := &v.Store.Cluster, &v.Store.Vacancy
	if named(v) || c.Sync.Active() || vacancy.Since == 0 {
		return "", 0
	}
	if name := preferred(v); name != "" && v.Now-vacancy.Since < yieldTimeout {
		return name + " " + v.advantage(name) + " and has not yet reported whether it can lead",
			yieldTimeout - (v.Now - vacancy.Since)
	}
	if v.Policy.StandbyCluster { // the remote cluster has all WAL
		return "", 0
	}
	// When the whole cluster starts, wait for the slowest server, not for the store.
	waited := v.Now - max(vacancy.Since, v.Local.Since)
	why, limit := recoveringLeader(v), max(v.Policy.TTL, v.Policy.PrimaryStartTimeout)
	if why == "" {
		why, limit = possiblyAhead(v), v.Policy.TTL
	}
	if waited >= limit {
		return "", 0
	}
	return why, limit - waited
}

// recoveringLeader describes the last leader if it has registered again and may still be recovering WAL that this
// member lacks, or returns "". Recovery keeps its host busy, so its member key counts if it misses the probes.
func recoveringLeader(v *View) string {
	m := v.Store.Cluster.member(lastHolder(v))
	if m == nil || !m.IsPgha() || m.Tags.NoFailover || steppedDown(v, m.Name) {
		return ""
	}
	p, _ := v.Probes.Response(m.Name)
	if p.Missed && !p.Pending.Expected && (m.State == StateStarting || m.State == StateRunning) {
		return silentLeader(m.Name)
	}
	return pendingAhead(v, p)
}

// possiblyAhead describes a member that is probably alive and may have more WAL than this one, or returns "".
func possiblyAhead(v *View) string {
	if name := slowStandby(v); name != "" {
		return name + " has not reported its WAL position yet"
	}
	if gaveUp(v) && v.Store.Cluster.Release.Checkpoint != 0 {
		return ""
	}
	last := leaderBeforeOutage(v)
	if p, _ := v.Probes.Response(last); last != "" && !p.Responded && !p.Pending.Expected {
		return silentLeader(last)
	}
	for _, p := range v.Probes.Responses {
		if why := pendingAhead(v, p); why != "" && !steppedDown(v, p.Name) {
			return why
		}
	}
	return ""
}

func silentLeader(name string) string {
	return name + " was the last leader, may have more WAL, and is not responding yet"
}

// pendingAhead describes another member that can lead soon and may have more WAL than this one, or returns "".
func pendingAhead(v *View, p Probe) string {
	switch s := p.Pending; {
	case !s.Expected || p.Name == v.Self.Name:
	case s.LSN == 0:
		return p.Name + " is starting, and its WAL position is not known yet"
	case s.Timeline > v.Local.Timeline:
		return fmt.Sprintf("%s is on timeline %d, ahead of this member's timeline %d, and may be able to lead soon",
			p.Name, s.Timeline, v.Local.Timeline)
	case s.Timeline == v.Local.Timeline && s.LSN > v.Local.LSN:
		return fmt.Sprintf("%s has %d more bytes of WAL and may be able to lead soon", p.Name, uint64(s.LSN-v.Local.LSN))
	}
	return ""
}

// gaveUp reports whether the last leader released the key for another member to take over.
func gaveUp(v *View) bool {
	return leaderBeforeOutage(v) == "" && released(&v.Store.Cluster, v.Store.Vacancy) && !lacksReleased(v)
}

// steppedDown reports whether the named member was the leader, and is to be replaced.
func steppedDown(v *View, name string) bool {
	return name == v.Store.Cluster.Failover.Leader && v.untilScheduled() <= 0 || gaveUp(v) && name == lastHolder(v)
}

// leaderBeforeOutage returns the last leader after an outage of the whole cluster, and otherwise "".
func leaderBeforeOutage(v *View) string {
	return cmp.Or(leaderBeforeStart(v), leaderAfterSharedOutage(v))
}

// leaderBeforeStart returns the last leader if its key was gone before this agent started and it may have commits that
// this member lacks, and otherwise "". The whole cluster is then probably starting, and that member may be the slowest.
// Only a shutdown checkpoint shows where its WAL ends, and a leader that was killed has recorded none.
func leaderBeforeStart(v *View) string {
	c, vacancy := &v.Store.Cluster, v.Store.Vacancy
	switch {
	case vacancy.Revision != 0:
		return ""
	case released(c, vacancy) && c.Release.Checkpoint != 0:
		if lacksReleased(v) {
			return c.Release.Name
		}
		return ""
	case v.Store.LastLeader != "": // the agent has seen a key, and has only missed its deletion
		return ""
	case v.Policy.StandbyCluster, c.LeaderEpoch.Holder == v.Self.Name:
		return ""
	}
	return c.LeaderEpoch.Holder
}

// slowStandby returns a member that may have more WAL and is registered as a running standby, but did not respond to
// the last probe. A probe is so short that a busy host can miss it.
func slowStandby(v *View) string {
	if holdsFinalWAL(v) {
		return ""
	}
	for i := range v.Store.Cluster.Members {
		m := &v.Store.Cluster.Members[i]
		p, _ := v.Probes.Response(m.Name)
		rival := m.Name != v.Self.Name && m.Name != lastHolder(v) && !m.Tags.NoFailover
		silent := !p.Responded && !p.Pending.Expected
		if rival && silent && m.State == StateRunning {
			return m.Name
		}
	}
	return ""
}

// leaderAfterSharedOutage returns the last leader if it probably lost its lease through no fault of its own, and
// otherwise "". Either it has reported that, or this member's own lease expired too: all hosts were suspended, or the
// store was. Hosts do not resume at the same moment, and the last leader is the slowest, because it is fenced first.
func leaderAfterSharedOutage(v *View) string {
	c := &v.Store.Cluster
	sharedOutage := v.LeaseReplacedAt != 0 && v.LeaseReplacedAt+v.Policy.TTL >= v.Store.Vacancy.Since
	if released(c, v.Store.Vacancy) {
		sharedOutage = c.Release.Reason == ReasonAbandoned
	}
	if !sharedOutage || c.LeaderEpoch.Holder == v.Self.Name {
		return ""
	}
	return c.LeaderEpoch.Holder
}

// lacksReleased reports whether a leader that shut down cleanly without a successor had more WAL than this member.
func lacksReleased(v *View) bool {
	r, l := &v.Store.Cluster.Release, &v.Local
	behind := l.Timeline < r.Timeline || l.Timeline == r.Timeline && l.LSN < r.Checkpoint
	return r.Checkpoint != 0 && behind
}

// preferred returns a member that outranks this one and has not responded, or has not yet established that it
// has all WAL. Members that responded as eligible are compared by betterCandidate.
func preferred(v *View) string {
	for i := range v.Store.Cluster.Members {
		m := &v.Store.Cluster.Members[i]
		p, _ := v.Probes.Response(m.Name)
		late := !p.Responded || p.WatchdogFailed || receivingFinalWAL(v, p)
		if late && v.outranks(m.Name, m.Tags.FailoverPriority, v.Self.Name, v.Self.Tags.FailoverPriority) &&
			!m.Tags.NoFailover && m.Name != v.Self.Name &&
			m.Name != v.Store.Cluster.LeaderEpoch.Holder && m.Name != v.Store.Vacancy.Patroni {
			return m.Name
		}
	}
	return ""
}

// receivingFinalWAL reports whether a standby is probably about to have as much WAL as this member. A leader that shuts
// down releases the key as soon as one standby has all of its WAL, and keeps sending to the others.
func receivingFinalWAL(v *View, p Probe) bool {
	return holdsFinalWAL(v) && p.Timeline == v.Local.Timeline && p.LSN < v.Local.LSN
}

// This section evaluates responses from other members. The agent, pghactl and the simulator fetch them.

// CandidateStatus is the status that a member reports when it is proposed as the leader.
type CandidateStatus struct {
	Running    bool // its server responds
	Primary    bool
	NoFailover bool
	// WatchdogFailed is reported by Patroni. A pgha member reports the reasons below instead.
	WatchdogFailed bool
	// The reasons why the member would refuse a switchover or a manual failover; empty if it would accept.
	RefusesSwitchover, RefusesFailover string
}

// LocalCandidateStatus returns the status that this member reports. running is true if its server responds. A request
// that names a member imposes fewer conditions than the leader race (row H-192).
func LocalCandidateStatus(v View, running bool) CandidateStatus {
	refuses := func(leader string) string {
		v.Store.Cluster.Failover = FailoverRequest{Leader: leader, Candidate: v.Self.Name}
		return CannotLead(v)
	}
	return CandidateStatus{
		Running: running, Primary: v.Local.Role == pgstate.RolePrimary, NoFailover: v.Self.Tags.NoFailover,
		RefusesSwitchover: refuses(v.Store.Cluster.Leader.Name), RefusesFailover: refuses(""),
	}
}

// Refusal returns the reason why the member would not acquire the leader key, or "". manual selects a manual failover,
// which may lose commits.
func (a CandidateStatus) Refusal(manual bool) string {
	switch {
	case a.NoFailover:
		return "it is tagged nofailover"
	case a.WatchdogFailed:
		return "its watchdog is not working; repair the device, or set watchdog.mode to automatic"
	case manual:
		return a.RefusesFailover
	}
	return a.RefusesSwitchover
}

// CheckCandidate returns an error if, according to its own status, the member is not a running standby or refuses to
// lead.
func CheckCandidate(name string, a CandidateStatus, manual bool) error {
	if !a.Running || a.Primary {
		return fmt.Errorf("candidate %s is not a running standby", name)
	}
	if why := a.Refusal(manual); why != "" {
		return fmt.Errorf("candidate %s cannot lead: %s", name, why)
	}
	return nil
}

// PromiseResponse is the result of requesting a promise from one member.
type PromiseResponse struct {
	Promised bool
	Reason   string // why the member refused
	Err      error  // why the request failed
}

// MissingPromise describes the first member of a failsafe set that did not promise, or returns "" if all did. The
// requesting member, self, is skipped.
func MissingPromise(self string, set []FailsafeMember, responses map[string]PromiseResponse) string {
	for _, m := range set {
		switch got, ok := responses[m.Name]; {
		case m.Name == self:
		case !ok:
			return m.Name + " is not responding"
		case got.Err != nil:
			return m.Name + " is not responding: " + got.Err.Error()
		case !got.Promised:
			return m.Name + " refused: " + got.Reason
		}
	}
	return ""
}

// This section decides whether a running primary without the leader key may acquire it.

// retakeRefusal returns the reason why a running primary may not acquire the vacant key, or "" if it may.
func retakeRefusal(v *View) string {
	if v.Policy.StandbyCluster {
		return "standby_cluster is configured, and a standby cluster has no primary"
	}
	if why := cmp.Or(ineligible(v), leftBehind(v)); why != "" {
		return why // an operator may name a member on an old timeline, which then leads on a new timeline
	}
	// Promoted manually (row H-175) while the last leader's server was down. A leader that was only partitioned keeps
	// writing during a pause.
	promoted := v.Policy.Pause && v.Local.PromotedWithoutLeader && !v.Store.Cluster.Sync.Active() &&
		released(&v.Store.Cluster, v.Store.Vacancy)
	if last := v.Store.Cluster.LeaderEpoch.Holder; last != "" && last != v.Self.Name && !manualFailover(v) &&
		!patroniLed(v) && !promoted {
		// Its promotion may be missing from the published history.
		return last + " was the last leader and may have commits that this member lacks"
	}
	return expiryRefusal(v)
}

// retakesSoon reports whether this server was the last leader and its agent has not yet had time to gather the facts
// needed to acquire the key again.
func retakesSoon(v *View) bool {
	unresponsive := v.Local.Server == ServerUnresponsive // the agent may have been suspended, rather than the server
	led := serverLed(v) || patroniLed(v)
	up := unresponsive || v.Local.Server == ServerRunning
	inTime := v.Now-max(v.Store.SeenAt, v.Store.ResumedAt) < retakeTimeout
	positionUnknown := v.Local.LSN == 0 || v.Local.Timeline == 0
	notReady := unresponsive || v.Lease == 0 || positionUnknown
	ownServer := led && up
	return ownServer && inTime && notReady
}

// leavePrimaryWithoutKey returns the plan for a primary without the leader key during a pause, when no server is
// stopped.
func leavePrimaryWithoutKey(v *View) Plan {
	reason, change := "cluster is paused: this server is a primary without the leader key",
		"expiry of the previous leader's lease"
	if why := retakeRefusal(v); why != "" || !v.noLeader() {
		reason += ". It will be stopped when the cluster resumes, and its writes will be lost"
		change = "nothing; save any data that you need (pg_dump) before resuming the cluster"
		if v.noLeader() {
			reason += ". It cannot acquire the key: " + why
		}
		hypothetical := *v
		hypothetical.Store.Cluster.Failover = FailoverRequest{Candidate: v.Self.Name}
		if v.noLeader() && retakeRefusal(&hypothetical) == "" {
			change = "a manual failover to this member before the cluster resumes, which makes it the leader and " +
				"keeps its writes"
		}
	}
	p := problem(reason, change)
	if vacancy := v.Store.Vacancy; vacancy.Lease != 0 && vacancy.LeaseExpired != pgstate.Yes && v.noLeader() {
		// acquire the key as soon as the lease expires
		p.Actions, p.Wake = []Action{CheckLease{Lease: vacancy.Lease}}, leaseCheckInterval
	}
	return p
}

// leftByPatroni reports whether a Patroni member of the same name led with the local primary and has exited: its key
// has no pgha leader epoch, and it cannot still be running because this agent has its address. The key expires with its
// lease unless it is taken over first.
func leftByPatroni(v *View) bool {
	c := &v.Store.Cluster
	m := c.member(v.Self.Name)
	if m == nil || m.IsPgha() {
		return false
	}
	sameNode := m.APIURL == v.Self.APIURL && m.APIURL != ""
	keyHasOwnName := c.Leader.Present && c.Leader.Name == v.Self.Name
	notOwnKey := !v.LeaderLease.Held() && c.Leader.ModRevision > c.LeaderEpoch.ModRevision && v.Lease != c.Leader.Lease
	patronisKey := sameNode && keyHasOwnName && notOwnKey
	sameSystem := c.Initialize.State == BootstrapDone && c.Initialize.SystemID == v.Local.SystemID
	return patronisKey && v.primary() && sameSystem
}

// patroniLed is like leftByPatroni for a key that has expired. It requires all of these:
//
//   - This server was promoted last, or no server was ever promoted.
//   - No pgha agent has led since.
//   - No other leader was observed.
func patroniLed(v *View) bool {
	c, tl := &v.Store.Cluster, v.Local.Timeline
	if !v.primary() || cmp.Or(v.Store.LastLeader, v.Self.Name) != v.Self.Name ||
		c.LeaderEpoch.Holder == v.Self.Name || c.LeaderEpoch.ModRevision > c.HistoryRev {
		return false
	}
	if len(c.History) == 0 {
		return tl == 1
	}
	return clusterTimeline(c) == tl && c.History[len(c.History)-1].NewLeader == v.Self.Name
}

func adoptPatroniKey(v *View) Plan {
	const reason = "taking over the leader key from the stopped Patroni of the same name, which left this server " +
		"running as the primary"
	if v.Lease == 0 || v.Local.LSN == 0 || v.Local.Timeline == 0 {
		return waits(reason, "obtaining a lease and the local WAL position").wake(shortRetry)
	}
	return do(reason, RestoreLeaderKey{LeaderEpoch: nextLeaderEpoch(v), Sync: v.Store.Cluster.Sync}).wake(shortRetry)
}
