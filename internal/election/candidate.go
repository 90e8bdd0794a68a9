package election

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// failedPause is how long a member whose own promotion or start failed stays out of the race.
const failedPause = 10 * time.Second

// cannotLead says why this member could not lead whatever the way it came to the key; empty: it could.
func cannotLead(v *View) string {
	switch {
	case v.Self.Tags.NoFailover:
		return "it is tagged nofailover"
	case !v.Fencer.Alive:
		return "its fencer does not answer"
	case v.Fencer.Lacks != "":
		return v.Fencer.Lacks
	case v.Lease == 0:
		return "it has no lease"
	case v.Store.ConfigUnread:
		return "it cannot read the cluster's configuration, which may ask for a standby cluster"
	case v.Store.Cluster.Initialize.State == BootstrapDone && v.Local.SystemID == "":
		return "its system identifier is not known"
	case recentFailure(v, JobPromote) || recentFailure(v, JobStart):
		return "its own start or promotion failed a moment ago"
	case v.Local.LSN == 0 || v.Local.Timeline == 0:
		return "its own position is not known"
	}
	return ""
}

// ineligible says why this member may not take a vacant key; empty: it may. The order is that of rows
// H-023. A takeover by votes asks for less (cannotLead): it rests on neither time nor positions that
// somebody published.
func ineligible(v *View) string {
	if why := cannotLead(v); why != "" {
		return why
	}
	c := &v.Store.Cluster
	lagMatters := !byHand(v) && !ledByStandby(v) && !lastOfStandbyCluster(v)
	switch {
	case v.promised() && !c.Leader.Present && !EndedWhole(v):
		// A promise is to take no vacant key. One that its holder hands over is another matter.
		return "it promised a primary that cannot reach etcd not to take the leader key for another " + ago(v.Fencer.PromiseUntil-v.Now)
	case c.Sync.Active() && !inSyncSet(c.Sync, v.Self.Name) && !byHand(v):
		return notInSet(c.Sync)
	case c.Sync.Active() && !byHand(v) && !ownCopyLed(v) && c.LeaderEpoch.branchOf(v.Local.Timeline) == branchDead:
		// The copy that was to lead may have streamed on until its promotion, also from such a branch. It holds all that it
		// held when it won.
		return fmt.Sprintf("its timeline %d is no part of the leader's history", v.Local.Timeline)
	case len(c.Failsafe) > 0 && !mustPromise(c, v.Self.Name) && !(EndedWhole(v) && byHand(v)) && !(onlyPghaSoFar(v) && (c.LeaderEpoch.Holder == v.Self.Name || nobodyRestsOnPromises(v))):
		if EndedWhole(v) {
			return fmt.Sprintf("this member was away when the last leader shut down (it is not in the failsafe list (%s)), and may lack data of that one: "+
				"start that one, or name this member with pghactl failover --candidate", failsafeNames(c.Failsafe))
		}
		// Whoever led last asked no promises by that list but its own.
		return fmt.Sprintf("this member is not in the failsafe list (%s), and nothing proves that the last leader is down. "+
			"If it has a new name and a new address, start it once with the former name. If the machine of whoever led last is off for certain: etcdctl del the cluster's key failsafe",
			failsafeNames(c.Failsafe))
	case nobodyEverLed(c) && !byHand(v) && onLaterTimeline(v) != "":
		// The store was lost, or a cluster is taken over from elsewhere: the data alone tell who led last.
		return fmt.Sprintf("%s has data of a later timeline than %d", onLaterTimeline(v), v.Local.Timeline)
	case lagMatters && leftBehind(v) != "":
		return leftBehind(v)
	case lagMatters && !named(v) && !(c.Sync.Active() && ownCopyLed(v)) && Behind(c.lastPosition(v.Local.Timeline), v.Local.LSN) > v.Policy.MaximumLag:
		// In a synchronous cluster the copy that led last holds every commit, whatever a leader
		// that was left aside has published.
		return fmt.Sprintf("it is %d bytes behind the last known position of the leader, more than maximum_lag_on_failover (%d)",
			Behind(c.lastPosition(v.Local.Timeline), v.Local.LSN), v.Policy.MaximumLag)
	}
	return ""
}

// leftBehind says that the cluster went on on a newer timeline than this member's; empty: it did not.
func leftBehind(v *View) string {
	c := &v.Store.Cluster
	r, branch := &c.LeaderEpoch, c.LeaderEpoch.branchOf(v.Local.Timeline)
	switch {
	case v.Local.Timeline >= clusterTimeline(c):
		return ""
	case c.Sync.Active() && branch >= branchParent:
		// In the synchronous modes the history may name a branch that nobody followed; then the
		// leader epoch says which timelines hold what was acknowledged, and the votes who holds most.
		return ""
	case !c.Sync.Active() && !v.Policy.CheckTimeline && branch == branchParent && v.Local.LSN <= r.LSN && clusterTimeline(c) == r.NextTimeline:
		// The last leader died before this standby had followed it to its timeline. The log here is a beginning of that leader's, so
		// that maximum_lag_on_failover says whether too much of it is missing.
		return ""
	}
	return fmt.Sprintf("its timeline %d is behind the cluster's %d", v.Local.Timeline, clusterTimeline(c))
}

// named says that the request for a switchover or failover names this member, and is due.
func named(v *View) bool {
	return v.Store.Cluster.Failover.Candidate == v.Self.Name && v.untilScheduled() <= 0
}

// byHand says that an operator asks for a failover to this member, whoever leads: he answers for what
// is lost by that.
func byHand(v *View) bool { return named(v) && !v.Store.Cluster.Failover.IsSwitchover() }

// CannotLead is why a standby that runs could not lead if the key were vacant now; empty: it could,
// or it is no standby that runs. Peers are told, so that they do not stand back for such a member.
func CannotLead(v View) string {
	if v.Local.Server != ServerRunning || v.Local.Role != RoleStandby {
		return ""
	}
	if why := ineligible(&v); why != "" || v.Store.Cluster.Leader.Present {
		return why // while somebody leads, a planned change needs no votes
	}
	return votesNeeded(&v)
}

func recentFailure(v *View, kind JobKind) bool {
	r := v.Result(kind)
	return r.Err != "" && r.Class != ClassCanceled && v.Now-r.At < max(failedPause, v.Policy.TTL)
}

func inSyncSet(s SyncState, name string) bool {
	if s.Leader == name || slices.Contains(s.Standbys, name) {
		return true
	}
	// Patroni's fields name nobody while the set changes.
	return s.QuorumConfig != nil && slices.ContainsFunc(s.QuorumConfig.Sets, func(set VoterSet) bool {
		_, ok := set.Voter(name)
		return ok
	})
}

func notInSet(s SyncState) string {
	if len(s.Standbys) == 0 && (s.QuorumConfig == nil || len(s.QuorumConfig.Sets) == 0) {
		return "the cluster is synchronous, and only " + s.Leader + " may lead it: nobody else is known to hold every commit"
	}
	return "the cluster is synchronous and this member is not in its set"
}

// mustPromise says that a leader without a store asks this member for its promise: by its name, or at its address, where it was
// called something else when the list was written. Under its new name its promise does not count, so that leader cannot go on.
func mustPromise(c *Cluster, name string) bool {
	self := c.member(name)
	return inFailsafe(c.Failsafe, name) || self != nil && self.APIURL != "" &&
		slices.ContainsFunc(c.Failsafe, func(m FailsafeMember) bool { return m.APIURL == self.APIURL })
}

func inFailsafe(list []FailsafeMember, name string) bool {
	_, in := failsafeMember(list, name)
	return in
}

// nobodyRestsOnPromises says that no leader can go on by the promises of the failsafe list, so that it bars nobody: the last one
// shut down, and this member has all that it left; or the last one was this very server, whatever its name and address were. A
// copy of its directories does not count as that (fencer/persist.go).
func nobodyRestsOnPromises(v *View) bool {
	// The lease tells, which one agent has. The revision may be newer than the fencer's, where the agent died before it told that.
	r := &v.Store.Cluster.LeaderEpoch
	ledHere := r.Lease != 0 && v.Fencer.Lease == r.Lease
	return !v.outdated() && (holdsFinalLog(v) || ledHere)
}

// EndedWhole says that the last leader reached the store once more, and gave its key up with its server down: whatever was promised,
// nobody goes on by it. A store that went back in time may speak of a leader before the last.
func EndedWhole(v *View) bool {
	s := &v.Store
	return released(&s.Cluster, s.Vacancy) && !s.Vacancy.Replaced && s.Back.At == 0
}

func failsafeNames(list []FailsafeMember) string {
	names := make([]string, len(list))
	for i, m := range list {
		names[i] = m.Name
	}
	return strings.Join(names, ", ")
}

// clusterTimeline is the timeline that the history key speaks of (row D-70); zero: unknown.
func clusterTimeline(c *Cluster) Timeline {
	if !c.HistorySeen || len(c.History) == 0 {
		return 0
	}
	return c.History[len(c.History)-1].Timeline + 1
}

// vacancyProven says that the vanished leader key may be taken: the former holder released it with
// its server down, or its lease is known to be over, or more time has passed than it could have
// had (docs/safety.md, hole 5).
func vacancyProven(v *View) bool { return vacancyWhy(v) == "" }

// vacancyWhy says what the proof still waits for; empty: nothing.
func vacancyWhy(v *View) string {
	c, gap := &v.Store.Cluster, v.Store.Vacancy
	switch {
	case gap.Since == 0:
		return "the agent has not seen yet that the leader key is gone"
	case v.Store.Back.At != 0 && v.Now-v.Store.Back.At < v.vacancyWait() && (v.outdated() || !ownServerLed(v)):
		// Neither the old key nor its lease speaks of the last leader, whose leader lease may be good for as long as the newest leader epoch's; the key
		// may have hung on another lease by then, too. After that the old key is one like any other: whoever found it on his own
		// lease may have led on by it.
		return "etcd went back in time, so only waiting makes sure that the last leader is silent"
	case gap.Replaced && v.Now-gap.Since < v.vacancyWait():
		return "etcd was replaced, so only waiting makes sure that the last leader is silent"
	case released(c, gap), ownServerLed(v), patroniLed(v):
		return ""
	case gap.Lease != 0 && gap.LeaseGone == Yes, patronisFollow(v):
		return ""
	case gap.Lease == 0 && gap.Revision == 0 && nobodyEverLed(c) && onlyPghaSoFar(v):
		// Nobody ever led under this store: there is no former holder to wait for.
		return ""
	case v.Now-gap.Since >= v.vacancyWait():
		return ""
	}
	return "the last leader's lease may still be running"
}

// patronisFollow says that a Patroni held the vanished key, which it deletes when its server has shut down, and that since then
// every Patroni has said that its server is no primary. None becomes one again without the key.
func patronisFollow(v *View) bool {
	follows := func(name string) bool {
		a, _ := v.Probes.Answer(name)
		return a.Role == RoleStandby && (a.Answered || patroniMadeWay(v))
	}
	holder := v.Store.Vacancy.Patroni
	if holder == "" || !probesUsable(v) || !follows(holder) {
		return false
	}
	for _, m := range v.Store.Cluster.Members {
		if !m.IsPgha() && m.Name != v.Self.Name && !follows(m.Name) {
			return false
		}
	}
	return true
}

// patroniMadeWay says that the Patroni which held the vanished key was asked to, and that this member has all that it published when its
// server had shut down. Then nobody need wait until that server runs again, as a standby.
func patroniMadeWay(v *View) bool {
	f := v.Store.Cluster.Failover
	return f.Leader != "" && f.Leader == v.Store.Vacancy.Patroni && v.untilScheduled() <= 0 && v.Local.LSN >= v.Store.Cluster.Status.Optime
}

// ownServerLed says that the last holder of the key was this very server, which is still the primary: its
// fencer was armed for the last leader epoch there was, so that no other may be waited for (a paused server
// whose agent was away while the key ran out). The name would prove nothing.
func ownServerLed(v *View) bool { return v.Local.Server == ServerRunning && serverLed(v) }

// serverLed is that of a server that may not answer just now.
func serverLed(v *View) bool {
	r, gap := v.Store.Cluster.LeaderEpoch, v.Store.Vacancy
	return r.ModRevision != 0 && v.Fencer.Revision == r.ModRevision && r.Holder == v.Self.Name && !gap.Replaced &&
		(gap.Revision == 0 || gap.Revision == r.ModRevision) && v.Local.Role == RolePrimary &&
		onlyPghaSoFar(v)
}

// holderAwaited says that the key ran out during a pause that ended a moment ago: nothing is known to be
// wrong with its holder, whose agent may just be on its way back, and no haste was asked for.
func holderAwaited(v *View) bool {
	c, gap, since := &v.Store.Cluster, v.Store.Vacancy, v.Store.ResumedAt
	last := lastHolder(v)
	return since != 0 && v.Now-since < v.Policy.TTL && !c.Leader.Present && gap.Since != 0 && gap.Since <= since && !gap.Replaced &&
		last != "" && last != v.Self.Name && c.Failover.IsZero() && !released(c, gap)
}

// lastHolder had the leader key that is gone, if that is known. A Patroni leaves no leader epoch.
func lastHolder(v *View) string {
	return cmp.Or(v.Store.Vacancy.Patroni, v.Store.Cluster.LeaderEpoch.Holder)
}

// unheardTTL is the longest time to live that is usual, Patroni's default: it may have been raised to that just before the store was lost.
const unheardTTL = 30 * time.Second

// vacancyWait is how long time alone takes to prove a vacancy: by the time to live that the last
// leader epoch's lease was granted, if that is longer than the one configured today. A Patroni leaves no such trace,
// and takes no lease shorter than its least.
func (v *View) vacancyWait() time.Duration {
	ttl := max(v.Policy.TTL, v.Store.Back.LeaderEpoch.TTL, v.Store.Cluster.LeaderEpoch.TTL) // two leader epochs, where the store went back in time
	if !onlyPghaSoFar(v) {
		ttl = max(ttl, PatroniTTL)
	}
	if unheard := max(ttl, unheardTTL); v.Store.Vacancy.Replaced || v.Store.Back.At != 0 && v.Now-v.Store.Back.At < VacancyWait(unheard, v.Policy.Margin) {
		ttl = unheard // the store has lost what this member did not hear of before
	}
	return VacancyWait(ttl, v.Policy.Margin)
}

// nobodyEverLed says that the store bears no trace of a leader: no leader epoch of a pgha member, and
// neither the position nor the history that a Patroni leader publishes.
func nobodyEverLed(c *Cluster) bool {
	return c.LeaderEpoch.Epoch == 0 && c.Status.ModRevision == 0 && !c.HistorySeen
}

// released says that the release record speaks of the very key that is gone.
func released(c *Cluster, gap Vacancy) bool {
	if c.Release.LeaderRevision == 0 || c.Release.ModRevision <= c.LeaderEpoch.ModRevision {
		return false // no record, or one of an older leader epoch
	}
	if gap.Revision != 0 {
		return c.Release.LeaderRevision == gap.Revision
	}
	// The key was gone before this agent looked. A Patroni leader leaves no leader epoch, but publishes
	// its position: a record older than that is not of the last leader.
	return c.Release.ModRevision >= c.Status.ModRevision
}

// onlyPghaSoFar says that no Patroni is about, which could have led without leaving a trace.
func onlyPghaSoFar(v *View) bool {
	for _, m := range v.Store.Cluster.Members {
		if !m.IsPgha() && m.Name != v.Self.Name {
			return false
		}
	}
	return true
}

// better says why another member should lead rather than this one; empty: it should not. Only
// members that answered count: silence must not block a takeover for longer than the round takes.
func better(v *View) string {
	c := &v.Store.Cluster
	for _, p := range v.Probes.Answers {
		if !p.Answered || p.Name == v.Self.Name {
			continue
		}
		if p.Role == RolePrimary {
			return p.Name + " answers as a running primary"
		}
		if named(v) || p.NoFailover || p.WatchdogFailed || p.LSN == 0 || cannotBeAhead(v, p) {
			continue
		}
		switch {
		case p.Timeline != 0 && v.Local.Timeline != 0 && p.Timeline > v.Local.Timeline:
			return fmt.Sprintf("%s is on timeline %d, this member on %d", p.Name, p.Timeline, v.Local.Timeline)
		case p.Timeline != 0 && p.Timeline < v.Local.Timeline, c.Sync.Active() && p.Name == c.Sync.Leader:
			// What the leader of a synchronous cluster has beyond its voters was never acknowledged
			// (row H-043).
			continue
		case p.LSN > v.Local.LSN:
			return fmt.Sprintf("%s is %d bytes ahead", p.Name, uint64(p.LSN-v.Local.LSN))
		case p.LSN == v.Local.LSN && p.Priority > v.Self.Tags.FailoverPriority && p.Name != c.LeaderEpoch.Holder && p.Name != v.Store.Vacancy.Patroni:
			// The former leader's priority does not count: it has just failed at it, or was asked
			// to go (row H-037).
			return fmt.Sprintf("%s has as much WAL, and the higher failover_priority", p.Name)
		}
	}
	return ""
}

// outrunByPatroni says that a Patroni was asked to give up the lead to whoever is fit, did so, and holds more than every
// other member that answered. It stays out for as long as the request is there, and the others stand back.
func outrunByPatroni(v *View) bool {
	f := v.Store.Cluster.Failover
	p, _ := v.Probes.Answer(f.Leader)
	if f.Leader == "" || f.Leader != v.Store.Vacancy.Patroni || f.Candidate != "" || v.untilScheduled() > 0 ||
		!p.Answered || p.Role != RoleStandby || p.NoFailover || p.Timeline != v.Local.Timeline || p.LSN <= v.Local.LSN {
		return false
	}
	return !slices.ContainsFunc(v.Probes.Answers, func(a Probe) bool {
		return a.Answered && a.Name != p.Name && !a.NoFailover && a.LSN >= p.LSN
	})
}

// ForeignTimelines is how many numbers are left to the remote cluster of a standby cluster: when that one is promoted, another member, which does
// not answer just then, may have a newer timeline of the remote one.
const ForeignTimelines = 16

// nextLeaderEpoch is the leader epoch that a takeover by this member begins. It reserves a timeline number
// beyond any reserved before (docs/safety.md, hole 10).
func nextLeaderEpoch(v *View) LeaderEpoch {
	prev := v.newestLeaderEpoch()
	if v.Local.Timeline == 0 || v.Own.Held() && prev.Holder == v.Self.Name && v.Local.Timeline == prev.ParentTimeline {
		// Its holder puts a deleted key back while its server is on its way, or not promoted yet: the
		// server's timeline is, or will be, one of those that its leader epoch already names.
		prev.Epoch++
		prev.Holder, prev.Lease, prev.ModRevision, prev.TTL = v.Self.Name, v.Lease, 0, 0
		return prev
	}
	// An operator may have named a member that is behind the cluster's timeline.
	known := max(v.Local.Timeline, clusterTimeline(&v.Store.Cluster), timelineAbout(v))
	used := max(prev.NextTimeline, known)
	if v.Policy.StandbyCluster || known > prev.NextTimeline && prev.Epoch > 0 && v.Store.Back.At == 0 && !patroniLedLast(&v.Store) {
		// A server of this cluster that is on a number which nobody reserved has it from a remote one. They are not left out after each
		// leader of a standby cluster: a promotion looks for each number in the archive.
		used = max(used, known+ForeignTimelines)
	}
	return LeaderEpoch{
		Epoch:          prev.Epoch + 1,
		Holder:         v.Self.Name,
		ParentTimeline: v.Local.Timeline,
		NextTimeline:   used + 1,
		LSN:            v.Local.LSN,
		Lease:          v.Lease,
		StatusRevision: v.Store.Cluster.Status.ModRevision,
	}
}

// patroniLedLast says that the last leader key began no leader epoch: a Patroni wrote it, which promotes to the next number there is.
func patroniLedLast(s *Store) bool {
	return max(s.Cluster.Leader.ModRevision, s.Vacancy.Revision) > s.Cluster.LeaderEpoch.ModRevision
}

// timelineAbout is the newest timeline that another member is known to be on: a store that went back in time has forgotten which
// numbers were reserved.
func timelineAbout(v *View) (newest Timeline) {
	for i := range v.Store.Cluster.Members {
		newest = max(newest, v.Store.Cluster.Members[i].Timeline, v.Store.Cluster.Members[i].DownTimeline)
	}
	for i := range v.Probes.Answers {
		newest = max(newest, v.Probes.Answers[i].Timeline)
	}
	return newest
}

// lastPosition is the last known position of the leader, as far as it concerns a log on some timeline. What
// was published before the present leader epoch began says nothing of a log with that leader epoch's own timeline: that
// log left the older one where the leader epoch began, and whoever answers for that (an operator, say) has done so.
func (c *Cluster) lastPosition(tl Timeline) LSN {
	if r := &c.LeaderEpoch; r.StatusRevision != 0 && r.StatusRevision == c.Status.ModRevision && r.branchOf(tl) == branchOwn {
		return r.LSN
	}
	return c.Status.Optime
}
