package election

import (
	"cmp"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// This file decides whether a running primary without the leader key may acquire it.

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
