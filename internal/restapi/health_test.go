package restapi

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// healthRow lists the checks that return 200 in one situation. All others in checks() must return 503.
type healthRow struct {
	name   string
	rows   string // rows of test/repo/testdata/patroni-compatibility.md
	leader bool
	state  func(*api.State)
	pass   []string
	fail   []string // in addition to checks()
}

// checks returns the paths that are requested in every situation.
func checks() []string {
	return []string{
		"/", "/primary", "/master", "/read-write", "/leader", "/standby-leader", "/standby_leader", "/replica",
		"/read-only", "/sync", "/synchronous", "/quorum", "/async", "/asynchronous", "/read-only-sync",
		"/read-only-synchronous", "/read-only-quorum", "/health", "/nonsense",
	}
}

func join(lists ...[]string) []string {
	var all []string
	for _, l := range lists {
		all = append(all, l...)
	}
	return all
}

func healthRows() []healthRow {
	primary := []string{"/", "/primary", "/master", "/read-write"}
	readOnly := []string{"/read-only", "/read-only-sync", "/read-only-synchronous", "/read-only-quorum"}
	replica := []string{"/replica", "/read-only", "/health"}
	async := []string{"/async", "/asynchronous"}
	with := func(changes ...func(*api.State)) func(*api.State) {
		return func(st *api.State) {
			for _, c := range changes {
				c(st)
			}
		}
	}
	noView := func(st *api.State) { st.ViewUntil = at }
	pause := func(st *api.State) { st.Pause = true }
	confirmed := func(st *api.State) { st.PauseConfirmedUntil = at + time.Second }
	standbyCluster := func(st *api.State) { st.View.StandbyCluster = true }
	role := func(r string) func(*api.State) { return func(st *api.State) { st.Server.Role = r } }
	down := func(st *api.State) { st.Server.State, st.Server.Responding = election.StateStopped, false }
	return []healthRow{
		{
			name: "leader with a running primary", rows: "R-013 R-014 R-018 R-022 R-023 R-025", leader: true, state: primaryState,
			pass: join(primary, readOnly, []string{"/leader", "/health", "/primary/x", "/x-master-y", "/?lag=1", "/primary?tag_az=no", "/leader?tag_az=no", "/health?tag_az=eu-1"}),
			fail: []string{"/health?tag_az=no", "/read-only?tag_az=no", "/replica?x"},
		},
		{
			name: "damaged leader", rows: "R-013", leader: true, state: with(primaryState, func(st *api.State) { st.AvoidsReads = true }),
			pass: join(primary, []string{"/leader", "/health"}),
		},
		{
			name: "leader whose server is still in recovery", rows: "R-013 R-014", leader: true,
			pass: []string{"/leader", "/replica", "/read-only", "/health", "/async", "/asynchronous"},
		},
		{
			name: "leader whose server has not been observed yet", rows: "R-013", leader: true,
			state: with(primaryState, func(st *api.State) { st.Server.Writable, st.Server.Responding = pgstate.Unknown, false }),
			pass:  join(primary, readOnly, []string{"/leader"}),
		},
		{
			name: "leader without a view", rows: "R-013 R-024", leader: true, state: with(primaryState, noView),
			pass: join(primary, []string{"/leader", "/read-only", "/health"}),
		},
		{
			name: "primary whose lease deadline has passed", rows: "R-013 R-014", state: primaryState,
			pass: []string{"/health"},
		},
		{
			name: "primary in pause without a view", rows: "R-016", state: with(primaryState, pause, noView, confirmed),
			pass: join(primary, []string{"/leader", "/read-only", "/health"}),
		},
		{
			name: "isolated primary in pause", rows: "R-016", pass: []string{"/health"},
			state: with(primaryState, pause, noView, func(st *api.State) { st.PauseConfirmedUntil = at }),
		},
		{
			name: "confirmed primary in pause whose view shows another leader", rows: "R-016", pass: []string{"/health"},
			state: with(primaryState, pause, confirmed, func(st *api.State) { st.View.Leader = "other" }),
		},
		{
			name: "primary in pause with a view and without the key", rows: "R-016", state: with(primaryState, pause),
			pass: []string{"/health"},
		},
		{
			name: "standby leader in pause without a view", rows: "R-016",
			state: with(pause, noView, standbyCluster, role(api.RoleStandbyLeader)),
			pass:  []string{"/standby-leader", "/standby_leader", "/leader", "/read-only", "/health"},
		},
		{
			name: "standby leader", rows: "R-014 R-015 R-018 R-022 R-023", leader: true, state: with(standbyCluster, role(api.RoleStandbyLeader)),
			pass: join(readOnly, []string{"/leader", "/standby-leader", "/standby_leader", "/health", "/x-standby-leader"}),
		},
		{
			name: "holder of a standby cluster's key whose role is still replica", rows: "R-015 R-017", leader: true, state: standbyCluster,
			pass: join(readOnly, []string{"/leader", "/standby-leader", "/standby_leader", "/health"}),
		},
		{
			name: "primary in a cluster configured as standby", rows: "R-013 R-015", leader: true, state: with(primaryState, standbyCluster),
			pass: join(primary, readOnly, []string{"/leader", "/health"}),
		},
		{
			name: "asynchronous replica", rows: "R-017 R-018 R-021 R-029 R-030 R-031 R-032",
			pass: join(replica, async, []string{
				"/replica?lag=0", "/replica?lag=10MB", "/replica?lag=nonsense", "/replica?replication_state=streaming",
				"/replica?tag_az=eu-1", "/replica?tag_weight=10&tag_ssd=true", "/replica?tag_az=eu-1&tag_az=no",
				"/replica?replication_state=", "/replica?tag_none=&lag=&lag=0",
				"/read-only?lag=1", "/async?lag=1MB", "/a/replica/b",
			}),
			fail: []string{
				"/replica?replication_state=in%20archive%20recovery", "/replica?tag_az=us", "/replica?tag_none=x",
				"/replica?tag_ssd=True", "/replica?tag_az=no&tag_az=eu-1", "/async?tag_az=us",
				"/read-only-async", "/sync/x", "/async/",
			},
		},
		{
			name: "replica with numeric tags", rows: "R-031",
			state: func(st *api.State) { st.Tags = map[string]any{"release": 1.0, "size": 2e6, "share": 0.25} },
			pass:  join(replica, async, []string{"/replica?tag_release=1.0", "/replica?tag_size=2000000.0&tag_share=0.25"}),
			fail:  []string{"/replica?tag_release=1"},
		},
		{
			name: "replica behind", rows: "R-029",
			state: func(st *api.State) { st.Server.Replayed -= 5 << 20 },
			pass:  join(replica, async, []string{"/replica?lag=5MB", "/replica?lag=5120kB", "/replica?lag=1GB", "/replica?lag=5242880"}),
			fail:  []string{"/replica?lag=0", "/replica?lag=4MB", "/read-only?lag=5242879", "/async?lag=1B", "/replica?lag=-1"},
		},
		{
			name: "replica behind the WAL receiver's latest position", rows: "R-029",
			state: with(noView, func(st *api.State) { st.Server.LatestEnd += 2 << 20 }),
			pass:  join(replica, []string{"/replica?lag=2MB"}),
			fail:  []string{"/replica?lag=1MB"},
		},
		{
			name: "replica without a view whose known optime is old", rows: "R-029",
			state: with(noView, func(st *api.State) { st.View.LeaderOptime += 2 << 20 }),
			pass:  join(replica, []string{"/replica?lag=1MB"}),
		},
		{
			name: "synchronous replica", rows: "R-019 R-021 R-022", state: func(st *api.State) { st.View.SyncStandby = true },
			pass: join(replica, []string{"/sync", "/synchronous", "/read-only-sync", "/read-only-synchronous", "/sync?lag=1MB"}),
			fail: []string{"/sync?tag_az=us"},
		},
		{
			name: "quorum replica", rows: "R-020 R-021 R-023", state: func(st *api.State) { st.View.QuorumStandby = true },
			pass: join(replica, []string{"/quorum", "/read-only-quorum"}),
		},
		{
			name: "synchronous replica without a view", rows: "R-024", state: with(noView, func(st *api.State) { st.View.SyncStandby = true }),
			pass: replica,
		},
		{
			name: "replica with noloadbalance", rows: "R-017", state: func(st *api.State) { st.NoLoadBalance = true; st.View.SyncStandby = true },
			pass: []string{"/health"},
		},
		{
			name: "replica that is starting", rows: "R-017 R-025", state: func(st *api.State) { st.Server.State = election.StateStarting },
		},
		{name: "server down", rows: "R-017 R-025", state: down},
		{
			name: "leader whose primary is down", rows: "R-013 R-014", leader: true,
			state: with(primaryState, down, func(st *api.State) { st.Server.Writable = pgstate.No }),
			pass:  []string{"/leader"},
		},
		{
			name: "unresponsive replica", rows: "R-025 R-041", state: func(st *api.State) { st.Server.Responding = false },
		},
		{
			name: "replica with a stale observation", rows: "R-041", state: func(st *api.State) { st.Server.ObservedAt = at - 21*time.Second },
		},
		{name: "member with zero state", rows: "R-013 to R-025", state: func(st *api.State) { *st = api.State{} }},
	}
}

func TestHealthChecks_Responses(t *testing.T) {
	for _, row := range healthRows() {
		t.Run(row.name, func(t *testing.T) {
			node := newFakeNode(row.state)
			if row.leader {
				node.lead(time.Second)
			}
			s := newTestServer(t, node, nil)
			want := map[string]int{}
			for _, path := range join(checks(), row.fail) {
				want[path] = http.StatusServiceUnavailable
			}
			for _, path := range row.pass {
				want[path] = http.StatusOK
			}
			for path, code := range want {
				w := doRequest(s, http.MethodGet, path, "")
				if w.Code != code {
					t.Errorf("GET %s: got %d, want %d (%s)", path, w.Code, code, row.rows)
				}
				var body map[string]any
				if err := json.Unmarshal(w.Body.Bytes(), &body); err != nil || body["patroni"] == nil {
					t.Errorf("GET %s: body %q is not a member status", path, w.Body)
				}
				for _, method := range []string{http.MethodHead, http.MethodOptions} {
					w := doRequest(s, method, path, "")
					if w.Code != code || w.Body.Len() != 0 {
						t.Errorf("%s %s: got %d with %d bytes, want %d and none", method, path, w.Code, w.Body.Len(), code)
					}
				}
			}
			if n := node.calls.Load(); n != 0 {
				t.Errorf("health checks called the agent %d times, want none", n)
			}
		})
	}
}

func TestHeadAndOptions_AreAlwaysHealthChecks(t *testing.T) {
	s := newTestServer(t, newFakeNode(primaryState).lead(time.Second), nil)
	for _, path := range []string{"/patroni", "/cluster", "/config", "/metrics", "/liveness", "/history", "/failsafe", "/pgha/why"} {
		for _, method := range []string{http.MethodHead, http.MethodOptions} {
			if w := doRequest(s, method, path, ""); w.Code != http.StatusServiceUnavailable || w.Body.Len() != 0 {
				t.Errorf("%s %s: got %d with %d bytes, want 503 and none (row R-003)", method, path, w.Code, w.Body.Len())
			}
		}
	}
}

func TestLiveness(t *testing.T) {
	late := func(d time.Duration) func(*api.State) { return func(st *api.State) { st.NextLoop = at - d } }
	for _, tt := range []struct {
		name  string
		state func(*api.State)
		want  int
	}{
		{"loop on time", nil, 200},
		{"standby late by less than two ttl", late(19 * time.Second), 200},
		{"standby late by two ttl", late(20 * time.Second), 503},
		{"primary late by less than ttl", func(st *api.State) { primaryState(st); late(9 * time.Second)(st) }, 200},
		{"primary late by ttl", func(st *api.State) { primaryState(st); late(10 * time.Second)(st) }, 503},
		{"paused", func(st *api.State) { st.Pause = true; late(time.Hour)(st) }, 200},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newTestServer(t, newFakeNode(tt.state), nil)
			if w := doRequest(s, http.MethodGet, "/liveness", ""); w.Code != tt.want || w.Body.Len() != 0 {
				t.Errorf("got %d with %d bytes, want %d and none", w.Code, w.Body.Len(), tt.want)
			}
		})
	}
}

func TestReadiness(t *testing.T) {
	behind := func(st *api.State) { st.Server.Replayed -= 3 << 20 }
	noLeaderPosition := func(st *api.State) { st.ViewUntil = at; st.Server.LatestEnd = 0 }
	for _, tt := range []struct {
		name   string
		leader bool
		state  func(*api.State)
		path   string
		want   int
	}{
		{"leader", true, func(st *api.State) { *st = api.State{} }, "/readiness", 200},
		{"streaming standby", false, nil, "/readiness", 200},
		{"standby from the archive", false, func(st *api.State) { st.Server.ReplicationState = "in archive recovery" }, "/readiness", 503},
		{"standby beyond maximum lag", false, behind, "/readiness", 503},
		{"standby within lag parameter", false, behind, "/readiness?lag=3MB", 200},
		{"standby beyond lag parameter", false, behind, "/readiness?lag=2MB", 503},
		{"received counts with mode=write", false, behind, "/readiness?mode=write", 200},
		{"replayed counts with mode=apply", false, behind, "/readiness?mode=apply", 503},
		{"leader position unknown", false, noLeaderPosition, "/readiness", 503},
		{"leader position unknown in failsafe mode", false, func(st *api.State) { noLeaderPosition(st); st.FailsafeUntil = at + 1 }, "/readiness", 200},
		{"starting", false, func(st *api.State) { st.Server.State = election.StateStarting }, "/readiness", 503},
	} {
		t.Run(tt.name, func(t *testing.T) {
			node := newFakeNode(tt.state)
			if tt.leader {
				node.lead(time.Second)
			}
			if w := doRequest(newTestServer(t, node, nil), http.MethodGet, tt.path, ""); w.Code != tt.want || w.Body.Len() != 0 {
				t.Errorf("got %d with %d bytes, want %d and none (rows R-027, R-028)", w.Code, w.Body.Len(), tt.want)
			}
		})
	}
}

// The agent is hung between the two requests. The check fails only because time passes.
func TestPrimary_FailsAfterDeadline(t *testing.T) {
	node := newFakeNode(primaryState).lead(time.Second)
	s := newTestServer(t, node, nil)
	for _, path := range []string{"/", "/primary", "/leader", "/read-write", "/read-only"} {
		node.now.Store(int64(at + time.Second - 1))
		if w := doRequest(s, http.MethodGet, path, ""); w.Code != http.StatusOK {
			t.Fatalf("%s a nanosecond before the deadline: got %d, want 200", path, w.Code)
		}
		for _, late := range []time.Duration{0, 1, time.Hour} {
			node.now.Store(int64(at + time.Second + late))
			if w := doRequest(s, http.MethodGet, path, ""); w.Code != http.StatusServiceUnavailable {
				t.Fatalf("%s %v past the deadline: got %d, want 503", path, late, w.Code)
			}
		}
	}
}

// Health checks must work while a reload holds the server's lock, all operation and poll slots are taken, and the
// agent's calls block.
func TestHealthChecks_NeverBlock(t *testing.T) {
	release := make(chan struct{})
	node := newFakeNode(primaryState).lead(time.Second)
	node.FreshFunc = func(context.Context) *api.State { <-release; return nil }
	s := newTestServer(t, node, nil)
	s.mu.Lock()
	for range maxOperations {
		s.operations <- struct{}{}
	}
	for range maxPolls {
		s.polls <- struct{}{}
	}
	done := make(chan string)
	go func() {
		defer close(done)
		for _, path := range []string{"/", "/primary", "/health", "/liveness", "/readiness"} {
			if w := doRequest(s, http.MethodGet, path, ""); w.Code != http.StatusOK {
				done <- fmt.Sprintf("GET %s: got %d, want 200", path, w.Code)
			}
		}
	}()
	deadline := time.After(10 * time.Second)
	for open := true; open; {
		select {
		case problem, more := <-done:
			if open = more; more {
				t.Error(problem)
			}
		case <-deadline:
			t.Fatal("health checks hang")
		}
	}
	close(release)
	s.mu.Unlock()
}

func TestHealthBody_FollowsState(t *testing.T) {
	node := newFakeNode(nil)
	s := newTestServer(t, node, nil)
	first := doRequest(s, http.MethodGet, "/health", "").Body.Bytes()
	if again := doRequest(s, http.MethodGet, "/health", "").Body.Bytes(); !bytes.Equal(first, again) {
		t.Errorf("same state, different body:\n%s\n%s", first, again)
	}
	unlocked := func() any {
		var body map[string]any
		if err := json.Unmarshal(doRequest(s, http.MethodGet, "/health", "").Body.Bytes(), &body); err != nil {
			t.Fatal(err)
		}
		return body["cluster_unlocked"]
	}
	node.now.Store(int64(at + 8*time.Second)) // the view expires without a new state
	if got := unlocked(); got != true {
		t.Errorf("cluster_unlocked after the view expired: got %v, want true", got)
	}
	node.publish(func(st *api.State) { st.ViewUntil = at + time.Hour })
	if got := unlocked(); got != nil {
		t.Errorf("cluster_unlocked with a new view: got %v, want none", got)
	}
}

// A check that is about to pass waits. This applies to a restarted agent whose port and server stayed up, and to a
// leader whose server is starting or being promoted.
func TestHealthChecks_WaitForImminentLeader(t *testing.T) {
	starting := func(st *api.State) {
		primaryState(st)
		st.LeaderRevision, st.Server.State, st.Server.Role = 7, election.StateStarting, "demoted"
		st.Server.Writable, st.Server.Responding = pgstate.Unknown, false
	}
	for name, c := range map[string]struct {
		begin func(*api.State)
		first time.Duration
		path  string
	}{
		"restarted agent":         {func(st *api.State) { *st = api.State{Name: "a"} }, time.Minute, "/primary"},
		"starting server":         {starting, 0, "/"},
		"starting server, health": {starting, 0, "/health"},
		"promotion":               {func(st *api.State) { st.LeaderRevision, st.Job = 7, &api.Job{Kind: "promote"} }, 0, "/primary"},
	} {
		t.Run(name, func(t *testing.T) {
			node := newFakeNode(c.begin)
			s := newTestServer(t, node, func(o *Options) { o.StartupWait = c.first })
			responses := make(chan *httptest.ResponseRecorder, 1)
			go func() { responses <- doRequest(s, http.MethodGet, c.path, "") }()
			select {
			case a := <-responses:
				t.Fatalf("responded %d before the state was known", a.Code)
			case <-time.After(20 * time.Millisecond):
			}
			node.lead(time.Second)
			time.AfterFunc(20*time.Millisecond, func() { node.publish(primaryState) })
			if a := <-responses; a.Code != http.StatusOK || strings.Contains(a.Body.String(), "starting") {
				t.Errorf("got %d, %s", a.Code, a.Body)
			}
		})
	}
	waits := newFakeNode(func(st *api.State) { starting(st); st.LeaderRevision = 0 })
	if code := doRequest(newTestServer(t, waits, nil), http.MethodGet, "/primary", "").Code; code != http.StatusServiceUnavailable {
		t.Errorf("starting server without the leader key: %d", code)
	}
}

func TestHealthChecks_WaitForLateConfirmation(t *testing.T) {
	const timeout, pause = 3 * time.Second, 100 * time.Millisecond
	for name, c := range map[string]struct {
		path  string
		late  time.Duration   // how long ago the last confirmation expired
		then  func(*fakeNode) // happens after pause
		code  int
		waits time.Duration
	}{
		"confirmed":     {"/primary", 0, func(n *fakeNode) { n.lead(time.Minute) }, 200, pause},
		"read-only":     {"/read-only", timeout/3 - 1, func(n *fakeNode) { n.lead(time.Minute) }, 200, pause},
		"replaced":      {"/primary", 0, func(n *fakeNode) { n.until.Store(0) }, 503, pause},
		"isolated":      {"/primary", 0, func(n *fakeNode) { n.now.Add(int64(timeout / 3)) }, 503, pause},
		"unconfirmed":   {"/primary", 0, func(*fakeNode) {}, 503, leaderWait},
		"long overdue":  {"/primary", timeout / 3, func(*fakeNode) {}, 503, 0},
		"another check": {"/replica", 0, func(*fakeNode) {}, 503, 0},
	} {
		t.Run(name, func(t *testing.T) {
			node := newFakeNode(func(st *api.State) { primaryState(st); st.FailoverTimeout = timeout }).lead(time.Second)
			node.now.Store(int64(at + time.Second + c.late))
			synctest.Test(t, func(t *testing.T) {
				s := newTestServer(t, node, nil)
				defer time.AfterFunc(pause, func() { c.then(node) }).Stop()
				start := time.Now()
				code := doRequest(s, http.MethodGet, c.path, "").Code
				if took := time.Since(start); code != c.code || took < c.waits || took > c.waits+checkPollInterval {
					t.Errorf("got %d after %s, want %d after %s", code, took, c.code, c.waits)
				}
			})
		})
	}
}
