package client

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/goleak"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/restapi"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// agent is a fake member behind a real API server. Unexpected calls panic on the nil interface.
type agent struct {
	restapi.Node
	state     *api.State
	failsafe  func(api.FailsafeRequest) (api.Reply, pgstate.LSN)
	now       func() election.Instant // if nil, the time is always 100 s
	heartbeat func(from string, revision int64, sentAt election.Instant)
	caughtUp  func(context.Context, pgstate.LSN) (pgstate.LSN, bool)
}

func (a *agent) State() *api.State                { return a.state }
func (a *agent) LeaderUntil() election.Instant    { return 107 * time.Second }
func (a *agent) Fresh(context.Context) *api.State { return a.state }

func (a *agent) Now() election.Instant {
	if a.now != nil {
		return a.now()
	}
	return 100 * time.Second
}

func (a *agent) Heartbeat(from string, revision int64, sentAt election.Instant) {
	if a.heartbeat != nil {
		a.heartbeat(from, revision, sentAt)
	}
}

func (a *agent) Failsafe(_ context.Context, r api.FailsafeRequest) (api.Reply, pgstate.LSN) {
	return a.failsafe(r)
}

func (a *agent) CaughtUp(ctx context.Context, lsn pgstate.LSN) (pgstate.LSN, bool) {
	return a.caughtUp(ctx, lsn)
}

func (a *agent) Reload(context.Context) api.Reply { return api.ReloadScheduled() }

func newAgent() *agent {
	return &agent{state: &api.State{
		Name: "b", Scope: "demo", Version: "4.1.4", PghaVersion: "0.1.0", Incarnation: "i1", Epoch: 7,
		Server: api.ServerState{
			ObservedAt: 99 * time.Second, State: election.StateRunning, Role: api.RoleReplica, Responding: true,
			Writable: pgstate.No, Version: 150004, Timeline: 3, Received: 96, Replayed: 80, ReplicationState: "streaming",
			SystemID: "7300000000000000001", UpstreamSeen: 98 * time.Second, LatestEnd: 97, DataIncarnation: "d1",
			Frozen: &api.Freeze{Epoch: 6, LeaderRevision: 41, Since: 99 * time.Second, Proven: true, Voted: true, Timeline: 3, LSN: 96},
		},
		LostLeader: 41, LeaderRevision: 50, Fencer: api.FencerState{PromiseUntil: 105 * time.Second},
		Tags: map[string]any{"nofailover": true}, DCSLastSeen: time.Unix(1777867201, 0), WatchdogFailed: true,
		ViewUntil: 200 * time.Second, TTL: 10 * time.Second, View: api.ViewState{Leader: "a"},
		Job: &api.Job{Kind: "clone"}, Loop: api.LoopState{Rule: "r"},
	}}
}

// serve starts a real server for a and returns its api_url.
func serve(t *testing.T, a *agent, change func(*restapi.Options)) string {
	t.Helper()
	o := restapi.Options{Listen: []string{"127.0.0.1:0"}}
	if change != nil {
		change(&o)
	}
	s, err := restapi.New(o, a, nil, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	if err := s.Start(); err != nil {
		t.Fatal(err)
	}
	scheme := "http://"
	if o.CertFile != "" {
		scheme = "https://"
	}
	return scheme + s.Addrs()[0] + "/patroni"
}

func newClient(t *testing.T, o Options) *Client {
	t.Helper()
	c, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func TestPeer_ParsesAllFields(t *testing.T) {
	got, err := newClient(t, Options{}).Peer(t.Context(), AnyMemberAt(serve(t, newAgent(), nil)))
	if err != nil {
		t.Fatal(err)
	}
	want := api.Status{
		Patroni: api.Identity{Name: "b", Scope: "demo", Version: "4.1.4"}, State: election.StateRunning, Role: "replica",
		ServerVersion: 150004, Timeline: 3, Xlog: api.Position{Known: true, Received: 96, Replayed: 80}, ReplicationState: "streaming",
		Tags: map[string]any{"nofailover": true}, WatchdogFailed: true,
		DCSLastSeen: 1777867201, SystemID: "7300000000000000001",
		Pgha: api.PghaStatus{
			Version: "0.1.0", Incarnation: "i1", DataIncarnation: "d1", LostLeader: 41, Job: api.Job{Kind: "clone", AgeMS: 100000},
			Epoch: 7, Leader: "a", LeaderRemaining: 7000, Writable: "no", ObservedAge: 1000, UpstreamAge: new(int64(2000)),
			LatestEnd: 97, PromiseMS: 5000, Rule: "r", Timeline: 3,
			Frozen: &api.Freeze{Epoch: 6, LeaderRevision: 41, AgeMS: 1000, Proven: true, Voted: true, Timeline: 3, LSN: 96},
		},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestParsePeer_Patroni(t *testing.T) {
	for _, tt := range []struct {
		name, body string
		want       api.Status
	}{
		{
			"primary of an old version with wal",
			`{"state":"running","role":"master","server_version":90603,"wal":{"location":67395656},"timeline":2,"patroni":{"version":"1.6.0","scope":"s"}}`,
			api.Status{State: "running", Role: "primary", ServerVersion: 90603, Xlog: api.Position{Known: true, Location: 67395656}, Timeline: 2, Patroni: api.Identity{Version: "1.6.0", Scope: "s"}},
		},
		{
			"unresponsive server", `{"state":"starting","role":"replica","patroni":{"version":"4.1.4","scope":"s","name":"x"}}`,
			api.Status{State: "starting", Role: "replica", Patroni: api.Identity{Version: "4.1.4", Scope: "s", Name: "x"}},
		},
		{
			"fields of unexpected types",
			`{"state":7,"role":null,"xlog":{"received_location":"12","replayed_location":5},"timeline":-1,"tags":[],"patroni":"x","pgha":3,"watchdog_failed":"x"}`,
			api.Status{Xlog: api.Position{Known: true, Replayed: 5}},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got, ok := ParsePeer([]byte(tt.body))
			if diff := cmp.Diff(tt.want, got); diff != "" || !ok {
				t.Errorf("ok %v (-want +got):\n%s", ok, diff)
			}
		})
	}
}

func FuzzParsePeer(f *testing.F) {
	f.Add([]byte(`{"xlog":{"location":1},"pgha":{"job":{"kind":"x"}},"tags":{"nofailover":{}}}`))
	f.Add([]byte(`null`))
	f.Fuzz(func(t *testing.T, body []byte) {
		if p, ok := ParsePeer(body); !ok && (p.Xlog.Known || p.Patroni.Name != "") {
			t.Errorf("%q: not an object, yet %+v", body, p)
		}
	})
}

// The targets respond, refuse, hang or return garbage. They are probed concurrently, so the hung ones cost only one
// timeout.
func TestProbeAll_IsConcurrent(t *testing.T) {
	hung, err := net.Listen("tcp", "127.0.0.1:0") // the kernel accepts connections, but nothing responds
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	garbage := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "hello") }))
	defer garbage.Close()
	targets := []Target{
		{"b", serve(t, newAgent(), nil)},
		{"refusing", "http://" + pgtest.FreeAddress(t) + "/patroni"},
		{"hung 1", "http://" + hung.Addr().String() + "/patroni"},
		{"hung 2", "http://" + hung.Addr().String() + "/patroni"},
		{"nonsense", garbage.URL},
		{"no url", ""},
	}
	c := newClient(t, Options{})
	start := time.Now()
	const timeout = 3 * time.Second / 2
	probes := c.ProbeAll(t.Context(), targets, timeout)
	if took := time.Since(start); took > 2*timeout {
		t.Errorf("took %v, want about %v", took, timeout)
	}
	kinds := map[string]Kind{"refusing": KindRefused, "hung 1": KindTimeout, "hung 2": KindTimeout, "nonsense": KindBadResponse}
	for i, p := range probes {
		if p.Name != targets[i].Name || p.Reachable() != (p.Name == "b") {
			t.Errorf("probe %d: got %+v", i, p)
		}
		var e *Error
		if want, ok := kinds[p.Name]; ok && (!errors.As(p.Err, &e) || e.Kind != want) {
			t.Errorf("%s: got %v, want kind %d", p.Name, p.Err, want)
		}
	}
}

func TestErrors_HaveHints(t *testing.T) {
	protected := serve(t, newAgent(), func(o *restapi.Options) { o.Username, o.Password = "admin", "secret" })
	listed := serve(t, newAgent(), func(o *restapi.Options) { o.Allowlist = []string{"10.9.9.9"} })
	for _, tt := range []struct {
		name, url  string
		o          Options
		kind       Kind
		text, hint string
	}{
		{"refused", "http://" + pgtest.FreeAddress(t), Options{}, KindRefused, "connection refused", "pgha-agent is running"},
		{"unknown host", "http://nobody.invalid:8008", Options{}, KindName, "unknown host", "connect_address"},
		{"no credentials", protected, Options{}, KindUnauthorized, "401: no auth header received", "ctl.authentication"},
		{"wrong credentials", protected, Options{Username: "x", Password: "y"}, KindUnauthorized, "401: not authenticated", "ctl.authentication"},
		{"not in the list", listed, Options{}, KindForbidden, "403: Access is denied", "allowlist"},
		{"server without TLS", strings.Replace(protected, "http:", "https:", 1), Options{}, KindTLS, "does not use TLS", "restapi.certfile"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			a, err := newClient(t, tt.o).Do(t.Context(), http.MethodPost, AnyMemberAt(tt.url), "/reload", struct{}{})
			if err == nil {
				err = a.Err()
			}
			var e *Error
			if !errors.As(err, &e) || e.Kind != tt.kind || !strings.Contains(e.Error(), tt.text) ||
				!strings.Contains(errhint.Of(err), tt.hint) {
				t.Errorf("got %#v (%v), want kind %d, text %q, hint %q", e, err, tt.kind, tt.text, tt.hint)
			}
		})
	}
	a, err := newClient(t, Options{Username: "admin", Password: "secret"}).Do(t.Context(), http.MethodPost, AnyMemberAt(protected), "/reload", struct{}{})
	if err != nil || a.Code != http.StatusAccepted || a.Text != "reload scheduled" {
		t.Errorf("right credentials: got %+v, %v", a, err)
	}
}

func TestTLS_VerifiesServerUnlessInsecure(t *testing.T) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") }))
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	defer s.Close()
	var e *Error
	if _, err := newClient(t, Options{}).Peer(t.Context(), AnyMemberAt(s.URL)); !errors.As(err, &e) || e.Kind != KindTLS ||
		!strings.Contains(errhint.Of(err), "ctl.cacert") {
		t.Errorf("verified: got %v, want a TLS error with a hint", err)
	}
	if _, err := newClient(t, Options{Insecure: true}).Peer(t.Context(), AnyMemberAt(s.URL)); err != nil {
		t.Errorf("insecure: %v", err)
	}
	if _, err := New(Options{CAFile: "/nonexistent"}); err == nil {
		t.Error("missing CA file: no error")
	}
	if _, err := New(Options{CertFile: "/nonexistent"}); err == nil {
		t.Error("missing certificate: no error")
	}
}

func TestFailsafe_AcceptAndRefuse(t *testing.T) {
	a := newAgent()
	var got api.FailsafeRequest
	reply, lsn := api.FailsafeAccepted(), pgstate.LSN(77)
	a.failsafe = func(r api.FailsafeRequest) (api.Reply, pgstate.LSN) { got = r; return reply, lsn }
	good := serve(t, a, nil)
	c := newClient(t, Options{})
	call := api.FailsafeRequest{
		Name: "a", ConnURL: "c", APIURL: "u", Slots: map[string]pgstate.LSN{"b": 9},
		Extra: api.FailsafeExtra{TTLMillis: 3000, Epoch: 7, LeaderRevision: 50, Round: 2, Scope: "demo"},
	}
	results := c.FailsafeAll(t.Context(), []Target{{"b", good}, {"c", "http://" + pgtest.FreeAddress(t)}}, call, time.Second)
	if !results[0].Accepted || results[0].LSN != 77 || results[1].Accepted || results[1].Err == nil || results[1].Name != "c" {
		t.Errorf("got %+v", results)
	}
	want := call
	want.Extra.To, want.ReceivedAt = "b", 100*time.Second
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	for _, refusal := range []api.Reply{{}, api.Refused(503, "not now"), api.FailsafeIAmLeader(), api.FailsafeOff()} {
		reply, lsn = refusal, 0
		if got := c.Failsafe(t.Context(), Target{"b", good}, call); got.Accepted || got.Err != nil || got.Text == "" {
			t.Errorf("%+v: got %+v, want a refusal with a text", refusal, got)
		}
	}
}

// A body that merely contains "Accepted" is not an acceptance.
func TestFailsafe_RequiresExactBody(t *testing.T) {
	for body, code := range map[string]int{"Accepted\n": 200, "accepted": 200, "Accepted": 202, "": 200} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(code)
			fmt.Fprint(w, body)
		}))
		if got := newClient(t, Options{}).Failsafe(t.Context(), Target{"b", s.URL}, api.FailsafeRequest{}); got.Accepted {
			t.Errorf("%d %q: treated as an acceptance", code, body)
		}
		s.Close()
	}
}

func TestCaughtUp_ReturnsWhenReached(t *testing.T) {
	a := newAgent()
	a.caughtUp = func(ctx context.Context, lsn pgstate.LSN) (pgstate.LSN, bool) {
		if lsn <= 96 {
			return 96, true
		}
		<-ctx.Done()
		return 96, false
	}
	url := serve(t, a, nil)
	c := newClient(t, Options{})
	if got, ok, err := c.CaughtUp(t.Context(), AnyMemberAt(url), 90, 20*time.Second); got != 96 || !ok || err != nil {
		t.Errorf("reached: got %v %v %v", got, ok, err)
	}
	if got, ok, err := c.CaughtUp(t.Context(), AnyMemberAt(url), 97, time.Millisecond); got != 96 || ok || err != nil {
		t.Errorf("not reached: got %v %v %v", got, ok, err)
	}
	patroni := httptest.NewServer(http.NotFoundHandler())
	defer patroni.Close()
	if _, ok, err := c.CaughtUp(t.Context(), AnyMemberAt(patroni.URL), 1, 0); ok || err == nil {
		t.Error("an agent without the endpoint: no error")
	}
}

func TestPlainText_ExtractsMessage(t *testing.T) {
	for page, want := range map[string]string{
		"<!DOCTYPE html>\n<html><body><h1>502 Bad Gateway</h1><p>a &lt;b&gt;</p></body></html>":                        "a <b>",
		"<html><body><h1>Error</h1><p>Error code: 409</p><p>Message: Conflict.</p><p>Explanation: x</p></body></html>": "Conflict.",
		"plain <p>text</p>": "plain <p>text</p>",
		"<html></html>":     "<html></html>",
	} {
		if got := plainText([]byte(page)); got != want {
			t.Errorf("%q: got %q, want %q", page, got, want)
		}
	}
}

// Standbys in a synchronous cluster are usually not eligible for an automatic failover. That must not block an
// operator's request (rows H-192 and L-25).
func TestAsCandidate_Refusal(t *testing.T) {
	pgha := func(switchover, failover string) api.Status {
		return api.Status{WatchdogFailed: true, Pgha: api.PghaStatus{Version: "1", RefusesSwitchover: switchover, RefusesFailover: failover}}
	}
	for _, r := range []struct {
		name             string
		peer             api.Status
		switched, manual bool
	}{
		{"eligible if named", pgha("", ""), true, true},
		{"is not in the synchronous set", pgha("not in the set", ""), false, true},
		{"has no fencer", pgha("no fencer", "no fencer"), false, false},
		{"Patroni", api.Status{}, true, true},
		{"Patroni with a failed watchdog", api.Status{WatchdogFailed: true}, false, false},
		{"tagged nofailover", api.Status{Tags: map[string]any{"nofailover": true}}, false, false},
	} {
		if got := r.peer.AsCandidate().Refusal(false) == ""; got != r.switched {
			t.Errorf("%s: switchover: got %t", r.name, got)
		}
		if got := r.peer.AsCandidate().Refusal(true) == ""; got != r.manual {
			t.Errorf("%s: manual failover: got %t", r.name, got)
		}
	}
}

func TestAuthenticate_ReplacesCertificate(t *testing.T) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for _, c := range r.TLS.PeerCertificates {
			fmt.Fprint(w, c.Subject.CommonName)
		}
	}))
	s.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
	s.StartTLS()
	defer s.Close()
	c := newClient(t, Options{Insecure: true})
	for _, step := range []struct {
		file, shown string
		fails       bool
	}{{"", "", false}, {selfSigned(t, "one"), "one", false}, {selfSigned(t, "two"), "two", false}, {"/nonexistent", "two", true}, {"", "", false}} {
		if err := c.Authenticate(Options{CertFile: step.file}); (err != nil) != step.fails {
			t.Errorf("%q: %v", step.file, err)
		}
		if got, err := c.Do(t.Context(), http.MethodGet, AnyMemberAt(s.URL), "/", nil); err != nil || got.Text != step.shown {
			t.Errorf("%q: the server saw %q, %v, want %q", step.file, got.Text, err, step.shown)
		}
	}
}

// selfSigned writes a certificate and its key to one file and returns the path.
func selfSigned(t *testing.T, name string) string {
	t.Helper()
	public, key, err := ed25519.GenerateKey(nil)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, template, public, key)
	der, keyErr := x509.MarshalPKCS8PrivateKey(key)
	path := filepath.Join(t.TempDir(), name)
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})...)
	if err := errors.Join(err, certErr, keyErr, os.WriteFile(path, text, 0o600)); err != nil {
		t.Fatal(err)
	}
	return path
}
