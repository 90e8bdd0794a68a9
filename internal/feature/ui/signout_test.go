package ui

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
)

// otherMember returns the UI of another member on the same store.
func (s *site) otherMember() *site {
	return newSite(s.t, func(o *Options, _ *config.Config) {
		o.Name, o.Store = "b", s.store
		o.Snapshot = func() (dcs.Snapshot, time.Time) { return s.snapshot(), time.Now() }
	})
}

func (s *site) accepts(v visitor) bool {
	return strings.Contains(s.do(v, Path+"/rules/race.acquire", nil).body, "Sign out")
}

func TestSignOut_EndsTheSessionOnAllMembers(t *testing.T) {
	t.Parallel()
	a := newSite(t)
	b, leaving, staying := a.otherMember(), a.signIn(), a.signIn()
	var tabs []func(string) string
	for _, s := range []*site{a, b} {
		until, stop := s.followAs(leaving, "history")
		defer stop()
		until("switched over") // from the audit trail
		tabs = append(tabs, until)
	}
	hiddenTab := streamOf(a.do(leaving, Path+"/history", nil))

	a.want(a.do(leaving, Path+"/sign-out", url.Values{}), http.StatusSeeOther)
	until, stop := a.follow(hiddenTab) // it connects again without the cookie
	defer stop()
	for _, until := range append(tabs, until) {
		until("event: signed-out")
	}
	for _, s := range []*site{a, b} {
		s.want(s.do(leaving, Path+"/actions/pause", url.Values{"leader": {"a"}}), http.StatusUnauthorized)
		if !s.accepts(staying) {
			t.Errorf("%s has ended another session of the account", s.opts.Name)
		}
	}
}

func TestSignOut_WhileTheStoreIsDown(t *testing.T) {
	t.Parallel()
	a := newSite(t)
	b, v := a.otherMember(), a.signIn()
	a.uiSide.SetFaults(memory.Faults{Partition: true})
	a.want(a.do(v, Path+"/sign-out", url.Values{}), http.StatusAccepted, "this member only")
	if a.accepts(v) || !b.accepts(v) {
		t.Fatalf("a accepts the session: %t; b: %t", a.accepts(v), b.accepts(v))
	}
	a.uiSide.SetFaults(memory.Faults{})
	eventually(t, "b to refuse the session", func() bool { return !b.accepts(v) })
}

func TestEndedSessions_AreBoundedAndExpire(t *testing.T) {
	numbered := func(user string, i int) session {
		return session{User: user, id: strconv.Itoa(i), expiry: now.Unix() + int64(i)}
	}
	const count = 3 * maxEndedSessions
	var all endedSessions
	for i := 1; i <= count; i++ {
		s := numbered("alice", i)
		all = all.merged(endedSessions{s.User: {Sessions: map[string]int64{s.id: s.expiry}}}, now)
	}
	for i := 1; i <= count; i++ {
		if !all.contains(numbered("alice", i)) || all.contains(numbered("bob", i)) {
			t.Fatalf("session %d of alice is valid again, or that of bob has ended", i)
		}
	}
	if n := len(all["alice"].Sessions); n > maxEndedSessions || all.contains(numbered("alice", count+1)) {
		t.Errorf("%d sessions are listed, or a new one has ended", n)
	}
	if left := all.merged(nil, now.Add(sessionLifetime)); len(left) > 0 {
		t.Errorf("expired sessions remain: %v", left)
	}
}
