package ui

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/config"
)

// example returns a valid request for a route.
func example(r route) (path string, form url.Values) {
	path = Path + strings.NewReplacer(
		"{$}", "", "{view}", "overview", "{name}", "ttl", "{action}", "pause", "{id}", "job.running",
		"{code}", "no_leader", "{file}", "app.css",
	).Replace(r.path)
	if r.method == http.MethodPost {
		form = url.Values{"value": {"20"}, "leader": {"a"}}
	}
	return path, form
}

// A new route fails this test until it has an entry in the table.
func TestRoutes_Credentials(t *testing.T) {
	t.Parallel()
	type codes struct{ without, right int }
	public := codes{200, 200}
	want := map[string]codes{
		"GET /{$}": public, "GET /members": public, "GET /history": public, "GET /events/{view}": public,
		"GET /backups": public, "GET /settings": public, "GET /actions": public,
		"GET /clusters": public, "GET /rules/{id}": public, "GET /problems/{code}": public, "GET /sign-in": public,
		"GET /static/{file}": public, "GET /": public,
		"GET /settings/{name}": {303, 200}, "GET /actions/{action}": {303, 200},
		"POST /settings/{name}": {401, 200}, "POST /actions/{action}": {401, 303}, "POST /sign-out": {303, 303},
		"POST /sign-in": {401, 401}, // a session is no substitute for the password
	}
	s := newSite(t)
	right := s.signIn()
	otherPassword := newSite(t, func(_ *Options, c *config.Config) { c.RestAPI.Authentication.Password = config.NewSecret("x") })
	otherCluster := newSite(t, func(o *Options, _ *config.Config) { o.Scope = "other" })
	later := time.Now().Add(time.Hour)
	_, signed, _ := strings.Cut(s.newSessionValue(user, time.Now().Add(-time.Hour)), ".")
	wrong := map[string]visitor{
		"no cookie":        {csrf: right.csrf},
		"garbage":          right.withCookie("1.2.3"),
		"expired":          right.withCookie(s.newSessionValue(user, time.Now().Add(-time.Second))),
		"extended":         right.withCookie("9999999999." + signed),
		"another password": right.withCookie(otherPassword.newSessionValue(user, later)),
		"another cluster":  right.withCookie(otherCluster.newSessionValue(user, later)),
	}
	for _, r := range s.routes() {
		name, right := r.method+" "+r.path, s.signIn() // one of the routes ends the session
		path, form := example(r)
		check := func(who string, v visitor, code int) {
			t.Helper()
			resp := s.do(v, path, form)
			if resp.code != code {
				t.Errorf("%s with %s: status %d, want %d", name, who, resp.code, code)
			}
			if resp.header.Get("Access-Control-Allow-Origin") != "" {
				t.Errorf("%s with %s: other origins may read the response", name, who)
			}
			if code < 300 && resp.header.Get("Content-Security-Policy") != contentSecurityPolicy {
				t.Errorf("%s with %s: no content security policy", name, who)
			}
		}
		started := len(s.jobs.list())
		for who, v := range wrong {
			check(who, v, want[name].without)
		}
		foreign := want[name].right
		if r.method == http.MethodPost {
			foreign = http.StatusForbidden
		}
		check("a foreign origin", right.with("Origin", "https://evil.example"), foreign)
		check("a cross-site request", right.with("Sec-Fetch-Site", "cross-site"), foreign)
		if r.method == http.MethodPost && r.path != "/sign-in" {
			check("no form token", visitor{header: right.header}, http.StatusForbidden)
			check("another session's token", right.withCookie(s.newSessionValue(user, later)), http.StatusForbidden)
		}
		if len(s.jobs.list()) != started {
			t.Errorf("%s: a refused request started an action", name)
		}
		check("a session", right, want[name].right)
	}
}

func TestRoutes_ReadOnly(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*Options, *config.Config){
		"pgha.ui is read":   func(o *Options, _ *config.Config) { o.ReadOnly = true },
		"no credentials":    func(_ *Options, c *config.Config) { c.RestAPI.Authentication = config.Credentials{} },
		"the port has TLS ": func(o *Options, _ *config.Config) { o.TLS = true },
	} {
		s := newSite(t, change)
		value := s.newSessionValue(user, time.Now().Add(time.Hour))
		v := visitor{csrf: s.sign("form", value[:strings.LastIndex(value, ".")])}.
			with("Cookie", s.cookie(&http.Request{}, value, 0).Name+"="+value)
		for _, r := range s.routes() {
			if path, form := example(r); form != nil {
				form["user"], form["password"] = []string{user}, []string{password}
				resp := s.do(v, path, form)
				refused := resp.code == http.StatusForbidden || resp.code == http.StatusUnauthorized || r.path == "/sign-out"
				if !refused || resp.header.Get("Set-Cookie") != "" {
					t.Errorf("%s: POST %s: status %d, cookie %q", name, path, resp.code, resp.header.Get("Set-Cookie"))
				}
			}
		}
		if strings.Contains(s.do(visitor{}, Path+"/sign-in", nil).body, `type="password"`) {
			t.Errorf("%s: the page prompts for a password", name)
		}
		s.want(s.do(visitor{}, Path+"/", nil), http.StatusOK, "Topology")
	}
}

func TestSession_ValidOnAllAgents(t *testing.T) {
	t.Parallel()
	noSecret := func(_ *Options, c *config.Config) { c.PostgreSQL.Authentication.Replication.Password = config.Secret{} }
	a, b := newSite(t), newSite(t, func(o *Options, _ *config.Config) { o.Name = "b" })
	b.want(b.do(a.signIn(), Path+"/settings/ttl", url.Values{"value": {"20"}}), http.StatusOK)
	// Otherwise the signature would depend on nothing but the password.
	a, b = newSite(t, noSecret), newSite(t, noSecret)
	b.want(b.do(a.signIn(), Path+"/settings/ttl", url.Values{"value": {"20"}}), http.StatusUnauthorized)
}

func TestSignIn_RateLimit(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	guess := url.Values{"user": {markup}, "password": {"guess"}}
	s.want(s.do(visitor{}, Path+"/sign-in", guess), http.StatusUnauthorized, "Wrong user name or password", `value="&lt;img`)
	for range 100 {
		if s.do(visitor{}, Path+"/sign-in", guess).code == http.StatusTooManyRequests {
			return
		}
	}
	t.Error("100 wrong passwords were not limited")
}

func TestSignIn_RedirectStaysInTheUI(t *testing.T) {
	for target, want := range map[string]string{
		"/ui/actions/restart?member=a": "/ui/actions/restart?member=a", "": "/ui/", "https://evil.example/ui/": "/ui/",
		"//evil.example/ui/": "/ui/", "/ui/..//evil.example": "/ui/", `/ui/..\..\/evil.example`: "/ui/",
		"/ui/%2e%2e//evil.example": "/ui/",
	} {
		if got := localTarget(target); got != want {
			t.Errorf("localTarget(%q) = %q, want %q", target, got, want)
		}
	}
}

func TestRoot_OnlyBrowsersAreRedirected(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	html := visitor{}.with("Accept", "text/html, */*")
	for _, browser := range []visitor{html.with("Sec-Fetch-Mode", "navigate"), html.with("Upgrade-Insecure-Requests", "1")} {
		if r := s.do(browser, "/", nil); r.code != http.StatusSeeOther || r.header.Get("Location") != Path+"/" {
			t.Errorf("browser %v: status %d, location %q", browser.header, r.code, r.header.Get("Location"))
		}
		s.want(s.do(browser, "/primary", nil), http.StatusServiceUnavailable, `"role"`)
	}
	for _, checker := range []visitor{{}, html} {
		s.want(s.do(checker, "/", nil), http.StatusServiceUnavailable, `"role"`)
	}
}
