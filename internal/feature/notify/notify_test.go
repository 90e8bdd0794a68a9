package notify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/doctor"
)

// These tests run the notifiers of three members on synctest's clock. Tests with real agents and real targets are in
// test/integration.

// world is the environment of the notifiers. change modifies it.
type world struct {
	expected string // the value of cluster.ExpectedMembers
	t        *testing.T
	mu       sync.Mutex

	running  map[string]*Notifier
	stop     map[string]context.CancelFunc
	leader   string
	noStore  bool
	cutOff   string
	problems map[string][]problem.Problem
	changes  []history.RoleChange
	settings config.Notify
	// status is the webhook's status code. All other targets hang.
	status   int
	received []string
}

func inWorld(t *testing.T, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{
			t: t, running: map[string]*Notifier{}, stop: map[string]context.CancelFunc{}, leader: "a", status: http.StatusOK,
			problems: map[string][]problem.Problem{},
			settings: config.Notify{Webhook: config.NotifyTarget{URL: config.NewSecret("http://webhook/")}},
		}
		w.expect(func() { w.start("a", "b", "c") })
		test(w)
	})
}

type noReporter struct{}

func (noReporter) Set(string, ...problem.Problem) {}
func (noReporter) Clear(string)                   {}

func (w *world) start(names ...string) {
	for _, name := range names {
		ctx, cancel := context.WithCancel(w.t.Context())
		n := New(Options{
			Scope: "main", Member: name, Transport: w, Local: func() Local { return w.local(name) },
			Diagnose: func(context.Context) *cluster.View { return w.diagnose(name) },
			Codes:    slices.Concat(problem.Builtin(), backup.Codes(), doctor.Codes()),
			Settings: func() config.Notify {
				w.mu.Lock()
				defer w.mu.Unlock()
				return w.settings
			},
			Get: func(_ context.Context, to client.Target, _ string) ([]byte, error) {
				return w.get(name, strings.TrimPrefix(to.APIURL, "http://"))
			},
		})
		w.running[name], w.stop[name] = n, cancel
		for _, s := range n.Services() {
			go func() { _ = s.Run(ctx, feature.Env{Log: zap.NewNop(), Problems: noReporter{}}) }()
		}
	}
}

func (w *world) kill(name string) {
	w.stop[name]()
	delete(w.running, name)
}

func (w *world) failOver(to string) {
	w.changes = append(w.changes, history.RoleChange{
		Epoch: uint64(len(w.changes) + 2), Time: time.Now(), From: w.leader, To: to, FromTimeline: 1, Timeline: 2, Cause: history.LeaderLost,
	})
	w.leader = to
}

func (w *world) local(name string) Local {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.noStore || w.cutOff == name {
		return Local{}
	}
	return w.connected()
}

// diagnose returns the status as one member observes it.
func (w *world) diagnose(observer string) *cluster.View {
	w.mu.Lock()
	defer w.mu.Unlock()
	o := cluster.Observation{State: cluster.Decode(*w.connected().Store, "main")}
	o.State.Stale = w.noStore || w.cutOff == observer
	for _, name := range []string{"a", "b", "c"} {
		o.State.Status.RetainSlots = append(o.State.Status.RetainSlots, name)
		if _, registered := o.State.Find(name); !registered && o.State.Stale {
			o.State.Members = append(o.State.Members, cluster.Member{Member: election.Member{Name: name}})
		}
		r := cluster.Report{Member: name, Reach: cluster.TimedOut}
		if name == observer || w.running[name] != nil && w.cutOff != name && w.cutOff != observer {
			r.Reach, r.Reachable = cluster.Reached, true
			r.Now.Problems, r.Cluster = w.problems[name], &api.KnownCluster{Serving: name == w.leader}
		}
		o.Reports = append(o.Reports, r)
	}
	return cluster.Diagnose(o)
}

func (w *world) connected() (l Local) {
	changes, _ := json.Marshal(history.Log{RoleChanges: w.changes})
	l.Store = &dcs.Snapshot{KVs: []dcs.KV{
		{Key: dcs.KeyInitialize, Value: []byte("7723516424209175262")},
		{Key: string(history.Key), Value: changes},
		{Key: string(cluster.ExpectedMembers), Value: []byte(w.expected)},
	}}
	if w.leader != "" {
		l.Store.KVs = append(l.Store.KVs, dcs.KV{Key: dcs.KeyLeader, Value: []byte(w.leader), Lease: 1, ModRevision: 1})
	}
	for member := range w.running {
		m := election.Member{APIURL: "http://" + member, State: election.StateRunning, PghaVersion: "1", ReplicationState: "streaming"}
		if member != w.cutOff {
			l.Store.KVs = append(l.Store.KVs, dcs.KV{Key: dcs.MemberKey(member), Value: dcs.EncodeMember(dcs.MemberData{Member: m})})
		}
	}
	return l
}

func (w *world) get(from, to string) ([]byte, error) {
	w.mu.Lock()
	n, cut := w.running[to], w.cutOff == from || w.cutOff == to
	w.mu.Unlock()
	if n == nil || cut {
		return nil, errors.New("unreachable")
	}
	return json.Marshal(n.report())
}

func (w *world) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Host != "webhook" {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	var m Message
	if err := json.NewDecoder(r.Body).Decode(&m); err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.status == http.StatusOK {
		w.received = append(w.received, m.Title)
	}
	return &http.Response{StatusCode: w.status, Body: http.NoBody}, nil
}

// after makes a change, lets time pass, and returns the titles of the messages received since the last call, sorted.
func (w *world) after(d time.Duration, change func()) (titles []string) {
	w.mu.Lock()
	change()
	w.mu.Unlock()
	time.Sleep(d)
	w.mu.Lock()
	defer w.mu.Unlock()
	titles, w.received = slices.Sorted(slices.Values(w.received)), nil
	return titles
}

// expect checks the messages of the 40 seconds after a change.
func (w *world) expect(change func(), want ...string) {
	w.t.Helper()
	if got := w.after(40*time.Second, change); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		w.t.Errorf("got %q, want %q", got, want)
	}
}

func TestNotifier_OneMessagePerEventWhoeverFails(t *testing.T) {
	inWorld(t, func(w *world) {
		w.expect(func() { w.problems["c"] = []problem.Problem{backup.Codes().New(backup.BackupFailed, "x")} }, "backup job failed (c)")
		// Each member that fails here is both the leader and the sender.
		w.expect(func() { w.kill("a"); w.failOver("b") }, "failover: leader a lost, b promoted, timeline 1 -> 2", "host is unreachable (a)")
		w.expect(func() { w.start("a") }, "resolved: host is unreachable (a)")
		w.expect(func() { w.kill("b"); w.failOver("c") }, "failover: leader b lost, c promoted, timeline 1 -> 2", "host is unreachable (b)")
		w.expect(func() { w.kill("a"); w.start("a") })
		w.expect(func() { w.start("b"); clear(w.problems) }, "resolved: host is unreachable (b)", "resolved: backup job failed (c)")
		w.expect(func() { w.kill("a"); w.kill("b"); w.kill("c"); w.start("a", "b", "c") })
	})
}

func TestNotifier_WithoutStore(t *testing.T) {
	inWorld(t, func(w *world) {
		w.expect(func() { w.noStore = true }, "could not reach the consensus store")
		w.expect(func() { w.kill("a"); w.leader = "" }, "host is unreachable (a)", "the cluster has no leader")
		w.expect(func() { w.kill("b") }, "member c is isolated from the consensus store and the cluster")
		w.expect(func() { w.noStore, w.leader = false, "b"; w.start("a", "b") }, "resolved: the cluster has no leader", "resolved: host is unreachable (a)",
			"resolved: could not reach the consensus store", "resolved: member c is isolated from the consensus store and the cluster")
	})
}

func TestNotifier_IsolatedSenderReportsOnlyItself(t *testing.T) {
	inWorld(t, func(w *world) {
		w.expect(func() { w.cutOff, w.leader = "a", "b" }, "member a is isolated from the consensus store and the cluster", "host is unreachable (a)")
		w.expect(func() { w.cutOff = "" }, "resolved: host is unreachable (a)", "resolved: member a is isolated from the consensus store and the cluster")
	})
}

func TestNotifier_ProblemOfLostMemberIsNotResolved(t *testing.T) {
	inWorld(t, func(w *world) {
		w.expect(func() { w.problems["c"] = []problem.Problem{problem.New(problem.DiskSpaceLow, "x")} }, "disk is filling up (c)")
		w.expect(func() { w.kill("c") }, "host is unreachable (c)")
	})
}

func TestNotifier_NamesHostWithFaultInsteadOfReporter(t *testing.T) {
	inWorld(t, func(w *world) {
		closed := problem.New(problem.PortClosed, "x").About("pgha-proxy", "c")
		w.expect(func() { w.problems["b"] = []problem.Problem{closed} }, "pgha-proxy: port is closed (c)")
	})
}

func TestNotifier_MemberThatWasScaledAwayIsNotLost(t *testing.T) {
	inWorld(t, func(w *world) {
		w.expect(func() { w.expected = `["a", "b"]`; w.kill("c") })
		w.expect(func() { w.expected = `["a", "b", "c"]` }, "host is unreachable (c)")
	})
}

func TestNotifier_RemovalResolvesLostHost(t *testing.T) {
	inWorld(t, func(w *world) {
		w.expect(func() { w.kill("c") }, "host is unreachable (c)")
		w.expect(func() { w.expected = `["a", "b"]` }, "resolved: host is unreachable (c)")
	})
}

func TestNotifier_OverlappingOutagesAreSentOnce(t *testing.T) {
	inWorld(t, func(w *world) {
		w.expect(func() { w.kill("b") }, "host is unreachable (b)")
		w.expect(func() { w.kill("c") }, "host is unreachable (c)")
		w.expect(func() { w.start("b") }, "resolved: host is unreachable (b)")
		w.expect(func() { w.start("c") }, "resolved: host is unreachable (c)")
	})
}

func TestLedger_ForgetsOnlyWhatIsOver(t *testing.T) {
	begin, l := time.Now(), ledger{Entries: map[string]entry{}}
	for _, key := range []string{"lasting", "of a removed member"} {
		l.put(key, entry{Message: Message{Status: Firing}}, begin)
	}
	l.put("event", entry{Message: Message{Status: Event}}, begin)
	l.update(new(timers), map[string]Message{"lasting": {}}, func(entry) bool { return false }, begin.Add(memory+time.Second))
	if _, kept := l.Entries["lasting"]; !kept || len(l.Entries) != 1 {
		t.Errorf("got %+v", l.Entries)
	}
}

func TestNotifier_FoldsRepeats(t *testing.T) {
	inWorld(t, func(w *world) {
		filling := problem.New(problem.DiskSpaceLow, "x").
			WithSeverity(problem.Warning)
		if got := w.after(holdTime/2, func() { w.leader = "" }); len(got) > 0 {
			w.t.Errorf("a short interruption caused %q", got)
		}
		w.expect(func() { w.leader = "a" })
		var got []string
		for range 8 {
			got = append(got, w.after(20*time.Second, func() { w.problems["b"] = []problem.Problem{filling} })...)
			got = append(got, w.after(20*time.Second, func() { clear(w.problems) })...)
		}
		if want := []string{"disk is filling up (b)", "resolved: disk is filling up (b)", "disk is filling up (b)"}; !slices.Equal(got, want) {
			w.t.Errorf("8 recurrences: got %q, want %q", got, want)
		}
		w.expect(func() { w.problems["b"] = []problem.Problem{filling.WithSeverity(problem.Critical)} }, "disk is filling up (b)")
		w.expect(func() { w.problems["c"] = []problem.Problem{filling} }, "disk is filling up (b, c)")
	})
}

func TestNotifier_MinimumSeverity(t *testing.T) {
	inWorld(t, func(w *world) {
		w.expect(func() { w.problems["b"] = []problem.Problem{problem.New(problem.Paused, "x")} })
		w.expect(func() { w.settings.MinSeverity = "critical"; w.kill("c") })
		w.expect(func() { w.settings.Webhook.MinSeverity = "warning" }, "host is unreachable (c)")
	})
}

func TestNotifier_RetriesAcrossSenders(t *testing.T) {
	inWorld(t, func(w *world) {
		w.expect(func() { w.status = http.StatusBadGateway; w.failOver("b") })
		w.expect(func() { w.kill("a") })
		w.expect(func() { w.status = http.StatusOK }, "failover: leader a lost, b promoted, timeline 1 -> 2", "host is unreachable (a)")
	})
}

func TestNotifier_HangingTargetDelaysNothing(t *testing.T) {
	inWorld(t, func(w *world) {
		hanging := config.NotifyTarget{URL: config.NewSecret("http://hanging/")}
		w.expect(func() { w.settings.Ntfy, w.settings.Alertmanager = hanging, hanging })
		for _, to := range []string{"b", "c", "a"} {
			if got := w.after(pollInterval+time.Millisecond, func() { w.failOver(to) }); len(got) != 1 {
				w.t.Errorf("got %q within one poll", got)
			}
		}
	})
}

func TestServeTest_ErrorsHideSecrets(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer s3cret" {
			t.Errorf("got the header %q", r.Header.Get("Authorization"))
		}
		http.Error(w, fmt.Sprint(r.URL, r.Header), http.StatusForbidden)
	}))
	defer server.Close()
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte("s3cret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	n := New(Options{Settings: func() config.Notify {
		return config.Notify{
			Webhook:      config.NotifyTarget{URL: config.NewSecret(server.URL + "/s3cret"), TokenFile: file},
			Ntfy:         config.NotifyTarget{URL: config.NewSecret("http://u:s3cret@127.0.0.1:1/s3cret")},
			Alertmanager: config.NotifyTarget{URLFile: file},
		}
	}})
	w := httptest.NewRecorder()
	n.testRoute().ServeHTTP(w, httptest.NewRequest(http.MethodPost, TestPath, nil))
	body, _ := io.ReadAll(w.Body)
	for _, want := range []string{"403", "refused", "does not contain"} {
		if !strings.Contains(string(body), want) || strings.Contains(string(body), "s3cret") {
			t.Errorf("got %s, want %q and no secret", body, want)
		}
	}
}

func TestRequestTest_MembersTakeTurns(t *testing.T) {
	var members []cluster.Member
	var turn atomic.Int64
	for i := range int64(10) {
		agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if got := turn.Add(1) - 1; got != i {
				t.Errorf("member %d had turn %d", i, got)
			}
			_, _ = io.WriteString(w, `[{"target": "ntfy"}]`)
		}))
		t.Cleanup(agent.Close)
		members = append(members, cluster.Member{Member: election.Member{APIURL: agent.URL, PghaVersion: "1"}})
	}
	agents, err := client.New(client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer agents.Close()
	got := RequestTest(t.Context(), admin.New(admin.Options{Agents: agents}), members)
	if !slices.Equal(got, slices.Repeat([]TestResult{{Target: ntfy}}, len(members))) {
		t.Errorf("got %+v", got)
	}
}
