package election

import (
	"slices"
	"time"
)

// Hosts that return after a recovery know neither the addresses nor, after a rotation, the credentials of the members
// that have replaced them. All of those members therefore keep sending a notice to the old addresses, and a member that
// has just started waits for it (docs/development/proofs.md, hazard 29).

const (
	// NoticeInterval is the time between two deliveries of a notice.
	NoticeInterval = time.Second
	// NoticeCheckTimeout limits the recipient's query to the member that a notice names.
	NoticeCheckTimeout = 500 * time.Millisecond
	// noticeWait covers one interval, the checks of two recipients of which the first forwards the notice, and a
	// retransmission.
	noticeWait = 3 * time.Second
)

// Notice announces a succession to the members that were absent from it. Its leader signs it once, with the credentials
// that the cluster had at that time. It contains no secret, and affects only members of the store From.
type Notice struct {
	Succession Succession `json:"succession"`
	// Member is the name that the leader had in the old store.
	Member string `json:"member"`
	// Recipients holds the API URLs of the absent members.
	Recipients []string `json:"recipients"`
	// SignedAt is in seconds since the Unix epoch.
	SignedAt int64 `json:"signed_at"`
	// Chain and Signature are those of the leader's certificate. Proof is that of its member keys.
	Chain     [][]byte `json:"chain,omitempty"`
	Signature []byte   `json:"signature,omitempty"`
	Proof     string   `json:"proof,omitempty"`
}

// NewNotice returns the unsigned notice of the succession that this member has recorded in next, the result of
// NextStoreHistory for v. apiURLs are those of the members that it knows. ok is false if no notice is needed.
func NewNotice(v *View, next StoreHistory, apiURLs []string) (_ Notice, ok bool) {
	before := v.Store.History
	_, known := before.successor(before.Last)
	s, recorded := next.successor(before.Last)
	n := Notice{Succession: s, Member: before.Name, Recipients: absentURLs(v, apiURLs), SignedAt: v.Wall.Unix()}
	if n.Member == "" {
		n.Member = v.Self.Name
	}
	return n, recorded && !known && len(n.Recipients) > 0
}

// absentURLs returns, in order, the URLs at which no member of the current store is registered.
func absentURLs(v *View, apiURLs []string) []string {
	current := v.Fresh() && !v.storeSuperseded()
	return slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(apiURLs))), func(apiURL string) bool {
		registered := slices.ContainsFunc(v.Store.Cluster.Members, func(m Member) bool { return m.APIURL == apiURL })
		return apiURL == v.Self.APIURL || current && registered
	})
}

// Notice returns the notice for the members of a store.
func (h StoreHistory) Notice(from StoreID) (Notice, bool) {
	return findNotice(h.Notices, from)
}

func findNotice(notices []Notice, from StoreID) (Notice, bool) {
	i := slices.IndexFunc(notices, func(n Notice) bool { return n.Succession.From == from })
	if i < 0 {
		return Notice{}, false
	}
	return notices[i], true
}

// WithNotice returns h with an authentic notice and its succession, unless they contradict h.
func (h StoreHistory) WithNotice(n Notice) StoreHistory {
	h = h.Learn([]Succession{n.Succession})
	_, known := h.Notice(n.Succession.From)
	if s, _ := h.successor(n.Succession.From); !known && s.To == n.Succession.To && s.To.ClusterID != 0 {
		h.Notices = appendLimited(h.Notices, n)
	}
	return h
}

// WithPublishedNotices returns the history of v with the notices in its store. published is nil if their key is missing.
// Deleting the key ends the deliveries.
func WithPublishedNotices(v *View, published []Notice) StoreHistory {
	h, store := v.Store.History, v.Store.Cluster.storeID()
	switch {
	case store == StoreID{}:
	case published != nil:
		for _, n := range published {
			h = h.WithNotice(n)
		}
		h.NoticesIn = store
	case h.NoticesIn == store:
		h.NoticesIn = StoreID{}
		if !v.outdated() && (v.Store.Rollback.At == 0 || v.Now-v.Store.Rollback.At > v.Policy.TTL) {
			h.Notices = nil
		}
	}
	return h
}

// NoticesToPublish returns the notices that the leader must write to the store, or nil if the store has them all.
func NoticesToPublish(v *View, published []Notice) []Notice {
	h := &v.Store.History
	missing := func(n Notice) bool { _, ok := findNotice(published, n.Succession.From); return !ok }
	deleted := published == nil && h.NoticesIn == v.Store.Cluster.storeID()
	if v.storeSuperseded() || deleted || !slices.ContainsFunc(h.Notices, missing) {
		return nil
	}
	return h.Notices
}

// DeliverTo returns the addresses to which this member sends n. A member that has left a store and returned to it does
// not stop the members that stayed.
func DeliverTo(v *View, n Notice) (apiURLs []string) {
	if s, superseded := v.Successor(); superseded && !s.Witnessed && s.From == n.Succession.From {
		return nil
	}
	return absentURLs(v, n.Recipients)
}

// NoticeConcerns reports whether n is about this member's store, and has been neither accepted nor refuted yet.
func NoticeConcerns(v *View, n Notice) bool {
	h, s := &v.Store.History, n.Succession
	_, accepted := h.Notice(s.From)
	own := s.From.ClusterID != 0 && (s.From == h.Last || s.From == v.Store.Cluster.storeID())
	return own && !accepted && !slices.Contains(h.Copies, s.To)
}

// ReceiveNotice returns the history of v after an authentic notice has arrived. signerIn is the store that the member
// n.Member has just reported to use, or zero.
//
// A copy of a host that is recovered, as in a drill, sends the same notice as a survivor. It must not stop the original
// cluster, in which that member is still running.
func ReceiveNotice(v *View, n Notice, signerIn StoreID) StoreHistory {
	h, from := v.Store.History, n.Succession.From
	_, registered := v.Store.Cluster.Member(n.Member)
	switch {
	case !NoticeConcerns(v, n):
	case signerIn == from || n.Member == v.Self.Name:
		h.Copies = appendLimited(h.Copies, n.Succession.To)
	case registered && v.CurrentStore() == from && v.MembersSettled(): // the sender repeats the notice
	default:
		h = h.WithNotice(n)
	}
	return h
}

// MembersSettled reports whether a member key shows that its agent was running within the last TTL. It does not for a
// while after an outage, because the store then restarts all leases.
func (v *View) MembersSettled() bool {
	return v.Store.Seen && v.Now-max(v.Store.SeenAt, v.Store.FailingAt) > 2*v.Policy.TTL
}

// noticeDueIn returns how long this standby must still wait for a notice before it acquires the leader key. The wait
// begins with the first response of the store, which shows that the network is up. It applies once in an agent's
// lifetime, and so overlaps with the start of PostgreSQL and with the votes.
func noticeDueIn(v *View) time.Duration {
	s := &v.Store
	if !s.PeerUnconfirmed || s.History.Last != s.Cluster.storeID() || !v.standby() || v.LeaderLease.Held() {
		return 0
	}
	return s.SeenAt + noticeWait - v.Now
}

func waitForNotice(v *View) Plan {
	left := noticeDueIn(v)
	return waits("a member has not responded since this agent started; checking that the cluster has not continued in "+
		"another consensus store", "a response from all members, or "+ago(left)+" of waiting").wake(left)
}

// noticeViolation checks that a member is not elected before a notice could have reached it.
func noticeViolation(v *View, a Action) string {
	switch a := a.(type) {
	case QuorumFailover:
	case AcquireLeader:
		// These complete an operation that the store has recorded, and that only this member can complete.
		if a.Restore != nil || a.Revert != nil || v.awaitsFirstPromotion() {
			return ""
		}
	default:
		return ""
	}
	s := &v.Store
	early := s.PeerUnconfirmed && s.History.Last == s.Cluster.storeID() && v.Now < s.SeenAt+noticeWait
	if early && v.standby() && !v.LeaderLease.Held() {
		return "refusing to acquire the leader key: the cluster may have continued in another consensus store"
	}
	return ""
}
