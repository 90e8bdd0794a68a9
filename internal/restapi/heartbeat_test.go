package restapi

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

// heartbeatReport is one call of HeartbeatObserver.Heartbeat.
type heartbeatReport struct {
	From     string
	Revision int64
	SentAt   election.Instant
}

func TestHeartbeat_ReportsToAgent(t *testing.T) {
	const ms = time.Millisecond
	request := func(q api.HeartbeatQuery) string { return api.HeartbeatPath + "?" + q.Encode() }
	for _, tt := range []struct {
		name, target string
		want         *heartbeatReport
	}{
		{"response 100 ms ago", request(api.HeartbeatQuery{From: "b", Revision: 50, Echo: at - 100*ms, Interval: 3 * ms}), &heartbeatReport{"b", 50, at - 100*ms}},
		{"response just now", request(api.HeartbeatQuery{From: "b", Revision: 50, Echo: at, Interval: 0}), &heartbeatReport{"b", 50, at}},
		{"special characters in the name", request(api.HeartbeatQuery{From: "b&for=1 ü+", Revision: 50, Echo: at, Interval: ms}), &heartbeatReport{"b&for=1 ü+", 50, at}},
		{"no response yet", request(api.HeartbeatQuery{From: "b", Revision: 50}), nil},
		{"no name", request(api.HeartbeatQuery{From: "", Revision: 50, Echo: at - ms, Interval: ms}), nil},
		{"no revision", request(api.HeartbeatQuery{From: "b", Revision: 0, Echo: at - ms, Interval: ms}), nil},
		{"timestamp in the future", request(api.HeartbeatQuery{From: "b", Revision: 50, Echo: at + 1, Interval: ms}), nil},
		{"timestamp before boot", api.HeartbeatPath + "?from=b&for=50&echo=-5", nil},
		{"name too long", request(api.HeartbeatQuery{From: strings.Repeat("b", 256), Revision: 50, Echo: at - ms, Interval: ms}), nil},
		{"not a number", api.HeartbeatPath + "?from=b&for=50&echo=1e3&interval=1", nil},
		{"number too large", api.HeartbeatPath + "?from=b&for=50&echo=9&interval=99999999999999999999", nil},
		{"malformed name", api.HeartbeatPath + "?from=%zz&for=50&echo=900000000000&interval=1", nil},
		{"no parameters", api.HeartbeatPath, nil},
		{"unknown parameters", request(api.HeartbeatQuery{From: "b", Revision: 50, Echo: at, Interval: 0}) + "&new=1&&=", &heartbeatReport{"b", 50, at}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			node := newFakeNode(syncLeader).lead(time.Second)
			var got *heartbeatReport
			node.HeartbeatFunc = func(from string, revision int64, sentAt election.Instant) {
				got = &heartbeatReport{from, revision, sentAt}
			}
			w := doRequest(newTestServer(t, node, nil), http.MethodGet, tt.target, "")
			if diff := cmp.Diff(tt.want, got); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
			if w.Code != http.StatusOK || !json.Valid(w.Body.Bytes()) || w.Body.Len() > 200 {
				t.Errorf("got %d %q, want 200 and a small object for any request", w.Code, w.Body)
			}
			if n := node.calls.Load(); n != 0 {
				t.Errorf("a heartbeat called the agent %d times", n)
			}
		})
	}
}

func TestHeartbeat_WithoutObserver(t *testing.T) {
	node := newFakeNode(syncLeader)
	s := newTestServer(t, struct{ Node }{node}, nil)
	w := doRequest(s, http.MethodGet, api.HeartbeatPath+"?"+api.HeartbeatQuery{From: "b", Revision: 50, Echo: at, Interval: 0}.Encode(), "")
	if w.Code != http.StatusOK || !strings.Contains(w.Body.String(), `"revision":50`) {
		t.Errorf("got %d %q", w.Code, w.Body)
	}
}

func TestHeartbeat_LeaderFlagExpires(t *testing.T) {
	node := newFakeNode(syncLeader).lead(time.Second)
	s := newTestServer(t, node, nil)
	for _, tt := range []struct {
		late election.Instant
		want bool
	}{{-1, true}, {0, false}} {
		node.now.Store(int64(at + time.Second + tt.late))
		var body struct {
			At     election.Instant
			Leader bool
		}
		w := doRequest(s, http.MethodGet, api.HeartbeatPath, "")
		if err := json.Unmarshal(w.Body.Bytes(), &body); err != nil || body.Leader != tt.want || body.At != at+time.Second+tt.late {
			t.Errorf("%d ns after the deadline: got %q, %v", tt.late, w.Body, err)
		}
	}
}

func TestHeartbeatQuery_RoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		q := api.HeartbeatQuery{
			From: rapid.StringN(0, 40, 200).Draw(t, "from"), Revision: rapid.Int64().Draw(t, "revision"),
			Echo: election.Instant(rapid.Int64Range(1, 1<<62).Draw(t, "echo")), Interval: election.Instant(rapid.Int64().Draw(t, "interval")),
		}
		got, ok := api.ParseHeartbeatQuery(q.Encode())
		if !ok || got != q {
			t.Fatalf("%+v was parsed as %+v, %v", q, got, ok)
		}
	})
}

func TestHeartbeat_FailsAfterResignation(t *testing.T) {
	s := newTestServer(t, newFakeNode(func(st *api.State) { syncLeader(st); st.Resigned = true }), nil)
	if w := doRequest(s, http.MethodGet, api.HeartbeatPath, ""); w.Code != http.StatusServiceUnavailable {
		t.Errorf("got %d %q", w.Code, w.Body)
	}
}

func TestHeartbeat_HeldUntilNextIsDue(t *testing.T) {
	const ms = time.Millisecond
	for q, want := range map[api.HeartbeatQuery]time.Duration{
		{From: "b", Revision: 50, Echo: 0, Interval: 250 * ms}:           0,
		{From: "b", Revision: 50, Echo: at, Interval: 250 * ms}:          250 * ms,
		{From: "b", Revision: 0, Echo: at, Interval: 250 * ms}:           250 * ms,
		{From: "b", Revision: 50, Echo: at - 100*ms, Interval: 250 * ms}: 0,
		{From: "b", Revision: 50, Echo: at + ms, Interval: 250 * ms}:     0,
		{From: "b", Revision: 50, Echo: at, Interval: time.Hour}:         maxCheckWait,
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			node := newFakeNode(syncLeader)
			node.HeartbeatFunc = func(string, int64, election.Instant) {
				if time.Since(start) != 0 {
					t.Errorf("%+v was recorded late", q)
				}
			}
			doRequest(newTestServer(t, node, nil), http.MethodGet, api.HeartbeatPath+"?"+q.Encode(), "")
			if held := time.Since(start); held != want {
				t.Errorf("%+v was held for %s, want %s", q, held, want)
			}
		})
	}
}
