package election

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestCatchUp_FollowsLag(t *testing.T) {
	const mib, tick = 1 << 20, 100 * time.Millisecond
	for name, c := range map[string]struct {
		lag, written, replayed pgstate.LSN // the lag at first, and the bytes per tick
		ends                   time.Duration
		refusal                string
	}{
		"no lag":                           {written: mib, replayed: mib},
		"small lag with blocked replay":    {lag: mib},
		"idle primary":                     {lag: 201 * mib, replayed: mib, ends: 20 * time.Second},
		"busy primary, 0.3 seconds behind": {lag: 30 * mib, written: 10 * mib, replayed: 10 * mib, ends: 3 * tick},
		"busy primary, 2 seconds behind":   {lag: 20 * mib, written: mib, replayed: mib, ends: lagStallTimeout, refusal: "20.0 MiB has not decreased"},
		"stalled replay":                   {lag: 2 * mib, ends: lagStallTimeout, refusal: "has not decreased"},
		"replay slower than the primary":   {lag: 20 * mib, written: 2 * mib, replayed: mib, ends: lagStallTimeout, refusal: "has not decreased"},
		"replay that would take hours":     {lag: 1 << 40, replayed: mib, ends: catchUpTimeout, refusal: "is still"},
	} {
		var catchUp CatchUp
		s := LagSample{Flushed: 100 + c.lag, Replayed: 100, Began: testNow, Ended: testNow}
		done, refusal := catchUp.Observe(s)
		for ; !done && refusal == "" && s.Ended-testNow < time.Hour; done, refusal = catchUp.Observe(s) {
			s = LagSample{s.Flushed + c.written, s.Replayed + c.replayed, s.Began + tick, s.Ended + tick}
		}
		if s.Ended-testNow != c.ends || done != (c.refusal == "") || !strings.Contains(refusal, c.refusal) {
			t.Errorf("%s: done %t, refusal %q after %s", name, done, refusal, s.Ended-testNow)
		}
	}
}

func TestChooseCandidate_RanksByReplay(t *testing.T) {
	const end = 1 << 30
	for name, r := range map[string]struct {
		b, c            Walsender
		want, successor string
	}{
		"b has received more, but replayed much less": {Walsender{LSN: end, Replayed: 100}, Walsender{LSN: end - 8, Replayed: end - 8}, "c", "c"},
		"a small replay lag does not count":           {Walsender{LSN: end, Replayed: end - 8}, Walsender{LSN: end, Replayed: end}, "b", "b"},
		"only a switchover waits for flush lag":       {Walsender{LSN: 100, Replayed: 100}, Walsender{LSN: end / 2, Replayed: end / 2}, "c", ""},
	} {
		v := requestSwitchover("")
		r.b.Name, r.b.State, r.c.Name, r.c.State = "b", "streaming", "c", "streaming"
		v.Local.LSN, v.Local.Walsenders = end, []Walsender{r.b, r.c}
		if got, next := chooseCandidate(&v), successor(&v); got != r.want || next != r.successor {
			t.Errorf("%s: candidate %q and successor %q, want %q and %q", name, got, next, r.want, r.successor)
		}
		v.Store.Cluster.Failover.Candidate = r.want
		if why := switchoverRefusal(&v); why != "" {
			t.Errorf("%s: refused: %s", name, why)
		}
	}
}

func TestMustUnblockReplay_OnlyOnCandidate(t *testing.T) {
	for name, c := range map[string]struct {
		with func(*View)
		want bool
	}{
		"candidate":             {func(*View) {}, true},
		"no offer yet":          {func(v *View) { v.Store.Cluster.Offers = nil }, false},
		"request removed":       {func(v *View) { v.Store.Cluster.Failover = FailoverRequest{} }, false},
		"insufficient settings": {func(v *View) { v.Local.InsufficientSettings = "max_connections" }, false},
	} {
		v := healthyStandby()
		v.Store.Cluster.Failover = FailoverRequest{Leader: "a", Candidate: v.Self.Name}
		v.Store.Cluster.Offers = []Offer{{Name: v.Self.Name, For: v.Store.Cluster.Leader.ModRevision}}
		if c.with(&v); MustUnblockReplay(&v) != c.want {
			t.Errorf("%s: got %t", name, !c.want)
		}
	}
}
