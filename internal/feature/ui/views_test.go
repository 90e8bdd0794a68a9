package ui

import (
	"flag"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
)

var gallery = flag.String("gallery", "", "write the pages of all fixtures to this `directory`, to view them in a browser")

// pages renders every view of every fixture.
func pages(t *testing.T) map[string]string {
	s := newSite(t)
	v := s.signIn()
	pages := map[string]string{}
	render := func(name string, data any) string {
		w := httptest.NewRecorder()
		s.render(w, http.StatusOK, name, data)
		s.want(response{code: w.Code}, http.StatusOK)
		return w.Body.String()
	}
	signedIn := reader{viewer: viewer{Role: account.Administrator}}
	live := func(view string, c content) string {
		p := s.newPage(httptest.NewRequest(http.MethodGet, Path+"/", nil), sentence(view), view, nil)
		p.Live = c
		return render(view+"-page", p)
	}
	for name, f := range frames() {
		for _, view := range []string{"overview", "members", "history", "actions", "clusters"} {
			pages[view+"-"+name] = live(view, s.content(t.Context(), f, view, reader{}))
		}
		pages["audit-"+name] = live("history", s.content(t.Context(), f, "history", signedIn))
	}
	for name, path := range map[string]string{
		"settings": "/settings", "actions": "/actions", "reinit": "/actions/reinit?member=b", "clusters": "/clusters",
		"problem": "/problems/no_leader", "backups": "/backups", "sign-in": "/sign-in", "missing": "/" + url.PathEscape(markup),
	} {
		pages[name] = s.do(v, Path+path, nil).body
	}
	pages["clusters-operator"] = operatorPageFixture()
	s.accounts.Store(map[string]account.Account{"alice": account.New(account.Operator, password)})
	pages["actions-operator"] = s.do(s.signInAs("alice"), Path+"/actions", nil).body
	pages["review"] = s.do(v, workMem, url.Values{"value": {"16MB"}}).body
	pages["invalid"] = s.do(v, Path+"/settings/ttl", url.Values{"value": {"5"}}).body
	pages["backups-none"] = pages["backups"]
	pages["backups"] = live("backups", content{Data: newBackupsView(fixtureBackups(), scope, now, false)})
	return pages
}

func TestViews_Fixtures(t *testing.T) {
	t.Parallel()
	all := pages(t)
	forbidden := regexp.MustCompile(`<img src=x| style=|<style|<script>|ZgotmplZ|NaN|hunter2|(src|href)="(https?:)?//`)
	for name, html := range all {
		if found := forbidden.FindString(html); found != "" {
			t.Errorf("%s contains %q", name, found)
		}
	}
	for name, texts := range map[string][]string{
		"overview-one":                {"<h1>pg-1 accepts writes", "no standby to fail over to"},
		"overview-three":              {"hero ok", "Commits wait for 1 of 2", "lag 4.0 KiB", "3 of 3 healthy", "Switchover 31 h ago", "A failover loses no confirmed commit."},
		"overview-three-silent":       {"hero critical", "Leader pg-1 is not responding", "2 of 3 running"},
		"overview-three-leaderless":   {"hero critical", "No member accepts writes", "Start its host and its agent", "pg_1: is missing"},
		"overview-three-stale":        {"Agent pg-1 last reached the consensus store 12 s ago"},
		"overview-three-unprotected":  {"New commits are lost if the primary is lost."},
		"overview-three-asynchronous": {"A failover can lose commits."},
		"overview-three-lowered":      {"A failover can lose some commits."},
		"actions-three-silent":        {"Leader pg-1 is not responding", "not responding, failover"},
		"actions-nine-degraded":       {"A restart is pending on pg-7.", "--rolling --pending"},
		"clusters-three-silent":       {"leader pg-1 is not responding</span>"},
		"overview-hostile":            {"<h1>&lt;img src=x"},
		"members-nine-degraded":       {"Clone from pg-1", "70 GiB of 180 GiB, 200 MiB/s, 9 min left", "max_connections: 100-&gt;200", "16 MiB"},
		"audit-three":                 {"admin switched over from pg-3 to pg-1", "vera tried to restart pg-1, and was refused"},
		"history-three":               {"Failover from pg-2 to pg-3", "950 ms", "detect 700 ms", `href="/ui/rules/race.acquire"`},
		"backups": {
			"Gap from 2031-04-29 08:08:00 UTC", "restored in 13 min", "Running on pg-1", "for the cause, sign in",
			"Later commits are not archived yet: 6 segments waiting", "20310503T0100Z",
		},
		"clusters":          {"billing", "no leader", "this cluster"},
		"clusters-operator": {"in shop", "3 h ago", "port-forward sts/orders-pgha", "&lt;img src=x", "and 2 more"},
	} {
		for _, text := range texts {
			if !strings.Contains(all[name], text) {
				t.Errorf("%s lacks %q", name, text)
			}
		}
	}
	if strings.Contains(all["backups-none"], "/ui/actions/backup") {
		t.Error("a backup is offered without a repository")
	}
	if *gallery != "" {
		writeGallery(t, all)
	}
}

func writeGallery(t *testing.T, pages map[string]string) {
	static, err := fs.Sub(files, "static")
	must(t, err)
	must(t, os.RemoveAll(filepath.Join(*gallery, "static")))
	must(t, os.CopyFS(filepath.Join(*gallery, "static"), static))
	for name, html := range pages {
		html = regexp.MustCompile(`<script.*`).ReplaceAllString(strings.ReplaceAll(html, Path+"/static/", "static/"), "")
		must(t, os.WriteFile(filepath.Join(*gallery, name+".html"), []byte(html), 0o600))
	}
}

func TestMarkCommands(t *testing.T) {
	for _, want := range []string{
		"`pghactl resume c`", "run `pghactl why c` to see the reason", "check its log",
		"`pghactl restore accept c`, or `pghactl restore abandon c`", "check `pghactl why c a` and the log",
		"only `pghactl failover` may lose commits", "as a last resort, `pghactl backup drop-wal` gives the WAL up",
	} {
		if got := markCommands(strings.ReplaceAll(want, "`", "")); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestEvent_LineBreaksCannotEndIt(t *testing.T) {
	t.Parallel()
	f := frames()["hostile"]
	f.rendered = map[rendering][]byte{}
	event, err := newSite(t).event(t.Context(), f, "members", reader{})
	must(t, err)
	lines := regexp.MustCompile(`\r\n|\r|\n`).Split(strings.TrimSuffix(string(event), "\n\n"), -1)
	for _, line := range lines[1:] {
		if !strings.HasPrefix(line, "data: ") {
			t.Errorf("line %q is not data", line)
		}
	}
}

func TestDiagram_EveryMemberOnceWithoutOverlap(t *testing.T) {
	all := frames()
	cycle := newFixture("a", "b", "c", "d", "e").frame()
	cycle.View.Members[3].Upstream, cycle.View.Members[4].Upstream = "e", "d"
	all["cycle"], all["empty"] = cycle, &frame{View: &cluster.View{}}
	for name, f := range all {
		for _, d := range []diagram{wideDiagram(f), tallDiagram(f)} {
			boxes, shown := []box{d.Store.box}, 0
			for _, n := range d.Nodes {
				if boxes = append(boxes, n.box); n.FullName != "" {
					shown++
				}
			}
			if want := len(f.View.Members) + len(f.View.Missing); shown != want {
				t.Errorf("%s, %s: %d members, want %d", name, d.Class, shown, want)
			}
			for i, a := range boxes {
				if a.X < 0 || a.Y < 0 || a.X+a.W > d.Width || a.Y+a.H > d.Height {
					t.Errorf("%s, %s: %v is outside the diagram", name, d.Class, a)
				}
				for _, b := range boxes[:i] {
					if a.X < b.X+b.W && b.X < a.X+a.W && a.Y < b.Y+b.H && b.Y < a.Y+a.H {
						t.Errorf("%s, %s: %v overlaps %v", name, d.Class, a, b)
					}
				}
			}
		}
	}
}

func TestUnlessNamed_KeepsTheNameOfAMissingMember(t *testing.T) {
	v := &cluster.View{Source: &cluster.State{}, Missing: []cluster.MissingMember{{Name: "c"}}}
	for text, want := range map[string]string{"c: is missing": "c: is missing", "commits wait": "Commits wait"} {
		if got := unlessNamed(v, text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestWithoutStatus(t *testing.T) {
	response := &admin.ResponseError{Response: admin.Response{Status: 503, Text: "restart failed"}}
	err := withoutStatus(errhint.With(fmt.Errorf("step 1: %w", response), "repeat it"))
	if err.Error() != "restart failed" || errhint.Of(err) != "repeat it" {
		t.Errorf("got %q with the hint %q", err, errhint.Of(err))
	}
}

func TestOverview_RepeatedActionReplacesItsFailure(t *testing.T) {
	f := frames()["three"]
	failed := job{Title: "Restart a", Tone: toneCritical, Finished: now.Add(-2 * time.Minute)}
	f.Jobs = []job{failed}
	if len(newOverview(f, nil).Jobs) != 1 {
		t.Error("the failure is not shown")
	}
	f.Jobs = []job{{Title: failed.Title, Tone: toneOK, Finished: now.Add(-time.Minute)}, failed}
	if jobs := newOverview(f, nil).Jobs; len(jobs) > 0 {
		t.Errorf("still shown after a success: %v", jobs)
	}
}
