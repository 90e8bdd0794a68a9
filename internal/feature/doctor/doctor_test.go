package doctor

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/election"
)

// TestDoctor_ProvokesEveryFinding in test/integration provokes the findings on a real cluster. These tests cover the
// boundaries.

// The forecast applies the rules to a View that was sent as JSON, so a field that JSON drops would falsify it.
func TestFacts_ViewSurvivesJSON(t *testing.T) {
	var walk func(path string, typ reflect.Type)
	walk = func(path string, typ reflect.Type) {
		switch typ.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Map:
			walk(path, typ.Elem())
		case reflect.Interface, reflect.Func, reflect.Chan:
			t.Errorf("%s has the type %s", path, typ)
		case reflect.Struct:
			for i := 0; i < typ.NumField() && typ != reflect.TypeFor[time.Time](); i++ {
				f := typ.Field(i)
				if !f.IsExported() || f.Tag.Get("json") == "-" {
					t.Errorf("%s.%s is not encoded", path, f.Name)
				}
				walk(path+"."+f.Name, f.Type)
			}
		}
	}
	walk("View", reflect.TypeFor[election.View]())
}

func membersWith(r Report, code problem.Code) (members []string) {
	for _, f := range r.Findings {
		if f.Code == code {
			members = append(members, f.Member)
		}
	}
	return members
}

func TestExamine_ClockOffsets(t *testing.T) {
	for name, c := range map[string]struct {
		offsets []time.Duration
		transit time.Duration // of the request only
		want    []string
	}{
		"within the limit":            {offsets: []time.Duration{0, time.Second}},
		"one member is behind":        {offsets: []time.Duration{0, -2 * time.Second, 0}, want: []string{"b"}},
		"the only member is off":      {offsets: []time.Duration{time.Hour}, want: []string{"a"}},
		"the caller's clock":          {offsets: []time.Duration{time.Hour, time.Hour, time.Hour}},
		"a slow request is no offset": {offsets: []time.Duration{0}, transit: 5 * time.Second},
	} {
		var responses []Response
		for i, offset := range c.offsets {
			member, sent := string(rune('a'+i)), time.Unix(1e9, 0)
			arrived := sent.Add(c.transit)
			responses = append(responses, Response{
				Member: member, SentAt: sent, ReceivedAt: arrived,
				Facts: &Facts{Member: member, StartedAt: arrived.Add(offset), FinishedAt: arrived.Add(offset)},
			})
		}
		if got := membersWith(Examine(new(cluster.View), responses), problem.ClockUnsynchronized); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestExamine_NoMemberCheckedIsCritical(t *testing.T) {
	if r := Examine(new(cluster.View), []Response{{Member: "a", Error: "status 401"}}); r.Count(problem.Critical) != 1 {
		t.Errorf("got %+v", r)
	}
}

func TestExamine_CollationWithoutRecordedVersion(t *testing.T) {
	response := func(member, version string, revision int64) Response {
		return Response{Member: member, Facts: &Facts{
			Member: member, View: &election.View{LeaderLease: election.LeaderLease{Revision: revision}},
			Postgres: &Postgres{Collations: []Collation{{Database: "app", Actual: version}}},
		}}
	}
	r := Examine(new(cluster.View), []Response{response("a", "2.36", 0), response("b", "2.31", 1), response("c", "2.31", 0)})
	if got := membersWith(r, problem.CollationMismatch); !slices.Equal(got, []string{"a"}) {
		t.Errorf("got %v, want the member that differs from the leader", got)
	}
}

func TestVolume_Problem(t *testing.T) {
	for free, want := range map[int64]problem.Severity{301: "", 299: problem.Warning, 151: problem.Warning, 149: problem.Critical} {
		if p, _ := (Volume{SizeBytes: 1000, FreeBytes: free}).Problem(); p.Severity != want {
			t.Errorf("%d of 1000 bytes free: got %q, want %q", free, p.Severity, want)
		}
	}
}

func TestRemovesIPC(t *testing.T) {
	const main, vendor, local = "etc/systemd/logind.conf", "usr/lib/systemd/logind.conf.d/", "etc/systemd/logind.conf.d/"
	for name, c := range map[string]struct {
		uid   int
		files map[string]string
		want  bool
	}{
		"default":            {1000, map[string]string{main: "[Login]\n#RemoveIPC=no\n"}, true},
		"system user":        {999, nil, false},
		"turned off":         {1000, map[string]string{main: "[Login]\nRemoveIPC = no\n"}, false},
		"drop-in wins":       {1000, map[string]string{main: "RemoveIPC=no", vendor + "1.conf": "RemoveIPC=yes"}, true},
		"vendor file masked": {1000, map[string]string{vendor + "1.conf": "RemoveIPC=no", local + "1.conf": ""}, true},
		"last name wins":     {1000, map[string]string{vendor + "2.conf": "RemoveIPC=0", local + "1.conf": "RemoveIPC=1"}, false},
	} {
		root := fstest.MapFS{"run/systemd/seats/seat0": {}}
		for path, text := range c.files {
			root[path] = &fstest.MapFile{Data: []byte(text)}
		}
		if got, err := RemovesIPC(root, c.uid); got != c.want || err != nil {
			t.Errorf("%s: got %t, %v", name, got, err)
		}
	}
	if got, _ := RemovesIPC(fstest.MapFS{}, 1000); got {
		t.Error("reported without a running logind")
	}
}

func TestStandbyFailure(t *testing.T) {
	for name, c := range map[string]struct {
		policy election.SyncPolicy
		states []string // of b, which fails, and c
		want   Outcome
	}{
		"asynchronous":             {election.SyncPolicy{}, []string{"async"}, Unaffected},
		"quorum remains":           {election.SyncPolicy{Mode: election.SyncQuorum}, []string{"quorum", "quorum"}, Unaffected},
		"last standby":             {election.SyncPolicy{Mode: election.SyncQuorum}, []string{"quorum"}, CommitsPause},
		"last standby, strict":     {election.SyncPolicy{Mode: election.SyncOn, Strict: true}, []string{"sync"}, Outage},
		"replaceable, strict":      {election.SyncPolicy{Mode: election.SyncOn, Strict: true}, []string{"sync", "async"}, CommitsPause},
		"own setting":              {election.SyncPolicy{}, []string{"sync", "async"}, Outage},
		"own setting with a spare": {election.SyncPolicy{}, []string{"sync", "potential"}, CommitsPause},
	} {
		v := election.View{
			Now: time.Hour, Self: election.Self{Name: "a"}, Policy: election.Policy{TTL: 10 * time.Second, Sync: c.policy},
			LeaderLease: election.LeaderLease{Revision: 1, Sent: time.Hour, TTL: 10 * time.Second},
			Local: election.Local{
				Server: election.ServerRunning, Role: pgstate.RolePrimary,
				Sync: pgstate.LocalSync{Known: true, Setting: pgstate.SyncSetting{Wait: 1, Names: []string{"b"}}},
			},
		}
		for i, state := range c.states {
			member := string(rune('b' + i))
			v.Local.Walsenders = append(v.Local.Walsenders, election.Walsender{Name: member, State: "streaming", SyncState: state})
			v.Store.Cluster.Members = append(v.Store.Cluster.Members, election.Member{Name: member, State: election.StateRunning})
		}
		if got := standbyFailure(v, "b"); got.Outcome != c.want {
			t.Errorf("%s: got %+v, want %s", name, got, c.want)
		}
	}
}

func TestCollect_IsolatesFailingChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var started atomic.Int32
		hung := make(chan struct{})
		defer close(hung)
		c := &Collector{
			Observe: func(context.Context) (*election.View, Fencer) { return &election.View{}, Fencer{} },
			Etcd:    func(context.Context) ([]etcd.Diagnosis, error) { panic("bug") },
			Connect: func(context.Context, string) (*pgx.Conn, error) { return nil, errors.New("down") },
			Backups: func(context.Context) Backups { return Backups{} },
			Volumes: func() ([]Volume, error) {
				started.Add(1)
				<-hung
				return nil, nil
			},
			CertificateFiles: func() map[string]string { return nil },
			Root:             fstest.MapFS{},
		}
		for range 2 {
			f := c.Collect(t.Context(), time.Second)
			if f.View == nil || len(f.Errors) != 3 || f.Errors["disk space"] != "timed out" || !strings.Contains(f.Errors["etcd"], "panicked") {
				t.Errorf("got %+v", f)
			}
		}
		if n := started.Load(); n != 1 {
			t.Errorf("the hung check was started %d times", n)
		}
	})
}

func TestServeHTTP_RejectsInvalidTimeout(t *testing.T) {
	for _, timeout := range []string{"soon", "-1s", "1h"} {
		w := httptest.NewRecorder()
		new(Collector).route().ServeHTTP(w, httptest.NewRequest(http.MethodGet, Path+"?timeout="+timeout, nil))
		if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), timeout) {
			t.Errorf("%s: got %d %s", timeout, w.Code, w.Body)
		}
	}
}

func TestExamine_ForecastWithoutEtcd(t *testing.T) {
	for otherStore, want := range map[bool]Outcome{false: Unknown, true: Unaffected} {
		leader := &election.View{}
		leader.Self.Name = "a"
		leader.LeaderLease.Revision = 1
		failures := Examine(new(cluster.View), []Response{
			{Member: "a", Facts: &Facts{Member: "a", View: leader, OtherStore: otherStore}},
			{Member: "b", Facts: &Facts{Member: "b", View: &election.View{}, OtherStore: otherStore}},
		}).Failures
		if len(failures) != 2 || failures[1].Outcome != want {
			t.Errorf("other store %t: got %+v, want %s for b", otherStore, failures, want)
		}
	}
}
