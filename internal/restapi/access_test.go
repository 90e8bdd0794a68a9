package restapi

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"golang.org/x/time/rate"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/admission"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/election"
)

// testRing returns a ring with a fixed key, without the slow derivation.
func testRing(t testing.TB, fill byte) *memberkey.Ring {
	text, _ := json.Marshal([]map[string][]byte{{"secret": bytes.Repeat([]byte{fill}, 32)}})
	ring := new(memberkey.Ring)
	if err := json.Unmarshal(text, ring); err != nil {
		t.Fatal(err)
	}
	return ring
}

func signedBy(ring *memberkey.Ring) func(*http.Request) {
	return func(r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.Header.Set(memberkey.Header, ring.Sign(r.Method, r.URL.RequestURI(), body))
	}
}

func withPassword(password string) func(*http.Request) {
	return func(r *http.Request) { r.SetBasicAuth("admin", password) }
}

func fromAddress(address string) func(*http.Request) {
	return func(r *http.Request) { r.RemoteAddr = address }
}

func denied(code int) bool { return code == http.StatusUnauthorized || code == http.StatusForbidden }

// A new route fails this test until it is listed with its access level.
func TestRoutes_EnforceDeclaredAccess(t *testing.T) {
	declared := map[string]api.Access{
		"GET /patroni": api.Public, "GET /cluster": api.Public, "GET /history": api.Public, "GET /config": api.Public,
		"GET /failsafe": api.Public, "GET /metrics": api.Public, "GET /liveness": api.Open, "GET /readiness": api.Open,
		"GET /pgha/why": api.Public, "GET /pgha/status": api.Public, "GET /pgha/caught-up": api.Public, "GET /pgha/weight": api.Open,
		"GET /pgha/heartbeat": api.Member, "GET /pgha/member": api.Member, "POST /failsafe": api.FailsafeCaller,
		"GET /pgha/successions": api.Member, "POST /pgha/notices": api.Open,
		"PATCH /config": api.Patroni, "PUT /config": api.Patroni, "POST /switchover": api.Patroni, "DELETE /switchover": api.Patroni,
		"POST /failover": api.Patroni, "POST /restart": api.Patroni, "DELETE /restart": api.Patroni, "POST /reload": api.Patroni,
		"POST /reinitialize": api.Patroni,
	}
	builtin := slices.Sorted(maps.Keys(newTestServer(t, newFakeNode(nil), nil).routes))
	if want := slices.Sorted(maps.Keys(declared)); !slices.Equal(builtin, want) {
		t.Errorf("the server has the routes\n%q\nbut this test declares\n%q", builtin, want)
	}
	maps.Copy(declared, map[string]api.Access{"GET /a": api.Admin, "POST /a": api.Admin, "GET /b": api.Public, "POST /b": api.Session})
	ring := testRing(t, 1)
	clients := map[string]func(*http.Request){
		"stranger": func(*http.Request) {}, "impostor": signedBy(testRing(t, 2)), "member": signedBy(ring),
		"operator": withPassword("secret"),
	}
	const all = "stranger impostor member operator"
	for name, c := range map[string]struct {
		options  func(*Options)
		admitted map[api.Access]string
	}{
		"open": {func(*Options) {}, map[api.Access]string{
			api.Public: all, api.Patroni: all, api.Admin: "member", api.Session: all, api.Member: "member", api.FailsafeCaller: all,
		}},
		"password": {func(o *Options) { o.Username, o.Password = "admin", "secret" }, map[api.Access]string{
			api.Public: all, api.Patroni: "operator", api.Admin: "operator", api.Session: all, api.Member: "member",
			api.FailsafeCaller: "member operator",
		}},
		"other address": {func(o *Options) { o.Allowlist = []string{"10.9.9.9"} }, map[api.Access]string{
			api.Public: all, api.Member: "member",
		}},
		"members' addresses": {func(o *Options) { o.AllowlistIncludeMembers = true }, map[api.Access]string{
			api.Public: all, api.Member: "member", api.FailsafeCaller: "member",
		}},
		"locked": {func(o *Options) { o.Locked = "restapi.authentification" }, map[api.Access]string{
			api.Public: all, api.Member: "member", api.FailsafeCaller: all,
		}},
	} {
		s := newTestServer(t, newFakeNode(nil), func(o *Options) { o.MemberKeys = ring; c.options(o) })
		s.Mount(api.Route{Path: "/a", Get: api.Admin, Change: api.Admin, Handler: http.NotFoundHandler()})
		s.Mount(api.Route{Path: "/b", Get: api.Public, Change: api.Session, Handler: http.NotFoundHandler()})
		for key, level := range declared {
			method, path, _ := strings.Cut(key, " ")
			for client, prepare := range clients {
				for _, path := range []string{path, path + "/"} {
					code := doRequest(s, method, path, `{"name":"a"}`, prepare).Code
					if want := level == api.Open || strings.Contains(c.admitted[level], client); denied(code) == want {
						t.Errorf("%s: %s %s by %s: got status %d, want admitted: %t", name, method, path, client, code, want)
					}
				}
			}
		}
	}
}

func TestMount_RequiresAccessLevel(t *testing.T) {
	s := newTestServer(t, newFakeNode(nil), nil)
	for _, route := range []api.Route{{}, {Change: api.Public}, {Change: api.Open}, {Change: api.Patroni}} {
		route.Path, route.Handler = "/x", http.NotFoundHandler()
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("mounted %+v", route)
				}
			}()
			s.Mount(route)
		}()
	}
	s.Mount(api.Route{Path: "/x", Get: api.Public, Handler: http.NotFoundHandler()})
	s.Mount(api.Route{Path: "/x/y", Change: api.Admin, Handler: http.NotFoundHandler()})
	for _, r := range [][2]string{{"POST", "/x"}, {"GET", "/x/y"}, {"TRACE", "/x/z"}} {
		if w := doRequest(s, r[0], r[1], ""); w.Code != http.StatusMethodNotAllowed {
			t.Errorf("%v: got status %d, want 405", r, w.Code)
		}
	}
}

func TestReads_HaveEffectOnlyForMembers(t *testing.T) {
	ring := testRing(t, 1)
	node, heartbeats := newFakeNode(nil), 0
	node.HeartbeatFunc = func(string, int64, election.Instant) { heartbeats++ }
	s := newTestServer(t, node, func(o *Options) { o.MemberKeys = ring })
	for path, effects := range map[string]func() int{
		api.HeartbeatPath + "?" + api.HeartbeatQuery{From: "b", Revision: 50, Echo: at, Interval: 0}.Encode(): func() int { return heartbeats },
		"/patroni?" + api.DuplicateNameQuery + "x":                                                            func() int { return len(node.duplicateProbes) },
		"/pgha/caught-up?lsn=FF/0&wait=30000":                                                                 func() int { return int(node.calls.Load()) },
	} {
		before := effects()
		doRequest(s, "GET", path, "")
		doRequest(s, "GET", path, "", signedBy(testRing(t, 2)))
		doRequest(s, "GET", path, "", func(r *http.Request) { // the proof of another request
			r.Header.Set(memberkey.Header, ring.Sign("GET", api.MemberPath, nil))
		})
		if effects() != before {
			t.Errorf("%s had an effect without member credentials", path)
		}
		if doRequest(s, "GET", path, "", signedBy(ring)); effects() != before+1 {
			t.Errorf("%s had no effect with member credentials", path)
		}
	}
}

func TestCaughtUp_RespondsWithoutWaitingIfItCannotWait(t *testing.T) {
	ring := testRing(t, 1)
	s := newTestServer(t, newFakeNode(nil), func(o *Options) { o.MemberKeys = ring })
	for range maxPolls {
		s.polls <- struct{}{}
	}
	for _, prepare := range []func(*http.Request){signedBy(ring), func(*http.Request) {}} {
		for lsn, want := range map[string]int{"50331648": http.StatusOK, "50331649": http.StatusAccepted} {
			w := doRequest(s, "GET", "/pgha/caught-up?wait=30000&lsn="+lsn, "", prepare)
			if w.Code != want || !strings.Contains(w.Body.String(), "50331648") {
				t.Errorf("lsn %s: got %d %s, want %d and the position", lsn, w.Code, w.Body, want)
			}
		}
	}
}

func TestFailsafe_AdmitsPatroniPrimaryWhoseKeyExpired(t *testing.T) {
	node := newFakeNode(func(st *api.State) { st.View.Failsafe = json.RawMessage(`{"a":"http://10.0.0.7:8008/patroni"}`) })
	s := newTestServer(t, node, func(o *Options) { o.AllowlistIncludeMembers, o.MemberKeys = true, testRing(t, 1) })
	if w := doRequest(s, "POST", "/failsafe", `{"name":"a"}`, fromAddress("10.0.0.7:1")); w.Code != http.StatusOK {
		t.Errorf("got status %d, want 200", w.Code)
	}
}

func TestLogins_AreLimitedPerAddress(t *testing.T) {
	ring := testRing(t, 1)
	s := newTestServer(t, newFakeNode(nil), func(o *Options) { o.Username, o.Password, o.MemberKeys = "admin", "secret", ring })
	var form *http.Request
	for range loginBurst / 2 { // both ways share the limit
		w := doRequest(s, "POST", "/reload", "", withPassword("wrong"), func(r *http.Request) { form = r })
		if err := s.CheckPassword(form, "admin", "wrong"); w.Code != http.StatusUnauthorized || !errors.Is(err, api.ErrWrongPassword) {
			t.Fatalf("got status %d and %v within the limit", w.Code, err)
		}
	}
	s.logins.sources[admission.SourceOf(form.RemoteAddr)].SetLimit(rate.Every(time.Hour)) // for slow machines
	w := doRequest(s, "POST", "/reload", "", withPassword("secret"))
	if err := s.CheckPassword(form, "admin", "secret"); w.Code != http.StatusTooManyRequests || !errors.Is(err, api.ErrTooManyLogins) {
		t.Errorf("over the limit: got status %d and %v, want 429 even for the correct password", w.Code, err)
	}
	if w := doRequest(s, "POST", "/reload", "", withPassword("secret"), fromAddress("10.0.0.2:1")); denied(w.Code) || w.Code > 299 {
		t.Errorf("another address: got status %d", w.Code)
	}
	if w := doRequest(s, "POST", "/failsafe", `{"name":"a"}`, signedBy(ring), withPassword("secret")); w.Code != http.StatusOK {
		t.Errorf("a member at the same address: got status %d", w.Code)
	}
	if w := doRequest(s, "POST", "/failsafe", `{"name":"a"}`, withPassword("secret")); w.Code != http.StatusOK {
		t.Errorf("a Patroni primary at the same address: got status %d", w.Code)
	}
}

func TestLoginLimiter_RecoversAndStaysBounded(t *testing.T) {
	var l loginLimiter
	now, source := time.Now(), admission.SourceOf("[fd00::1]:1")
	for range loginBurst {
		_ = l.attempt(source, false, now)
	}
	if err := l.attempt(admission.SourceOf("[fd00::2]:1"), true, now); !errors.Is(err, api.ErrTooManyLogins) {
		t.Errorf("the same /64: got %v", err)
	}
	if err := l.attempt(source, true, now.Add(loginInterval)); err != nil {
		t.Errorf("after the interval: got %v", err)
	}
	for i := range 3 * maxLoginSources {
		_ = l.attempt(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), false, now)
	}
	if len(l.sources) > maxLoginSources {
		t.Errorf("%d sources are remembered", len(l.sources))
	}
}

func TestRefusals_AreLoggedWithinBounds(t *testing.T) {
	s := newTestServer(t, newFakeNode(nil), func(o *Options) { o.Username, o.Password = "admin", "secret" })
	core, logs := observer.New(zap.DebugLevel)
	s.log = zap.New(core)
	s.Mount(api.Route{Path: "/form", Change: api.Session, Handler: http.NotFoundHandler()})
	for range 100 {
		doRequest(s, "POST", "/reload/"+strings.Repeat("x", 15000), "")
		doRequest(s, "POST", "/form/"+strings.Repeat("x", 15000), "")
	}
	if n, size := logs.Len(), len(fmt.Sprint(logs.All())); n != refusalsPerMinute || size > 1000*n {
		t.Errorf("got %d log entries with %d bytes", n, size)
	}
	if omitted, ok := s.refusals.allow(time.Now().Add(time.Minute)); !ok || omitted != 200-refusalsPerMinute {
		t.Errorf("a minute later: got %d omitted entries, allowed: %t", omitted, ok)
	}
}

// No header may admit a client that has no credentials.
func FuzzCredentials(f *testing.F) {
	f.Add("Basic YWRtaW46", "00,,ff", "192.0.2.1:1", `{"name":"a"}`)
	f.Add("Bearer x", strings.Repeat("0", 64), "[fe80::1%eth0]:1", "")
	s := newTestServer(f, newFakeNode(nil), func(o *Options) {
		o.Username, o.Password, o.MemberKeys = "admin", "too long to be guessed", testRing(f, 1)
	})
	f.Fuzz(func(t *testing.T, authorization, proof, remote, body string) {
		for _, r := range [][2]string{{"POST", "/failsafe"}, {"POST", "/reload"}, {"GET", api.MemberPath}} {
			w := doRequest(s, r[0], r[1], body, fromAddress(remote), func(r *http.Request) {
				r.Header.Set("Authorization", authorization)
				r.Header.Set(memberkey.Header, proof)
			})
			if !denied(w.Code) && w.Code != http.StatusTooManyRequests {
				t.Errorf("%v: got status %d", r, w.Code)
			}
		}
	})
}

func TestRoutes_WithClusterTLS(t *testing.T) {
	secret, ring := pki.NewSecret(), testRing(t, 1)
	load := func(permissive bool) *pki.Identity {
		identity, err := pki.Load(pki.Options{Secret: secret, Name: "a", Permissive: permissive})
		if err != nil {
			t.Fatal(err)
		}
		return identity
	}
	member := load(false).ClientConfig()
	clients := map[string]*tls.Config{"plain": nil, "encrypted": {InsecureSkipVerify: true}, "certified": member}
	const all = "plain encrypted certified"
	for _, c := range []struct {
		permissive                       bool
		password                         string
		change, admin, failsafe, members string
	}{
		{false, "", "certified", "certified", "certified", "certified"},
		{false, "secret", "encrypted certified", "encrypted certified", "certified", "certified"},
		{false, "another", "certified", "certified", "certified", "certified"},
		{true, "", all, all, all, all},
	} {
		s := newTestServer(t, newFakeNode(nil), func(o *Options) {
			o.Identity, o.MemberKeys, o.Password = load(c.permissive), ring, c.password
			if c.password != "" {
				o.Username = "admin"
			}
		})
		s.Mount(api.Route{Path: "/a", Change: api.Admin, Handler: http.NotFoundHandler()})
		if err := s.Start(); err != nil {
			t.Fatal(err)
		}
		for key, admitted := range map[string]string{
			"GET /patroni": all, "POST /reload": c.change, "POST /a": c.admin, "POST /failsafe": c.failsafe,
			"GET " + api.MemberPath: c.members, "GET /config": c.change,
		} {
			for name, config := range clients {
				method, path, _ := strings.Cut(key, " ")
				r, _ := http.NewRequest(method, "https://"+s.Addrs()[0]+path, nil)
				if config == nil {
					r.URL.Scheme = "http"
				}
				r.SetBasicAuth("admin", "secret")
				r.Header.Set(memberkey.Header, ring.Sign(method, path, nil))
				response, err := (&http.Transport{TLSClientConfig: config, DisableKeepAlives: true}).RoundTrip(r)
				if err != nil {
					t.Fatal(err)
				}
				if response.Body.Close(); denied(response.StatusCode) == strings.Contains(admitted, name) {
					t.Errorf("permissive %t, password %q: %s, %s: got status %d", c.permissive, c.password, key, name, response.StatusCode)
				}
			}
		}
	}
}
