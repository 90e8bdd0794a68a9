package election

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
)

// This section decides whether a switchover is possible and selects its candidate.

// switchoverTimeout is how long a candidate has to offer its lease before the request is canceled.
const switchoverTimeout = 10 * time.Second

// switchoverStale returns how late a scheduled switchover may still start (row H-194).
func switchoverStale(v *View) time.Duration {
	return max(v.Policy.LoopWait*3/2, 10*time.Second)
}

// switchoverRequested reports whether this member leads with a running server and has a pending switchover request.
func (v *View) switchoverRequested() bool {
	return !v.Store.Cluster.Failover.IsZero() && v.leadsReady() && !v.requestDone()
}

// candidateReady reports whether the candidate has offered its lease or is a Patroni member, which cannot.
func candidateReady(v *View) bool {
	name := v.Store.Cluster.Failover.Candidate
	_, offered := usableOffer(v, name)
	m, _ := v.Store.Cluster.Member(name)
	return offered || !m.IsPgha()
}

func handOver(v *View) Plan {
	name := v.Store.Cluster.Failover.Candidate
	o, _ := usableOffer(v, name)
	return do("switchover to "+name, HandOver{
		Candidate:     name,
		OfferRevision: o.ModRevision,
		Sync:          handOverSync(v, name),
	})
}

// HandOverAgain updates a handover in progress with the current synchronous set. why is non-empty if the candidate may
// no longer receive the key.
func HandOverAgain(v *View, act HandOver) (next HandOver, why string) {
	if why := candidateRefusal(v, act.Candidate, WaitsForCandidate(v)); why != "" {
		return act, why
	}
	act.Sync = handOverSync(v, act.Candidate)
	return act, actionViolation(v, act)
}

// mustOffer reports whether a switchover names this member, which is eligible and has not yet offered its lease for it.
func mustOffer(v *View) bool {
	c := &v.Store.Cluster
	o, offered := c.Offer(v.Self.Name)
	requested := c.Failover.Candidate == v.Self.Name && c.Failover.Leader != v.Self.Name && v.untilScheduled() <= 0
	offerCurrent := offered && o.For == c.Leader.ModRevision && o.Lease == v.Lease
	needsOffer := requested && !offerCurrent
	return needsOffer && v.Local.Streaming && ineligible(v) == ""
}

// mayConnectSoon reports whether the named member is not streaming from this leader now but may be soon.
func mayConnectSoon(v *View, name string) bool {
	if _, streams := walsender(v, name); streams || name == "" || invalidRequest(v) != "" {
		return false
	}
	return memberRefusal(v, name) == "" && v.streamedRecently(name)
}

// requestDone reports whether the failover request is fulfilled: this member became the leader after it was written,
// and it names this member or, as left by a Patroni leader that stepped down, no candidate.
func (v *View) requestDone() bool {
	f := v.Store.Cluster.Failover
	if f.Leader == v.Self.Name || f.ModRevision >= v.LeaderLease.Revision {
		return false
	}
	anyCandidate := f.Candidate == "" && f.Leader != "" && v.untilScheduled() <= 0
	return f.Candidate == v.Self.Name || anyCandidate
}

// untilScheduled returns the time until a scheduled switchover. It is zero or negative if the request is due or not
// scheduled.
func (v *View) untilScheduled() time.Duration {
	at := v.Store.Cluster.Failover.ScheduledAt
	if at.IsZero() {
		return 0
	}
	return at.Sub(v.Wall)
}

// usableOffer returns the candidate's offer if it was made for the current leader key, under the lease that the
// candidate's member key is attached to.
func usableOffer(v *View, name string) (Offer, bool) {
	o, ok := v.Store.Cluster.Offer(name)
	if !ok || o.For != v.LeaderLease.Revision || o.Lease == 0 {
		return Offer{}, false
	}
	if m, ok := v.Store.Cluster.Member(name); !ok || m.Lease != o.Lease {
		return Offer{}, false
	}
	return o, true
}

// invalidRequest returns the reason why the request does not apply to this leader at this time, or "".
func invalidRequest(v *View) string {
	f := v.Store.Cluster.Failover
	switch {
	case f.Leader != "" && f.Leader != v.Self.Name:
		return fmt.Sprintf("the leader is %s, not %s", v.Self.Name, f.Leader)
	case f.Candidate == v.Self.Name:
		return fmt.Sprintf("%s is already the leader", v.Self.Name)
	case v.Policy.StandbyCluster && v.Local.Role == pgstate.RolePrimary:
		return "standby_cluster is configured, so no member would be promoted; remove standby_cluster first"
	case !f.ScheduledAt.IsZero() && v.Policy.Pause:
		return "scheduled switchovers are not performed while the cluster is paused"
	case !f.ScheduledAt.IsZero() && -v.untilScheduled() > switchoverStale(v):
		return "it was scheduled for " + f.ScheduledAt.UTC().Format(time.RFC3339) + ", which is too far in the past"
	}
	return requestLapsed(v)
}

// switchoverRefusal returns the reason why the requested switchover is impossible, or "".
func switchoverRefusal(v *View) string {
	if why := invalidRequest(v); why != "" {
		return why
	}
	f := v.Store.Cluster.Failover
	switch {
	case v.untilScheduled() > 0:
		return ""
	case f.Candidate == "" && v.Policy.Pause:
		return "a candidate must be specified while the cluster is paused"
	case f.Candidate == "" && chooseCandidate(v) == "":
		return "no eligible standby is streaming from the leader"
	case f.Candidate == "":
		return ""
	}
	if why := cmp.Or(candidateRefusal(v, f.Candidate, WaitsForCandidate(v)), slotRefusal(v, f.Candidate)); why != "" {
		return why
	}
	_, offered := usableOffer(v, f.Candidate)
	if m, _ := v.Store.Cluster.Member(f.Candidate); m.IsPgha() && !offered && v.pendingFor() > switchoverTimeout {
		return fmt.Sprintf("%s did not offer to take over within %s", f.Candidate, switchoverTimeout)
	}
	return ""
}

// pendingFor returns how long the current request has been due, or zero if unknown.
func (v *View) pendingFor() time.Duration {
	if v.Store.FailoverAt == 0 {
		return 0
	}
	waited := v.Now - max(v.Store.FailoverAt, v.Result(JobPromote).At) // it may have been made during the election
	if !v.Store.Cluster.Failover.ScheduledAt.IsZero() {
		waited = min(waited, -v.untilScheduled())
	}
	return waited
}

// memberRefusal returns the reason why a member cannot lead, according to its published state, or "".
func memberRefusal(v *View, name string) string {
	m, ok := v.Store.Cluster.Member(name)
	if !ok {
		return fmt.Sprintf("member %s does not exist", name)
	}
	if m.Tags.NoFailover {
		return fmt.Sprintf("%s is tagged nofailover", name)
	}
	if m.APIURL == "" {
		return fmt.Sprintf("%s has no API address", name)
	}
	if m.State != StateRunning {
		return fmt.Sprintf("%s is not running (%s)", name, m.State)
	}
	// The member key may be older than the restore key.
	if r := &v.Store.Cluster.Restore; r.Member == name && r.Active() && r.Phase != RestoreRequested {
		return fmt.Sprintf("%s is out of service for a restore", name)
	}
	if m.RefusesSessions {
		return fmt.Sprintf("PostgreSQL on %s refuses new sessions", name)
	}
	return ""
}

// candidateRefusal returns the reason why the key cannot be handed over to a member, or "". mayLag is true if the
// handover waits for the member to catch up.
func candidateRefusal(v *View, name string, mayLag bool) string {
	if why := memberRefusal(v, name); why != "" {
		return why
	}
	if s := v.Store.Cluster.Sync; v.Store.Cluster.Failover.IsSwitchover() && listsStandbys(s) && !inSyncSet(s, name) {
		return fmt.Sprintf("the cluster is synchronous, and %s is not a synchronous standby", name)
	}
	if f := &v.Store.Cluster.Failover; v.Store.Cluster.member(name).Unverified() &&
		(f.Candidate != name || f.IsSwitchover()) {
		return fmt.Sprintf("the files that %s reused in the major upgrade are not verified yet; wait, or run "+
			"pghactl failover --candidate %[1]s", name)
	}
	w, ok := walsender(v, name)
	if !ok {
		return fmt.Sprintf("%s is not streaming from the leader", name)
	}
	if !mayLag && pgstate.Behind(v.Local.LSN, w.LSN) > v.Policy.MaximumLag {
		return fmt.Sprintf("%s is %d bytes behind, which exceeds maximum_lag_on_failover (%d)", name,
			pgstate.Behind(v.Local.LSN, w.LSN), v.Policy.MaximumLag)
	}
	if r := v.Result(JobHandOver); r.Err != "" && r.For == v.Store.Cluster.Failover.ModRevision {
		return "the handover failed: " + r.Err
	}
	return ""
}

// listsStandbys reports whether the sync key names any member other than the leader. While it names none because the
// set is being established, a handover is still safe: the candidate waits for all of the leader's WAL.
func listsStandbys(s SyncState) bool {
	hasSets := s.QuorumConfig != nil && len(s.QuorumConfig.Sets) > 0
	return s.Active() && (len(s.Standbys) > 0 || hasSets)
}

func walsender(v *View, name string) (Walsender, bool) {
	for _, w := range v.Local.Walsenders {
		if w.Name == name && w.State == "streaming" {
			return w, true
		}
	}
	return Walsender{}, false
}

// successor returns the standby that should lead after this leader, regardless of any pending request, or "" if none is
// eligible.
func successor(v *View) string { return bestStandby(withoutRequest(v), false) }

// withoutRequest returns a copy of v in which a switchover to any member replaces the pending request.
func withoutRequest(v *View) *View {
	w := *v
	w.Store.Cluster.Failover = FailoverRequest{Leader: v.Self.Name}
	return &w
}

// ExpectsSuccessor reports whether another member will probably lead after this leader has shut down. That includes a
// standby that lags or is reconnecting, because it receives the remaining WAL during the shutdown.
func ExpectsSuccessor(v *View) bool {
	return v.LeaderLease.Held() && slices.ContainsFunc(v.Store.Cluster.Members, func(m Member) bool {
		return m.Name != v.Self.Name && memberRefusal(v, m.Name) == "" && v.streamedRecently(m.Name)
	})
}

// chooseCandidate selects the candidate if the operator named none. It returns "" if no standby is eligible.
func chooseCandidate(v *View) string {
	return cmp.Or(bestStandby(v, false), bestStandby(v, WaitsForCandidate(v)), bestCascading(v))
}

// bestStandby selects one of the standbys that stream from this leader: the least degraded, then the one with the
// least WAL to replay, then the most advanced, then the highest priority, then one in the leader's zone, then the first
// by name. A handover waits for all WAL, so no choice loses commits. It returns "" if none is eligible.
func bestStandby(v *View, mayLag bool) string {
	best, bestPriority := Walsender{}, 0
	for _, m := range v.Store.Cluster.Members {
		if m.Name == v.Self.Name || candidateRefusal(v, m.Name, mayLag) != "" {
			continue
		}
		w, _ := walsender(v, m.Name)
		if best.Name == "" || cmp.Or(cmp.Compare(v.handicap(best.Name), v.handicap(m.Name)),
			cmp.Compare(replayRank(v, best), replayRank(v, w)), cmp.Compare(w.LSN, best.LSN),
			cmp.Compare(m.Tags.FailoverPriority, bestPriority),
			trueFirst(v.inLeaderZone(best.Name), v.inLeaderZone(m.Name)), cmp.Compare(best.Name, m.Name)) > 0 {
			best, bestPriority = w, m.Tags.FailoverPriority
		}
	}
	return best.Name
}

// SyncExcludes reports whether the sync key rules out a switchover to candidate, so that a client can be informed
// before the request is written. The rule switchover.refused applies the same check.
func SyncExcludes(s SyncState, candidate string) bool {
	return listsStandbys(s) && !inSyncSet(s, candidate)
}

// This section decides how long a switchover waits for its candidate before it stops writes. A promotion first replays
// all WAL, so any lag that is left adds to the outage. Safety does not depend on this wait.

const (
	// smallLag is the replay lag in bytes that does not delay a promotion noticeably.
	smallLag = 1 << 20
	// smallDelay is the same limit as a time. A busy primary is always more than smallLag ahead of its standbys.
	smallDelay = 500 * time.Millisecond
	// lagStallTimeout is how long the lag may fail to shrink. The refusal must precede the response to POST
	// /switchover, which is sent after 20 seconds (row R-108).
	lagStallTimeout = 10 * time.Second
	// catchUpTimeout limits the wait even if the lag shrinks, because the leader accepts no other request meanwhile.
	catchUpTimeout = 5 * scaled.Minute
)

// WaitsForCandidate reports whether the requested handover waits until its candidate has caught up. A manual failover
// and a leader whose server keeps failing cannot wait, and a standby cluster has no writes to stop.
func WaitsForCandidate(v *View) bool {
	return v.Store.Cluster.Failover.IsSwitchover() && v.Local.Role == pgstate.RolePrimary && unfitToLead(v) == ""
}

// MustUnblockReplay reports whether this standby has offered to take over from the leader, so that its replay takes
// precedence over its queries. Resuming a replay that is paused for insufficient settings would stop the server.
func MustUnblockReplay(v *View) bool {
	o, offered := v.Store.Cluster.Offer(v.Self.Name)
	candidate := offered && o.For == v.Store.Cluster.Leader.ModRevision && named(v) && v.otherLeads()
	return candidate && v.standby() && v.Job.Kind == JobNone && v.Local.InsufficientSettings == ""
}

// LagSample is one measurement of a candidate's replay lag, which includes the WAL that it has not received.
type LagSample struct {
	// Flushed is the leader's position, which is read first. Replayed is the candidate's.
	Flushed, Replayed pgstate.LSN
	Began, Ended      Instant
}

// Lag returns the lag in bytes.
func (s LagSample) Lag() uint64 { return pgstate.Behind(s.Flushed, s.Replayed) }

// CatchUp tracks the lag of a switchover candidate. The zero value has no samples.
type CatchUp struct {
	// lowest is the sample with the lowest lag, and mark the one whose position the candidate must reach in smallDelay.
	first, lowest, mark LagSample
}

// Observe adds a sample. done is true if the lag is small. refusal is non-empty if the switchover must be refused.
func (c *CatchUp) Observe(s LagSample) (done bool, refusal string) {
	if *c == (CatchUp{}) {
		*c = CatchUp{s, s, s}
	}
	if s.Lag() < c.lowest.Lag() {
		c.lowest = s
	}
	if s.Ended-c.mark.Began > smallDelay {
		c.mark = s
	}
	switch {
	case s.Lag() <= smallLag || s.Replayed >= c.mark.Flushed:
		return true, ""
	case s.Ended-c.lowest.Ended >= lagStallTimeout:
		return false, fmt.Sprintf("its replay lag of %s has not decreased for %s", LagText(s.Lag()), lagStallTimeout)
	case s.Ended-c.first.Began >= catchUpTimeout:
		return false, fmt.Sprintf("its replay lag is still %s after %s", LagText(s.Lag()), catchUpTimeout)
	}
	return false, ""
}

// LagText formats a lag that is given in bytes.
func LagText(lag uint64) string { return fmt.Sprintf("%.1f MiB", float64(lag)/(1<<20)) }

// replayRank returns the replay lag of a standby for comparison with others. All small lags are equal, so that they do
// not override failover_priority.
func replayRank(v *View, w Walsender) uint64 {
	if w.Replayed == 0 {
		return max(smallLag, pgstate.Behind(v.Local.LSN, w.LSN))
	}
	return max(smallLag, pgstate.Behind(v.Local.LSN, w.Replayed))
}
