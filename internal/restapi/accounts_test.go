package restapi

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
)

const accountPassword = "a long password"

// withAccounts gives s one account for each role, which is named after it.
func withAccounts(s *Server) {
	all, a := map[string]account.Account{}, account.New("", accountPassword)
	for _, a.Role = range account.Roles() {
		all[string(a.Role)] = a
	}
	s.SetAccounts(func() map[string]account.Account { return all })
}

func as(name string) func(*http.Request) {
	return func(r *http.Request) { r.SetBasicAuth(name, accountPassword) }
}

func TestAccounts_RolesOnEveryRoute(t *testing.T) {
	s := newTestServer(t, newFakeNode(nil), func(o *Options) {
		o.Username, o.Password, o.MemberKeys, o.RequireLogin = "admin", "secret", testRing(t, 1), true
	})
	withAccounts(s)
	ok := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	s.Mount(api.Route{Path: "/new", Get: api.Admin, Change: api.Admin, Handler: ok})
	const forOperators = "POST /switchover,DELETE /switchover,POST /restart,DELETE /restart,POST /reload,"
	for key, route := range s.Routes() {
		method, path, _ := strings.Cut(key, " ")
		reads := route.Access == api.Open || route.Access == api.Public || route.Access == api.Settings
		for name, want := range map[string]bool{
			"": route.Access == api.Open, "viewer": reads, "operator": reads || strings.Contains(forOperators, key+","),
			"administrator": reads || route.Access == api.Patroni || route.Access == api.Admin,
		} {
			prepare := as(name)
			if name == "" {
				prepare = func(*http.Request) {}
			}
			if code := doRequest(s, method, path, `{"ttl":20}`, prepare).Code; denied(code) == want {
				t.Errorf("%s by %q: got status %d, want admitted: %t", key, name, code, want)
			}
		}
	}
	for body, want := range map[string]bool{
		`{"pause":true}`: true, `{"pause": null}`: true, `{"pause":true,"ttl":5}`: false, `{"Pause":true}`: false,
		`{"pause":{"a":1}}`: false, `{"postgresql":{"callbacks":{"on_reload":"id"}}}`: false,
	} {
		if code := doRequest(s, http.MethodPatch, "/config", body, as("operator")).Code; denied(code) == want {
			t.Errorf("PATCH /config %s by an operator: got status %d, want admitted: %t", body, code, want)
		}
	}
}

func TestRequireLogin_WithoutSharedPassword(t *testing.T) {
	ring := testRing(t, 1)
	s := newTestServer(t, newFakeNode(nil), func(o *Options) { o.MemberKeys, o.RequireLogin = ring, true })
	for _, key := range []string{"GET /config", "POST /reload"} {
		method, path, _ := strings.Cut(key, " ")
		for name, prepare := range map[string]func(*http.Request){
			"no credentials": func(*http.Request) {}, "an unknown name": as("nobody"),
			"empty credentials": func(r *http.Request) { r.SetBasicAuth("", "") }, "member": signedBy(ring),
		} {
			if code := doRequest(s, method, path, "", prepare).Code; denied(code) == (name == "member") {
				t.Errorf("%s with %s: got status %d", key, name, code)
			}
		}
	}
}

func TestOnChange_NamesTheVerifiedAccount(t *testing.T) {
	ring := testRing(t, 1)
	s := newTestServer(t, newFakeNode(nil), func(o *Options) { o.Username, o.Password, o.MemberKeys = "admin", "secret", ring })
	withAccounts(s)
	reads := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.ReadAll(r.Body) })
	s.Mount(api.Route{Path: "/x", Change: api.Admin, Role: account.Operator, Action: "do x", Handler: reads})
	var got []string
	s.OnChange(func(c api.Change) { got = append(got, c.Who()+" "+string(c.Outcome)+": "+c.Detail) })
	claim := func(r *http.Request) {
		r.Header.Set(api.ActorHeader, api.FormatActor(account.Actor{Account: "carol", ClaimedUser: "bob"}))
	}
	const body = `{"NAME":"shop","password":"hunter2"} trailing`
	doRequest(s, http.MethodPost, "/x", body, claim)
	doRequest(s, http.MethodPost, "/x", body, claim, as("viewer"))
	doRequest(s, http.MethodPost, "/x", body, claim, as("operator"))
	doRequest(s, http.MethodPost, "/x", body, claim, withPassword("secret"), signedBy(ring))
	want := "an unknown client unauthenticated: " + errNoAuth.Error() +
		"\nviewer refused: permission denied: account viewer has the role viewer, and this needs operator" +
		"\noperator done: NAME=shop\ncarol done: NAME=shop"
	if strings.Join(got, "\n") != want {
		t.Errorf("got the records %q, want %q", got, want)
	}
}

func TestHasher_WrongPasswordsDoNotBlockKnownOnes(t *testing.T) {
	h, a := hasher{turn: make(chan struct{}, 1)}, account.New(account.Viewer, accountPassword)
	if ok, err := h.verify(t.Context(), "known", a, accountPassword); !ok || err != nil {
		t.Fatalf("the correct password: got %t, %v", ok, err)
	}
	if ok, err := h.verify(t.Context(), "other", a, "wrong"); ok || err != nil {
		t.Fatalf("a wrong password: got %t, %v", ok, err)
	}
	impatient, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := h.verify(impatient, "other", a, "wrong again"); !errors.Is(err, api.ErrTooManyLogins) {
		t.Errorf("right after a wrong password: got %v, want no second hash", err)
	}
	for _, password := range []string{accountPassword, "wrong"} {
		if ok, err := h.verify(impatient, "known", a, password); ok != (password == accountPassword) || err != nil {
			t.Errorf("a known account with %q: got %t, %v", password, ok, err)
		}
	}
	a.Salt = "of a new password"
	if ok, _ := h.verify(impatient, "known", a, accountPassword); ok {
		t.Error("the replaced password was accepted")
	}
}

func TestRefusal_HeadersGiveRemedyAndLogin(t *testing.T) {
	s := newTestServer(t, newFakeNode(nil), func(o *Options) { o.MemberKeys, o.RequireLogin = testRing(t, 1), true })
	withAccounts(s)
	w := doRequest(s, http.MethodPost, "/reload", "", as("viewer"))
	if hint := api.RefusalHint(w.Code, w.Header(), ""); !strings.Contains(hint, "set-role") || w.Header().Get(api.LoginHeader) != "" {
		t.Errorf("with a role that is too low: got the hint %q and the headers %v", hint, w.Header())
	}
	if w := doRequest(s, http.MethodGet, "/config", ""); w.Header().Get(api.LoginHeader) == "" {
		t.Errorf("without credentials: got status %d and the headers %v", w.Code, w.Header())
	}
}
