package election

import (
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// justStarted makes v that of an agent that first read its store a second ago, and lacks the response of a member.
func justStarted(v *View) {
	v.Store.History.Last = inStore(v, 1)
	v.Store.SeenAt, v.Store.PeerUnconfirmed = v.Now-time.Second, true
}

func noticeRows() []row {
	return []row{
		{name: "a member is absent", view: vacant(), with: justStarted, rule: "race.wait_notice", wake: 2 * time.Second},
		{name: "a member is absent", view: winner(), with: justStarted, rule: "freeze.wait_notice", wake: 2 * time.Second},
	}
}

func TestNoticeWait_EndsAndIsGuarded(t *testing.T) {
	for _, elected := range []View{vacant(), winner()} {
		plan := Decide(elected)
		for name, c := range map[string]struct {
			with  func(*View)
			waits bool
		}{
			"just started":         {func(*View) {}, true},
			"manual failover":      {func(v *View) { v.Store.Cluster.Failover.Candidate = v.Self.Name }, true},
			"all have responded":   {func(v *View) { v.Store.PeerUnconfirmed = false }, false},
			"the wait is over":     {func(v *View) { v.Store.SeenAt = v.Now - noticeWait }, false},
			"survivor's new store": {func(v *View) { v.Store.History.Last.ClusterID++ }, false},
		} {
			v := elected
			justStarted(&v)
			c.with(&v)
			got, refused := Decide(v), Violation(v, plan) != ""
			if (got.Rule != plan.Rule) != c.waits || refused != c.waits {
				t.Errorf("%s, %s: got %s, and the guard refuses: %t", plan.Rule, name, got, refused)
			}
		}
	}
}

// survivor returns the View of a leader in store 2, whose data comes from store 1, and its notice.
func survivor(t *testing.T) (View, Notice) {
	t.Helper()
	v := healthyLeader()
	v.Store.History.Last, v.Store.History.Name = inStore(&v, 1), "former"
	inStore(&v, 2)
	next := NextStoreHistory(&v, false)
	n, ok := NewNotice(&v, next, []string{"http://y", v.Store.Cluster.Members[1].APIURL, "http://x"})
	if !ok || n.Member != "former" || !slices.Equal(n.Recipients, []string{"http://x", "http://y"}) {
		t.Fatalf("got the notice %+v, %t", n, ok)
	}
	v.Store.History = next.WithNotice(n)
	return v, n
}

func TestNewNotice_OnlyOnce(t *testing.T) {
	v, _ := survivor(t)
	if n, ok := NewNotice(&v, NextStoreHistory(&v, false), []string{"http://x"}); ok {
		t.Errorf("got a second notice %+v", n)
	}
}

func TestNotices_PassThroughTheStore(t *testing.T) {
	leader, n := survivor(t)
	published := NoticesToPublish(&leader, nil)
	if len(published) != 1 || NoticesToPublish(&leader, published) != nil {
		t.Fatalf("the leader publishes %+v, or does so twice", published)
	}
	joined := healthyStandby()
	inStore(&joined, 2)
	joined.Store.History = WithPublishedNotices(&joined, published)
	if _, ok := joined.Store.History.Notice(n.Succession.From); !ok || joined.storeSuperseded() {
		t.Fatalf("a new member has %+v", joined.Store.History)
	}
	if got := joined.Store.History.Left(); !slices.Equal(got, []uint64{1}) {
		t.Errorf("it has left the stores %v", got)
	}
	for name, c := range map[string]struct {
		with func(*View)
		kept bool
	}{
		"the key was deleted":    {func(*View) {}, false},
		"the store was restored": {func(v *View) { v.Store.Rollback.At = v.Now }, true},
		"another recovery":       {func(v *View) { inStore(v, 3) }, true},
		"no store":               {func(v *View) { v.Store.Cluster = Cluster{} }, true},
	} {
		v := joined
		c.with(&v)
		v.Store.History = WithPublishedNotices(&v, nil)
		if kept := len(v.Store.History.Notices) == 1; kept != c.kept {
			t.Errorf("%s: the notice is kept: %t", name, kept)
		}
	}
}

func TestDeliverTo(t *testing.T) {
	rejoins := func(v *View) { v.Store.Cluster.Members = []Member{{Name: "x", APIURL: "http://x"}} }
	for name, c := range map[string]struct {
		with func(*View)
		want []string
	}{
		"both are absent":       {func(*View) {}, []string{"http://x", "http://y"}},
		"one has rejoined":      {rejoins, []string{"http://y"}},
		"the store is down":     {func(v *View) { rejoins(v); v.Store.Seen = false }, []string{"http://x", "http://y"}},
		"back in the old store": {func(v *View) { inStore(v, 1) }, nil},
		"a recipient forwards it": {func(v *View) {
			rejoins(v)
			v.Self.APIURL = "http://y"
			v.Store.History = StoreHistory{Last: inStore(v, 1)}.WithNotice(v.Store.History.Notices[0])
		}, []string{"http://x"}},
	} {
		v, n := survivor(t)
		c.with(&v)
		if got := DeliverTo(&v, n); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestReceiveNotice(t *testing.T) {
	_, n := survivor(t)
	from, to := n.Succession.From, n.Succession.To
	registered := func(v *View) { v.Store.Cluster.Members = []Member{{Name: n.Member}} }
	for name, c := range map[string]struct {
		with           func(*View)
		signerIn       StoreID
		accepted, copy bool
	}{
		"the survivor is down":     {with: func(*View) {}, accepted: true},
		"the survivor responds":    {with: func(*View) {}, signerIn: to, accepted: true},
		"its key outlives a boot":  {with: func(v *View) { registered(v); v.Store.SeenAt = v.Now }, accepted: true},
		"the old store is down":    {with: func(v *View) { v.Store.Seen, v.Store.Cluster = false, Cluster{} }, accepted: true},
		"this member has rejoined": {with: func(v *View) { v.Store.History.Last = inStore(v, 2) }},
		"the signer is registered": {with: registered},
		"the signer runs here":     {with: func(*View) {}, signerIn: from, copy: true},
		"the signer is this one":   {with: func(v *View) { v.Self.Name = n.Member }, copy: true},
		"a known copy":             {with: func(v *View) { v.Store.History.Copies = []StoreID{to} }, copy: true},
	} {
		v := healthyStandby()
		v.Store.History.Last = inStore(&v, 1)
		v.Now += 3 * v.Policy.TTL
		c.with(&v)
		h := ReceiveNotice(&v, n, c.signerIn)
		_, accepted := h.successor(from)
		if accepted != c.accepted || len(h.Notices) != len(h.Successions) || slices.Contains(h.Copies, to) != c.copy {
			t.Errorf("%s: got %+v", name, h)
		}
	}
}

func TestReplacedStore_DivergedCommitsAreNotRewound(t *testing.T) {
	v := unproven()
	v.Store.Cluster.LeaderEpoch.Unproven = 0
	v.Store.History.Last = inStore(&v, 1)
	inStore(&v, 2)
	rewind := Plan{Actions: []Action{Rewind{Source: "a", ConnURL: urlOf("a")}}}
	for _, when := range []string{"before the history is updated", "afterwards", "later"} {
		p := Decide(v)
		if _, cloned := p.Actions[0].(Clone); !cloned || Violation(v, rewind) == "" {
			t.Errorf("%s: got %s, or the guard accepts a rewind", when, p)
		}
		v.Store.History = NextStoreHistory(&v, false)
	}
	standby := healthyStandby()
	inStore(&standby, 2)
	standby.Store.History = v.Store.History
	leader, _ := standby.leaderMember()
	for _, leader.Timeline = range []pgstate.Timeline{standby.Local.Timeline + 1, standby.Local.Timeline} {
		if got := NextStoreHistory(&standby, false).Uncompared; got != (leader.Timeline != standby.Local.Timeline) {
			t.Errorf("the leader is on timeline %d: uncompared: %t", leader.Timeline, got)
		}
	}
}

func TestSetHistory_SuccessorIsNoRollback(t *testing.T) {
	for _, known := range []bool{true, false} {
		v := downStandby()
		v.Store.History.Last = inStore(&v, 1)
		if to := inStore(&v, 2); known {
			v.Store.History.Successions = []Succession{{From: v.Store.History.Last, To: to}}
		}
		v.Store.Rollback = Rollback{At: v.Now, Revision: 1 << 20, LeaderEpoch: LeaderEpoch{Epoch: 99, ModRevision: 1}}
		v.Store.SetHistory(NextStoreHistory(&v, false))
		if got := Decide(v); (got.Rule == "store.wait_after_rollback") == known {
			t.Errorf("known successor: %t, got %s", known, got)
		}
	}
}
