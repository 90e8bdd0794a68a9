package ui

import (
	"context"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/restapi"
)

const user, password = "admin", "correct horse"

// site is the UI behind the REST API's real server, on a store in memory. Its members have no agents.
type site struct {
	*Handler
	t      *testing.T
	url    string
	store  *memory.Store // not used by the UI, so faults do not affect it
	uiSide *countingStore
	logs   *observer.ObservedLogs
	config *config.Config
	// accounts holds a map[string]account.Account.
	accounts     atomic.Value
	requireLogin atomic.Bool
}

type countingStore struct {
	*memory.Store
	loads atomic.Int64
}

func (s *countingStore) Load(ctx context.Context) (dcs.Snapshot, error) {
	s.loads.Add(1)
	return s.Store.Load(ctx)
}

type idleNode struct {
	restapi.Operator
	requireLogin *atomic.Bool
}

func (n idleNode) State() *api.State {
	return &api.State{View: api.ViewState{RequireLogin: n.requireLogin.Load()}}
}
func (idleNode) Now() election.Instant         { return 1 }
func (idleNode) LeaderUntil() election.Instant { return 0 }

func newSite(t *testing.T, changes ...func(*Options, *config.Config)) *site {
	t.Helper()
	etcd := memory.NewServer(func() time.Duration { return 0 })
	core, logs := observer.New(zap.InfoLevel)
	s := &site{t: t, store: etcd.Store("/c"), uiSide: &countingStore{Store: etcd.Store("/c")}, logs: logs, config: config.Default()}
	for key, value := range newFixture("a", "b", "c").keys {
		s.put(key, value)
	}
	s.config.Name = "a"
	s.config.RestAPI.Authentication = config.Credentials{Username: user, Password: config.NewSecret(password)}
	s.config.PostgreSQL.Authentication.Replication.Password = config.NewSecret("shared")
	agents, err := client.New(client.Options{})
	must(t, err)
	opts := Options{
		Name: "a", Scope: scope, Namespace: "/service", Version: "0.1.0", Store: s.uiSide, Agents: agents, Log: zap.New(core),
		Codes:         problem.Builtin(),
		Checks:        admin.Checks{Move: pooler.CheckMove, Config: backup.CheckTool, ConfigWarnings: backup.ExpiryWarnings},
		PostgresMajor: func() int { return 18 },
		Memory:        func() int64 { return 16 << 30 },
		Parameters: func(context.Context) (map[string]postgres.Parameter, error) {
			return map[string]postgres.Parameter{
				"shared_buffers":    {Value: "4096MB", Unit: "8kB", Origin: postgres.FromTuning},
				"log_line_prefix":   {Value: "hunter2", Origin: postgres.FromTuning},
				"work_mem":          {Value: "4MB", Unit: "kB", Origin: postgres.FromAgent},
				"temp_buffers":      {Value: "1024", Unit: "8kB"},
				"statement_timeout": {Value: "500", Unit: "ms", Origin: postgres.FromAlterSystem},
			}, nil
		},
		Config:   func() *config.Config { return s.config },
		Snapshot: func() (dcs.Snapshot, time.Time) { return s.snapshot(), time.Now() },
		Clusters: func(context.Context) (map[string]dcs.Snapshot, error) {
			return map[string]dcs.Snapshot{
				scope: s.snapshot(), "billing": frames()["three-leaderless"].View.Source.Snapshot,
				"search": frames()["nine-degraded"].View.Source.Snapshot,
			}, nil
		},
	}
	for _, change := range changes {
		change(&opts, s.config)
	}
	auth := s.config.RestAPI.Authentication
	server, err := restapi.New(restapi.Options{
		Listen: []string{"127.0.0.1:0"}, Username: auth.Username, Password: auth.Password.Reveal(),
	}, idleNode{requireLogin: &s.requireLogin}, nil, zap.NewNop())
	must(t, err)
	opts.Access = server
	server.SetAccounts(func() map[string]account.Account {
		all, _ := s.accounts.Load().(map[string]account.Account)
		return all
	})
	s.Handler, s.url = New(opts), "http://"+server.Addrs()[0]
	server.Mount(api.Route{Path: Path, Get: api.Open, Change: api.Session, Handler: s.Handler})
	server.RedirectBrowsers(Path + "/")
	must(t, server.Start())
	var running sync.WaitGroup
	running.Go(func() { _ = s.Run(t.Context(), feature.Env{}) })
	t.Cleanup(func() {
		running.Wait()
		must(t, server.Stop(context.Background()))
	})
	return s
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (s *site) put(key, value string) {
	_, err := s.store.Apply(s.t.Context(), dcs.Txn{Then: []dcs.Op{{Key: key, Value: []byte(value)}}})
	must(s.t, err)
}

func (s *site) snapshot() dcs.Snapshot {
	snap, _ := s.store.Load(context.Background()) // this store has no faults
	return snap
}

func (s *site) storedConfig() string {
	kv, _ := s.snapshot().Get(dcs.KeyConfig)
	return string(kv.Value)
}

// visitor is a browser. The zero value has not signed in.
type visitor struct {
	header http.Header
	csrf   string
}

type response struct {
	code   int
	header http.Header
	body   string
}

// open sends a GET request, or a POST request if form is not nil. It follows no redirect and does not read the body.
func (s *site) open(v visitor, path string, form url.Values) *http.Response {
	s.t.Helper()
	method, values := http.MethodGet, url.Values{"csrf": {v.csrf}}
	var body io.Reader
	if maps.Copy(values, form); form != nil {
		method, body = http.MethodPost, strings.NewReader(values.Encode())
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
	s.t.Cleanup(cancel)
	r, err := http.NewRequestWithContext(ctx, method, s.url+path, body)
	must(s.t, err)
	maps.Copy(r.Header, v.header)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Close = true
	resp, err := http.DefaultTransport.RoundTrip(r)
	must(s.t, err)
	return resp
}

func (s *site) do(v visitor, path string, form url.Values) response {
	s.t.Helper()
	resp := s.open(v, path, form)
	defer resp.Body.Close()
	if resp.Header.Get("Content-Type") == "text/event-stream" {
		return response{resp.StatusCode, resp.Header, ""}
	}
	body, err := io.ReadAll(resp.Body)
	must(s.t, err)
	return response{resp.StatusCode, resp.Header, string(body)}
}

// want fails the test unless the response has the status code and all texts.
func (s *site) want(r response, code int, texts ...string) {
	s.t.Helper()
	_, main, _ := strings.Cut(r.body, "<main")
	if r.code != code {
		s.t.Fatalf("status %d, want %d: %s", r.code, code, main)
	}
	for _, text := range texts {
		if !strings.Contains(r.body, text) {
			s.t.Errorf("the response lacks %q: %s", text, main)
		}
	}
}

func hidden(r response, name string) string {
	m := regexp.MustCompile(`name="` + name + `" value="([^"]*)"`).FindStringSubmatch(r.body)
	if m == nil {
		return ""
	}
	return m[1]
}

func (s *site) signIn() visitor {
	s.t.Helper()
	return s.signInAs(user)
}

func (s *site) signInAs(user string) visitor {
	s.t.Helper()
	r := s.do(visitor{}, Path+"/sign-in", url.Values{"user": {user}, "password": {password}})
	s.want(r, http.StatusSeeOther)
	cookie, _, _ := strings.Cut(r.header.Get("Set-Cookie"), ";")
	v := visitor{header: http.Header{"Cookie": {cookie}}}
	v.csrf = hidden(s.do(v, Path+"/rules/race.acquire", nil), "csrf")
	return v
}

// withCookie returns v with another value of the session cookie.
func (v visitor) withCookie(value string) visitor {
	name, _, _ := strings.Cut(v.header.Get("Cookie"), "=")
	return v.with("Cookie", name+"="+value)
}

func (v visitor) with(header, value string) visitor {
	changed := http.Header{}
	maps.Copy(changed, v.header)
	changed.Set(header, value)
	return visitor{changed, v.csrf}
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for deadline := time.Now().Add(30 * time.Second); !done(); <-ticker.C {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}
