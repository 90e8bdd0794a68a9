package ui

import (
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/dcs"
)

func TestAccounts_ActionsByRole(t *testing.T) {
	t.Parallel()
	s, a := newSite(t), account.New(account.Viewer, password)
	s.accounts.Store(map[string]account.Account{"alice": a})
	s.put(dcs.KeyConfig, `{"pgha":{"backup":"/var/lib/pgbackrest"}}`)
	alice := s.signInAs("alice")
	// Each action with the page that offers it.
	pages := map[string]string{
		"/actions/switchover?member=b": "/actions", "/actions/restart?member=b": "/actions", "/actions/pause": "/actions",
		"/actions/failover?member=b": "/actions", "/actions/reinit?member=b": "/actions",
		"/actions/backup?type=full": "/backups", "/settings/ttl": "/settings",
		"/actions/rolling-restart?members=all": "/actions",
	}
	forOperators := []string{
		"/actions/switchover?member=b", "/actions/restart?member=b", "/actions/pause", "/actions/backup?type=full",
		"/actions/rolling-restart?members=all",
	}
	for _, a.Role = range account.Roles() {
		s.accounts.Store(map[string]account.Account{"alice": a})
		for action, page := range pages {
			want := a.Role == account.Administrator || a.Role == account.Operator && slices.Contains(forOperators, action)
			for _, form := range []url.Values{nil, {"leader": {"another"}}} {
				if code := s.do(alice, Path+action, form).code; (code != http.StatusForbidden) != want {
					t.Errorf("%s: %s with the form %v: got status %d", a.Role, action, form, code)
				}
			}
			link := `"` + Path + action + `"`
			if strings.Contains(s.do(alice, Path+page, nil).body, link) != want {
				t.Errorf("%s: %s offered: %t", a.Role, action, !want)
			}
		}
	}
	form := url.Values{"value": {"20"}}
	form["revision"] = []string{hidden(s.do(alice, Path+"/settings/ttl", form), "revision")}
	s.want(s.do(alice, Path+"/settings/ttl", form), http.StatusSeeOther)
	got := history.Decode(s.snapshot()).Changes[1:] // the fixture has one
	if len(got) != 1 || got[0].Account != "alice" || got[0].Via != "web UI" {
		t.Errorf("got the records %+v", got)
	}
}

func TestHistory_AuditTrailNeedsASession(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	if err := history.Record(t.Context(), s.opts.Store, "rotate the token", ""); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(s.do(s.signIn(), Path+"/history", nil).body, "rotated the token") {
		t.Error("a signed-in user does not see the record")
	}
	if r := s.do(visitor{}, Path+"/history", nil); r.code != http.StatusOK || strings.Contains(r.body, "rotated") {
		t.Errorf("an anonymous user sees the record, or got status %d", r.code)
	}
	signedIn, stopOne := s.followAs(s.signIn(), "history")
	defer stopOne()
	signedIn("rotated the token")
	anonymous, stopOther := s.follow("history")
	defer stopOther()
	if text := anonymous("</ol>"); strings.Contains(text, "rotated") {
		t.Error("an anonymous stream has the record")
	}
}

func TestRequireLogin_SessionEndsWithAccount(t *testing.T) {
	t.Parallel()
	s, a := newSite(t), account.New(account.Viewer, password)
	s.requireLogin.Store(true)
	s.accounts.Store(map[string]account.Account{"alice": a})
	alice := s.signInAs("alice")
	events := s.open(alice, Path+"/events/overview", nil)
	defer events.Body.Close()
	s.want(s.do(alice, Path+"/", nil), http.StatusOK, "alice")

	s.accounts.Store(map[string]account.Account{})
	if text, err := io.ReadAll(events.Body); err != nil || !strings.Contains(string(text), "event: signed-out") {
		t.Errorf("the stream of a removed account did not end: %v", err)
	}
	for _, r := range s.routes() {
		path, form := example(r)
		open := r.path == "/sign-in" || r.path == "/static/{file}"
		if code := s.do(alice, path, form).code; !open && code != http.StatusSeeOther && code != http.StatusUnauthorized {
			t.Errorf("%s %s by a removed account: got status %d", r.method, path, code)
		}
	}
	again := s.open(alice.with("Accept", eventStream), Path+"/events/overview", nil)
	defer again.Body.Close()
	if text, _ := io.ReadAll(again.Body); string(text) != eventReload {
		t.Errorf("a page that connects again got %q", text)
	}
	s.accounts.Store(map[string]account.Account{"alice": account.New(account.Viewer, password)})
	s.want(s.do(alice, Path+"/", nil), http.StatusSeeOther) // another account with the same name
}
