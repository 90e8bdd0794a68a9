package election

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// failureHoldoff is how long a member stays out of the leader race after its promotion or start failed.
const failureHoldoff = 10 * time.Second

// cannotLead returns the reason why this member cannot lead, however it would obtain the key, or "" if it can.
func cannotLead(v *View) string {
	switch {
	case v.Self.Tags.NoFailover:
		return "it is tagged nofailover"
	case !v.Fencer.Alive:
		return "its fencer is not responding"
	case v.Fencer.Unmet != "":
		return v.Fencer.Unmet
	case v.Lease == 0:
		return "it has no lease in the consensus store"
	case v.Store.ConfigUnread:
		return "it cannot read the cluster configuration, which may define a standby cluster"
	case v.Store.Cluster.Initialize.State == BootstrapDone && v.Local.SystemID == "":
		return "its system identifier is unknown"
	case v.storeSuperseded():
		return "the cluster has continued in another consensus store"
	case v.DataOutdated():
		return "its data is of the version before the last major upgrade"
	case recentFailure(v, JobPromote):
		return "its promotion failed recently: " + v.Result(JobPromote).Err
	case recentFailure(v, JobStart):
		return "its last start failed recently"
	case v.Local.LSN == 0 || v.Local.Timeline == 0:
		return "its WAL position is unknown"
	}
	return excludedByReuse(v)
}

// Ineligibility returns the cause of p if it is a plan of the rule race.not_eligible for v, and otherwise "".
func (p Plan) Ineligibility(v *View) string {
	if p.Rule != "race.not_eligible" {
		return ""
	}
	return ineligible(v)
}

// ineligible returns the reason why this member may not acquire a vacant key, or "" if it may. The checks follow the
// order of row H-023. A quorum failover requires less (see cannotLead) because it depends neither on time nor on
// published positions.
func ineligible(v *View) string {
	if why := cmp.Or(cannotLead(v), excludedByRestore(v), unhealthy(v)); why != "" {
		return why
	}
	c := &v.Store.Cluster
	lagMatters := !manualFailover(v) && !ledByStandby(v) && !lastOfStandbyCluster(v)
	switch {
	case v.promised() && !c.Leader.Present && !LeaderEndedCleanly(v):
		// A promise covers only a vacant key. A handover by the holder is still allowed.
		return "its failsafe promise to a primary that cannot reach the consensus store keeps it from acquiring the " +
			"leader key for another " + ago(v.Fencer.PromiseUntil-v.Now)
	case lostOwnWAL(v) != "" && !manualFailover(v):
		return lostOwnWAL(v)
	case lacksConfirmed(v) != "" && !manualFailover(v):
		return lacksConfirmed(v)
	case c.Sync.Active() && !inSyncSet(c.Sync, v.Self.Name) && !manualFailover(v) && !onlyServer(v):
		return notInSet(c.Sync)
	case c.Sync.Active() && !manualFailover(v) && onAbandonedTimeline(v):
		// The data that won the last election is exempt: it may have streamed from such a branch until its promotion,
		// but it still has everything that it had when it won.
		return fmt.Sprintf("its timeline %d is not in the leader's history", v.Local.Timeline)
	case excludedByFailsafe(v):
		if LeaderEndedCleanly(v) {
			return fmt.Sprintf("this member is not in the failsafe list (%s), so it was absent when the last leader "+
				"shut down and may lack its data; start that leader, or promote this member with pghactl failover "+
				"--candidate", failsafeNames(c.Failsafe))
		}
		// The last leader requested promises only from the members of its own list.
		return fmt.Sprintf("this member is not in the failsafe list (%s), and the last leader is not proven to be "+
			"down. If both its name and address changed, start it once under its former name. If the last leader's "+
			"machine is definitely off, delete the list with pghactl store delete failsafe",
			failsafeNames(c.Failsafe))
	case neverHadLeader(c) && !manualFailover(v) && onLaterTimeline(v) != "":
		// The store was lost or the cluster is being adopted, so only the data shows which member led last.
		return fmt.Sprintf("%s has data on a later timeline than %d", onLaterTimeline(v), v.Local.Timeline)
	case lagMatters && leftBehind(v) != "":
		return leftBehind(v)
	case lagMatters && !exemptFromMaximumLag(v) &&
		pgstate.Behind(c.lastPosition(v.Local.Timeline), v.Local.LSN) > v.Policy.MaximumLag:
		// In a synchronous cluster the data of the last leader has every commit, regardless of the position published
		// by a leader whose timeline was abandoned.
		return fmt.Sprintf(
			"it is %d bytes behind the leader's last known position, which exceeds maximum_lag_on_failover (%d)",
			pgstate.Behind(c.lastPosition(v.Local.Timeline), v.Local.LSN), v.Policy.MaximumLag,
		)
	}
	return ""
}

// onAbandonedTimeline reports whether the local data is on a dead branch and did not win the last election.
func onAbandonedTimeline(v *View) bool {
	return !localDataLedLast(v) && v.Store.Cluster.LeaderEpoch.branchOf(v.Local.Timeline) == branchDead
}

// excludedByFailsafe reports whether the last leader may be running on promises that this member was never asked for.
func excludedByFailsafe(v *View) bool {
	c := &v.Store.Cluster
	if len(c.Failsafe) == 0 || mustPromise(c, v.Self.Name) {
		return false
	}
	if LeaderEndedCleanly(v) && manualFailover(v) {
		return false
	}
	noOtherLeader := c.LeaderEpoch.Holder == v.Self.Name || noLeaderReliesOnPromises(v)
	return !(onlyPghaMembers(v) && noOtherLeader)
}

// exemptFromMaximumLag reports whether maximum_lag_on_failover does not apply to this member.
func exemptFromMaximumLag(v *View) bool {
	hasEveryCommit := v.Store.Cluster.Sync.Active() && localDataLedLast(v)
	return named(v) || hasEveryCommit || positionWasDiscarded(v)
}

// leftBehind returns a reason if the cluster has moved to a newer timeline than this member's, or "".
func leftBehind(v *View) string {
	c := &v.Store.Cluster
	r, branch := &c.LeaderEpoch, c.LeaderEpoch.branchOf(v.Local.Timeline)
	missedOnlyLastSwitch := branch == branchParent && v.Local.LSN <= r.LSN && clusterTimeline(c) == r.NextTimeline
	switch {
	case v.Local.Timeline >= clusterTimeline(c):
		return ""
	case c.Sync.Active() && branch >= branchParent:
		// In the synchronous modes the history may name a branch that no standby followed. The leader epoch then
		// determines which timelines contain the acknowledged commits, and the votes determine which member has the
		// most.
		return ""
	case !c.Sync.Active() && !v.Policy.CheckTimeline && missedOnlyLastSwitch:
		// The last leader died before this standby switched to its timeline. The local WAL is a prefix of that
		// leader's, so maximum_lag_on_failover decides whether too much is missing.
		return ""
	}
	return fmt.Sprintf("its timeline %d is behind the cluster's timeline %d", v.Local.Timeline, clusterTimeline(c))
}

// named reports whether a switchover or failover request is due and names this member as the candidate.
func named(v *View) bool {
	return v.Store.Cluster.Failover.Candidate == v.Self.Name && v.untilScheduled() <= 0
}

// manualFailover reports whether an operator requested a failover to this member regardless of the current leader, and
// thereby accepted possible data loss.
func manualFailover(v *View) bool { return named(v) && !v.Store.Cluster.Failover.IsSwitchover() }

// CannotLead returns the reason why this running standby could not lead if the key were vacant now. It returns "" if it
// could, or if the server is not a running standby. The reason is reported to peers so that they do not yield to this
// member.
func CannotLead(v View) string {
	if v.Local.Server != ServerRunning || v.Local.Role != pgstate.RoleStandby {
		return ""
	}
	if why := ineligible(&v); why != "" || v.Store.Cluster.Leader.Present {
		return why // while there is a leader, a planned change needs no votes
	}
	return votesNeeded(&v)
}

func recentFailure(v *View, kind JobKind) bool {
	r := v.Result(kind)
	return r.Err != "" && r.Class != ClassCanceled && v.Now-r.At < failureHoldoff
}

func inSyncSet(s SyncState, name string) bool {
	if s.Leader == name || slices.Contains(s.Standbys, name) {
		return true
	}
	// Patroni's fields are empty while the set changes.
	return s.QuorumConfig != nil && slices.ContainsFunc(s.QuorumConfig.Sets, func(set VoterSet) bool {
		_, ok := set.Voter(name)
		return ok
	})
}

func notInSet(s SyncState) string {
	if len(s.Standbys) == 0 && (s.QuorumConfig == nil || len(s.QuorumConfig.Sets) == 0) {
		return "the cluster is synchronous, and only " + s.Leader +
			" may lead it: no other member is known to have every commit"
	}
	return "the cluster is synchronous and this member is not a synchronous standby"
}

// mustPromise reports whether a leader that cannot reach the store requests a promise from this member, either by name
// or, if the member was renamed after the list was written, by address. A promise under the new name does not count, so
// that leader cannot continue.
func mustPromise(c *Cluster, name string) bool {
	self := c.member(name)
	if inFailsafe(c.Failsafe, name) {
		return true
	}
	hasAddress := self != nil && self.APIURL != ""
	return hasAddress && slices.ContainsFunc(c.Failsafe, func(m FailsafeMember) bool { return m.APIURL == self.APIURL })
}

func inFailsafe(list []FailsafeMember, name string) bool {
	_, in := failsafeMember(list, name)
	return in
}

// noLeaderReliesOnPromises reports whether no leader can be running on promises from the failsafe list, in which case
// the list excludes no member. Either the last leader shut down and this member has all of its WAL, or the last leader
// was this server, under any name and address. A copy of its directories does not qualify (fencer/daemon/state.go).
func noLeaderReliesOnPromises(v *View) bool {
	// Compare the lease, which belongs to one agent. The revision may be newer than the fencer's if the agent died
	// before updating the fencer.
	r := &v.Store.Cluster.LeaderEpoch
	ledHere := r.Lease != 0 && v.Fencer.Lease == r.Lease
	return !v.outdated() && (holdsFinalWAL(v) || ledHere)
}

// LeaderEndedCleanly reports whether the last leader released its key in the store with its server down, so that no
// leader relies on promises. It is false after a rollback of the store, whose record may describe an earlier leader.
func LeaderEndedCleanly(v *View) bool {
	s := &v.Store
	return released(&s.Cluster, s.Vacancy) && !s.Vacancy.Replaced && s.Rollback.At == 0
}

func failsafeNames(list []FailsafeMember) string {
	names := make([]string, len(list))
	for i, m := range list {
		names[i] = m.Name
	}
	return strings.Join(names, ", ")
}

// clusterTimeline returns the current timeline according to the history key (row D-70), or zero if unknown.
func clusterTimeline(c *Cluster) pgstate.Timeline {
	if !c.HistorySeen || len(c.History) == 0 {
		return 0
	}
	return c.History[len(c.History)-1].Timeline + 1
}

// vacancyProven reports whether the deleted leader key may be acquired: its holder released it with the server down,
// its lease is known to have expired, or more time has passed than the lease could have lasted
// (docs/development/proofs.md, hazard 5).
func vacancyProven(v *View) bool { return vacancyUnproven(v) == "" }

// vacancyUnproven returns the reason why the vacancy is not proven yet, or "" if it is.
func vacancyUnproven(v *View) string {
	c, vacancy := &v.Store.Cluster, v.Store.Vacancy
	keyNeverSeen := vacancy.Lease == 0 && vacancy.Revision == 0
	recentRollback := v.Store.Rollback.At != 0 && v.Now-v.Store.Rollback.At < v.vacancyWait()
	switch {
	case vacancy.Since == 0:
		return "the agent has not yet observed the deletion of the leader key"
	case recentRollback && (v.outdated() || !ownServerLed(v)):
		// Neither the old key nor its lease describes the last leader, whose leader lease may last as long as the TTL
		// of the newest epoch; the key may also have moved to another lease. After that wait the old key is treated
		// like any other, because a member that found it on its own lease may have continued to lead with it.
		return "the consensus store was restored from an older backup; waiting until the last leader's lease must have expired"
	case vacancy.Replaced && v.Now-vacancy.Since < v.vacancyWait():
		return "the consensus store was replaced; waiting until the last leader's lease must have expired"
	case released(c, vacancy), ownServerLed(v), patroniLed(v):
		return ""
	case vacancy.Lease != 0 && vacancy.LeaseExpired == pgstate.Yes, patronisFollow(v):
		return ""
	case keyNeverSeen && neverHadLeader(c) && onlyPghaMembers(v):
		// This store has never had a leader, so there is no former holder to wait for.
		return ""
	case v.Now-vacancy.Since >= v.vacancyWait():
		return ""
	}
	return "the last leader's lease may not have expired yet"
}

// patronisFollow reports whether a Patroni member held the deleted key, which it deletes after shutting down its
// server, and every Patroni member has since reported that it is not a primary. None can become a primary again without
// the key.
func patronisFollow(v *View) bool {
	follows := func(name string) bool {
		a, _ := v.Probes.Response(name)
		return a.Role == pgstate.RoleStandby && (a.Responded || patroniSteppedDown(v))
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

// patroniSteppedDown reports whether a switchover was requested from the Patroni member that held the deleted key, and
// this member has all WAL up to the position published after that server shut down. There is then no need to wait for
// it to restart as a standby.
func patroniSteppedDown(v *View) bool {
	return patroniSwitchoverDue(v) && v.Local.LSN >= v.Store.Cluster.Status.Optime
}

// patroniSwitchoverDue reports whether a request that is due names the Patroni member that held the deleted key as the
// leader.
func patroniSwitchoverDue(v *View) bool {
	leader := v.Store.Cluster.Failover.Leader
	return leader != "" && leader == v.Store.Vacancy.Patroni && v.untilScheduled() <= 0
}

// ownServerLed reports whether the last holder of the key was this server, which is still running as the primary. The
// fencer was armed for the latest leader epoch, so there is no other leader to wait for; the name would not prove that.
// This happens when the key expires during a pause while the agent is down.
func ownServerLed(v *View) bool { return v.Local.Server == ServerRunning && serverLed(v) }

// serverLed is like ownServerLed but also accepts a server that is currently unresponsive.
func serverLed(v *View) bool {
	r, vacancy := v.Store.Cluster.LeaderEpoch, v.Store.Vacancy
	armedForEpoch := r.ModRevision != 0 && v.Fencer.Revision == r.ModRevision && r.Holder == v.Self.Name
	keyOfEpoch := !vacancy.Replaced && (vacancy.Revision == 0 || vacancy.Revision == r.ModRevision)
	heldLastKey := armedForEpoch && keyOfEpoch
	return heldLastKey && v.Local.Role == pgstate.RolePrimary && onlyPghaMembers(v)
}

// holderAwaited reports whether the key expired during a pause that has just ended. Its holder is not known to have
// failed, its agent may be restarting, and no failover was requested.
func holderAwaited(v *View) bool {
	c := &v.Store.Cluster
	vacancy := v.Store.Vacancy
	since := v.Store.ResumedAt
	last := lastHolder(v)
	justResumed := since != 0 && v.Now-since < v.Policy.TTL
	vacantBeforeResume := !c.Leader.Present && vacancy.Since != 0 && vacancy.Since <= since
	if !justResumed || !vacantBeforeResume {
		return false
	}
	expired := !vacancy.Replaced && !released(c, vacancy)
	heldByAnother := last != "" && last != v.Self.Name
	return expired && heldByAnother && c.Failover.IsZero()
}

// lastHolder returns the holder of the deleted leader key, if known. Patroni does not write a leader epoch.
func lastHolder(v *View) string {
	return cmp.Or(v.Store.Vacancy.Patroni, v.Store.Cluster.LeaderEpoch.Holder)
}

// assumedLostTTL is the longest TTL in common use, Patroni's default. The TTL may have been raised to it just before
// the store was lost.
const assumedLostTTL = 30 * time.Second

// vacancyWait returns how long it takes to prove a vacancy by waiting. It uses the TTL granted in the last leader epoch
// if that exceeds the configured TTL. Patroni does not record its TTL, but never uses less than PatroniTTL.
func (v *View) vacancyWait() time.Duration {
	// two epochs after a rollback
	ttl := max(v.Policy.TTL, v.Store.Rollback.LeaderEpoch.TTL, v.Store.Cluster.LeaderEpoch.TTL)
	if !onlyPghaMembers(v) {
		ttl = max(ttl, PatroniTTL)
	}
	if assumed := max(ttl, assumedLostTTL); v.Store.Vacancy.Replaced ||
		v.Store.Rollback.At != 0 && v.Now-v.Store.Rollback.At < VacancyWait(assumed, v.Policy.Margin) {
		ttl = assumed // the store may have lost a TTL change that this member never observed
	}
	return VacancyWait(ttl, v.Policy.Margin)
}

// neverHadLeader reports whether the store shows no trace of a leader: no leader epoch from pgha, and no position or
// history from Patroni.
func neverHadLeader(c *Cluster) bool {
	return c.LeaderEpoch.Epoch == 0 && c.Status.ModRevision == 0 && !c.HistorySeen
}

// released reports whether the release record refers to the deleted leader key.
func released(c *Cluster, vacancy Vacancy) bool {
	if c.Release.LeaderRevision == 0 || c.Release.ModRevision <= c.LeaderEpoch.ModRevision {
		return false // no record, or one from an older leader epoch
	}
	if vacancy.Revision != 0 {
		return c.Release.LeaderRevision == vacancy.Revision
	}
	// The key was deleted before this agent started. A Patroni leader writes no epoch but does publish its position, so
	// a record older than that position is not from the last leader.
	return c.Release.ModRevision >= c.Status.ModRevision
}

// onlyPghaMembers reports whether there is no Patroni member, which could have led without leaving a trace.
func onlyPghaMembers(v *View) bool {
	for _, m := range v.Store.Cluster.Members {
		if !m.IsPgha() && m.Name != v.Self.Name {
			return false
		}
	}
	return true
}

// betterCandidate returns the reason why another member should lead instead of this one, or "". Only members that
// responded count; for the others, see awaitedCandidate.
func betterCandidate(v *View) string {
	c := &v.Store.Cluster
	for _, p := range v.Probes.Responses {
		if !p.Responded || p.Name == v.Self.Name {
			continue
		}
		if p.Role == pgstate.RolePrimary {
			return p.Name + " is running as a primary"
		}
		unfit := p.NoFailover || p.WatchdogFailed || p.LSN == 0
		if named(v) || unfit || cannotBeAhead(v, p) {
			continue
		}
		switch {
		case p.Timeline != 0 && v.Local.Timeline != 0 && p.Timeline > v.Local.Timeline:
			return fmt.Sprintf("%s is on timeline %d and this member is on timeline %d", p.Name, p.Timeline,
				v.Local.Timeline)
		case p.Timeline != 0 && p.Timeline < v.Local.Timeline, c.Sync.Active() && p.Name == c.Sync.Leader:
			// WAL that the leader of a synchronous cluster has beyond its voters was never acknowledged (row H-043).
			continue
		case p.LSN > v.Local.LSN:
			return fmt.Sprintf("%s is %d bytes ahead", p.Name, uint64(p.LSN-v.Local.LSN))
		case p.LSN == v.Local.LSN && v.outranks(p.Name, p.Priority, v.Self.Name, v.Self.Tags.FailoverPriority) &&
			!v.ignoresRankOf(p.Name):
			return p.Name + " has the same WAL position and " + v.advantage(p.Name)
		case p.LSN == v.Local.LSN && v.yieldsToZone(p):
			return p.Name + " has the same WAL position and is in the last leader's zone"
		}
	}
	return ""
}

// outrunByPatroni reports whether a Patroni leader stepped down for a switchover without a named candidate and has more
// WAL than every other member that responded. It stays out of the race while the request exists, and the other members
// yield to it.
func outrunByPatroni(v *View) bool {
	f := v.Store.Cluster.Failover
	p, _ := v.Probes.Response(f.Leader)
	if !patroniSwitchoverDue(v) || f.Candidate != "" {
		return false
	}
	competes := p.Responded && p.Role == pgstate.RoleStandby && !p.NoFailover
	ahead := p.Timeline == v.Local.Timeline && p.LSN > v.Local.LSN
	if !competes || !ahead {
		return false
	}
	return !slices.ContainsFunc(v.Probes.Responses, func(a Probe) bool {
		rival := a.Responded && a.Name != p.Name && !a.NoFailover
		return rival && a.LSN >= p.LSN
	})
}

// ForeignTimelines is the number of timeline IDs reserved for the remote cluster of a standby cluster. When the standby
// cluster is promoted, an unreachable member may already be on a newer timeline of the remote cluster.
const ForeignTimelines = 16

// nextLeaderEpoch returns the epoch that starts when this member acquires the leader key. It reserves a timeline ID
// above all earlier reservations (docs/development/proofs.md, hazard 10).
func nextLeaderEpoch(v *View) LeaderEpoch {
	prev := v.newestLeaderEpoch()
	if v.Local.Timeline == 0 ||
		v.LeaderLease.Held() && prev.Holder == v.Self.Name && v.Local.Timeline == prev.ParentTimeline {
		// The holder is recreating a deleted key while its server is starting or not yet promoted. The server's
		// timeline is, or will be, one that its epoch already names.
		prev.Epoch++
		prev.Holder = v.Self.Name
		prev.Lease = v.Lease
		prev.ModRevision = 0
		prev.TTL = 0
		return prev
	}
	// An operator may have named a member that is behind the cluster's timeline.
	known := max(v.Local.Timeline, clusterTimeline(&v.Store.Cluster), newestMemberTimeline(v))
	used := max(prev.NextTimeline, known, v.Local.UsedTimeline)
	unreserved := known > prev.NextTimeline && prev.Epoch > 0
	reservationsComplete := v.Store.Rollback.At == 0 && !patroniLedLast(&v.Store)
	if v.Policy.StandbyCluster || unreserved && reservationsComplete {
		// A timeline ID that no epoch reserved comes from a remote cluster. IDs are not skipped again for every leader
		// of a standby cluster, because each ID needs a history file in the archive.
		used = max(used, known+ForeignTimelines)
	}
	if v.storeReplaced() {
		used += ForeignTimelines // members of the old store may still reserve the next IDs (hazard 29)
	}
	return LeaderEpoch{
		Epoch:          prev.Epoch + 1,
		Holder:         v.Self.Name,
		Zone:           v.Self.Tags.Zone,
		ParentTimeline: v.Local.Timeline,
		NextTimeline:   used + 1,
		LSN:            v.Local.LSN,
		Lease:          v.Lease,
		StatusRevision: v.Store.Cluster.Status.ModRevision,
		Unchecked:      uncheckedTimeline(v, prev),
		Unproven:       prev.Unproven,
	}
}

// patroniLedLast reports whether the last leader key was written without a leader epoch, that is, by Patroni, which
// promotes to the next free timeline ID.
func patroniLedLast(s *Store) bool {
	return max(s.Cluster.Leader.ModRevision, s.Vacancy.Revision) > s.Cluster.LeaderEpoch.ModRevision
}

// newestMemberTimeline returns the newest timeline that any member is known to be on. A rolled-back store no longer
// records which IDs were reserved.
func newestMemberTimeline(v *View) (newest pgstate.Timeline) {
	for i := range v.Store.Cluster.Members {
		newest = max(newest, v.Store.Cluster.Members[i].Timeline, v.Store.Cluster.Members[i].DownTimeline)
	}
	for i := range v.Probes.Responses {
		newest = max(newest, v.Probes.Responses[i].Timeline)
	}
	return newest
}

// positionWasDiscarded reports whether this member led last, on the timeline of a restore, and no position was
// published after the restore key. The last known position may then belong to the history that was discarded.
func positionWasDiscarded(v *View) bool {
	c := &v.Store.Cluster
	onRestoredTimeline := c.Restore.Floor != 0 && v.Local.Timeline == c.Restore.Floor
	return onRestoredTimeline && c.LeaderEpoch.Holder == v.Self.Name && c.Status.ModRevision < c.Restore.ModRevision
}

// lastPosition returns the leader's last known position as it applies to WAL on timeline tl. A position published
// before the current epoch started does not apply to the epoch's own timeline: that timeline branched off at the start
// of the epoch, and any loss was accepted then, for example by an operator.
func (c *Cluster) lastPosition(tl pgstate.Timeline) pgstate.LSN {
	if r := &c.LeaderEpoch; r.StatusRevision != 0 && r.StatusRevision == c.Status.ModRevision &&
		r.branchOf(tl) == branchOwn {
		return r.LSN
	}
	return c.Status.Optime
}
