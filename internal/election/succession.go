package election

import "slices"

// A cluster can continue in a new store while its old store survives: the majority of an embedded etcd returns after
// the operator has replaced it. Each store would then elect a leader. The member that first leads in the new store
// therefore records the succession, the others learn of it, and no member leads in a store that has a successor
// (docs/development/proofs.md, hazard 29).

// RuleSuperseded is the rule that applies in a store that has a successor.
const RuleSuperseded = "store.superseded"

// maxSuccessions limits each list of a StoreHistory. The oldest entries are dropped.
const maxSuccessions = 32

// StoreID identifies one cluster's keys in one store. It changes when the keys are removed and created again.
type StoreID struct {
	ClusterID uint64 `json:"cluster_id,string"`
	// Revision and SystemID are those of the initialize key.
	Revision int64  `json:"revision"`
	SystemID string `json:"system_id"`
}

// storeID returns the zero value unless the cluster is initialized.
func (c *Cluster) storeID() StoreID {
	if c.Initialize.State != BootstrapDone {
		return StoreID{}
	}
	return StoreID{c.ClusterID, c.Initialize.ModRevision, c.Initialize.SystemID}
}

// Succession records that Leader, a member of the cluster in the store From, has led that cluster in the store To.
type Succession struct {
	From   StoreID `json:"from"`
	To     StoreID `json:"to"`
	Leader string  `json:"leader"`
	// Witnessed is true if this member was still in From when another member reported the succession.
	Witnessed bool `json:"witnessed,omitempty"`
}

// StoreHistory is a member's durable knowledge of the stores of its cluster. Its slices are immutable.
type StoreHistory struct {
	// Last is the store in which the local data last had a leader.
	Last StoreID `json:"last"`
	// Name is this member's name in Last. StandbyCluster is true if Last was the store of a standby cluster.
	Name           string `json:"name,omitempty"`
	StandbyCluster bool   `json:"standby_cluster,omitempty"`
	// Uncompared is true if the local data comes from a store before Last, and is not known to be part of the history
	// that has continued.
	Uncompared  bool         `json:"uncompared,omitempty"`
	Successions []Succession `json:"successions"`
	// Notices are those that this member delivers. NoticesIn is the store in which it last read them.
	Notices   []Notice `json:"notices,omitempty"`
	NoticesIn StoreID  `json:"notices_in,omitzero"`
	// Copies lists the stores whose notices came from a copy of a member's host.
	Copies []StoreID `json:"copies,omitempty"`
}

// Left returns the IDs of the etcd clusters that the local data has left behind.
func (h StoreHistory) Left() (clusterIDs []uint64) {
	for _, s := range h.Successions {
		if s.From.ClusterID != h.Last.ClusterID {
			clusterIDs = append(clusterIDs, s.From.ClusterID)
		}
	}
	return clusterIDs
}

// appendLimited returns a new slice with item after the newest entries of list.
func appendLimited[T any](list []T, item T) []T {
	return append(slices.Clip(list[max(0, len(list)+1-maxSuccessions):]), item)
}

// successor returns the succession that began in the given store.
func (h StoreHistory) successor(from StoreID) (Succession, bool) {
	i := slices.IndexFunc(h.Successions, func(s Succession) bool { return s.From == from })
	if i < 0 {
		return Succession{}, false
	}
	return h.Successions[i], true
}

// with adds s, unless s.From has a successor or is itself a successor of s.To. The newer store thus never yields to the
// older one.
func (h StoreHistory) with(s Succession) StoreHistory {
	if _, known := h.successor(s.From); known || s.From.ClusterID == 0 || s.To.ClusterID == 0 {
		return h
	}
	at := s.To
	for range h.Successions {
		if next, ok := h.successor(at); ok {
			at = next.To
		}
	}
	if at != s.From {
		h.Successions = appendLimited(h.Successions, s)
	}
	return h
}

// Learn returns h with the successions that an authenticated member of the same cluster has reported.
func (h StoreHistory) Learn(reported []Succession) StoreHistory {
	for _, s := range reported {
		s.Witnessed = s.From == h.Last
		h = h.with(s)
	}
	return h
}

// NextStoreHistory returns the history of v, updated by its snapshot. alone is true if no other member is known, so that
// none can have remained in the previous store.
func NextStoreHistory(v *View, alone bool) StoreHistory {
	h, c := v.Store.History, &v.Store.Cluster
	now := c.storeID()
	if v.Local.Data == DataEmpty || v.Local.Data == DataPartial {
		h.Last, h.Uncompared = StoreID{}, false // the next data may be a copy that starts a cluster of its own
		return h
	}
	if !c.Leader.Present || now.ClusterID == 0 || now.SystemID != v.Local.SystemID || v.storeSuperseded() {
		return h
	}
	moved, leads := v.storeReplaced(), c.Leader.Name == v.Self.Name
	if leads {
		if !v.LeaderLease.Held() || v.LeaderLease.Revision != c.Leader.ModRevision {
			return h
		}
		// A host may be moved into a standby cluster of its old cluster, which then continues without it.
		becameStandby := v.Policy.StandbyCluster && !h.StandbyCluster
		if moved && !alone && !becameStandby {
			h = h.with(Succession{From: h.Last, To: now, Leader: v.Self.Name})
		}
	}
	// A standby that is ahead of the leader can connect to it, but does not reach its timeline.
	leader, _ := v.leaderMember()
	follows := v.Local.Streaming && leader.Role == "primary" && v.Local.Timeline == leader.Timeline
	h.Uncompared = (h.Uncompared || moved) && !leads && !follows
	h.Last, h.Name = now, v.Self.Name
	h.StandbyCluster = v.Policy.StandbyCluster
	return h
}

// SetHistory replaces the history. If this member thereby follows a leader into a known successor, the epochs of the old
// store no longer count as lost in a rollback: its members may have elected any number of leaders since the recovery.
func (s *Store) SetHistory(h StoreHistory) {
	entered := func(known Succession) bool { return known.To == h.Last }
	if h.Uncompared && s.History.Last.ClusterID != h.Last.ClusterID && slices.ContainsFunc(h.Successions, entered) {
		s.Rollback.LeaderEpoch, s.Rollback.Sync = LeaderEpoch{}, SyncState{}
	}
	s.History = h
}

// ReportedSuccessions returns the successions to report to other members. A member that has left a store and returned
// to it is no evidence that the cluster continues elsewhere, so it does not stop the members that stayed.
func ReportedSuccessions(v *View) []Succession {
	return slices.DeleteFunc(slices.Clone(v.Store.History.Successions), func(s Succession) bool {
		return !s.Witnessed && (!v.Store.Seen || s.From == v.Store.Cluster.storeID())
	})
}

// Successor returns the succession by which the cluster has left the store of the snapshot, if it has.
func (v *View) Successor() (Succession, bool) {
	return v.Store.History.successor(v.Store.Cluster.storeID())
}

// CurrentStore returns the store in which this member takes part, or the zero value if it knows none that is current.
func (v *View) CurrentStore() StoreID {
	if v.storeSuperseded() {
		return StoreID{}
	}
	return v.Store.Cluster.storeID()
}

func (v *View) storeSuperseded() bool {
	_, ok := v.Successor()
	return ok
}

// storeReplaced reports whether the local data last had a leader in another store than that of the snapshot.
func (v *View) storeReplaced() bool {
	last := v.Store.History.Last
	return last.ClusterID != 0 && last.ClusterID != v.Store.Cluster.ClusterID && last.SystemID == v.Local.SystemID
}

// fromReplacedStore reports whether the local data may have commits that were acknowledged under another store. The
// first election in a new store has no quorum configuration, and so cannot prove that it has kept them.
func (v *View) fromReplacedStore() bool { return v.storeReplaced() || v.Store.History.Uncompared }

// leaveSuperseded returns the plan for a member of a superseded store.
func leaveSuperseded(v *View) Plan {
	s, _ := v.Successor()
	p := problem("the cluster has continued in another consensus store, in which "+s.Leader+" became the leader; "+
		"this member uses the old store and will not lead", "connecting this member to the new store")
	switch {
	case v.LeaderLease.Held() && v.down():
		p.Actions = []Action{ForgetLeader{}}
	case v.LeaderLease.Held() || v.writable():
		p.Actions = []Action{Demote{Why: "consensus store superseded"}}
	case len(v.Commands) > 0:
		p.Actions = []Action{RefuseCommand{Command: v.Commands[0].ID, Why: p.Reason}}
	case v.Store.FailingAt == v.Now:
		p.Problem = false // the old store may be gone, and the agent about to find the new one
	}
	return p
}

// supersededViolation checks that a store with a successor neither elects nor enables a writer, and that no data is
// replaced or extended by that of its leader.
func supersededViolation(v *View, a Action) string {
	switch a.(type) {
	case AcquireLeader, QuorumFailover, AdoptHandOver, RestoreLeaderKey, CastVote, OfferLease, HandOver,
		Promote, StartPrimary, RestartServer, StartStandby, Follow, Rewind, Clone, ReuseData:
	default:
		return ""
	}
	c := &v.Store.Cluster
	for _, s := range v.Store.History.Successions {
		if s.From == (StoreID{c.ClusterID, c.Initialize.ModRevision, c.Initialize.SystemID}) {
			return "refusing to act on this consensus store: the cluster has continued in another one"
		}
	}
	return noticeViolation(v, a)
}
