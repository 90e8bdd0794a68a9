package browser

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// shownPage is a page with the condition under which it shows a leader, or for some pages only the current state.
type shownPage struct {
	name, path string
	// shows is a script, in which %[1]q is the name of the leader.
	shows string
}

func pagesWithState() []shownPage {
	return []shownPage{
		{"overview", "/ui/", `text("#headline h1") == %[1]q + " accepts writes"`},
		{"members", "/ui/members", `text(".member h2") == %[1]q && text(".member").includes("Leader")`},
		{"history", "/ui/history", `text("#live") && (!document.querySelector(".change") && !window.failed ||
			text(".change h2").endsWith(" to " + %[1]q))`},
		{"backups", "/ui/backups", `%[1]q && text("#listing").includes("Restorable from")`},
		{"settings", "/ui/settings", `%[1]q && text("#settings").includes("pgha.tune on")`},
		{"actions", "/ui/actions", `text("#restarts h3") == %[1]q && text("#switchovers").includes("the agent of " + %[1]q +
			" responds: primary") && !document.querySelector('a[href$="switchover?member=' + %[1]q + '"]')`},
		{"clusters", "/ui/clusters", `text("td[data-label=Leader]") == %[1]q`},
		{"form", "/ui/actions/pause", `document.querySelector("[name=leader]").value == %[1]q ? text("#run") == "Pause" :
			text("main").includes("The leader has changed") && text("#run") == ""`},
	}
}

// windows has one visible window for each page.
type windows struct{ tabs []*tab }

// newWindows spreads the windows over two browsers, because each has only six connections to one host.
func newWindows(browsers [2]*tab) *windows {
	w := &windows{}
	for i := range pagesWithState() {
		w.tabs = append(w.tabs, browsers[i%2].newWindow())
	}
	return w
}

func (w *windows) each(t *testing.T, step func(*tab, shownPage)) {
	t.Helper()
	for i, page := range pagesWithState() {
		w.tabs[i].t = t
		step(w.tabs[i], page)
	}
}

func (w *windows) open(t *testing.T, on *cluster.Member) {
	t.Helper()
	for _, b := range w.tabs[:2] {
		b.open("https://" + on.API() + "/ui/sign-in")
		evaluate[bool](b, fmt.Sprintf(`fetch("/ui/sign-in", {method: "POST", redirect: "manual",
			body: new URLSearchParams({user: %q, password: %q})}).then(() => true)`, user, password))
	}
	w.each(t, func(b *tab, page shownPage) {
		b.open("https://" + on.API() + page.path)
		b.mark()
	})
}

// leave frees the connections of the pages, and reports their errors.
func (w *windows) leave(t *testing.T) {
	t.Helper()
	w.each(t, func(b *tab, page shownPage) {
		for _, text := range b.scriptErrors() {
			t.Errorf("%s: console: %s", page.name, text)
		}
		b.open("about:blank")
	})
}

// waitLeader waits until every page shows the leader, without having been loaded again.
func (w *windows) waitLeader(t *testing.T, leader *cluster.Member) {
	t.Helper()
	w.each(t, func(b *tab, page shownPage) {
		b.waitFor(`(text => window.marked && !text("#stale") && !text("#trouble") && (` + fmt.Sprintf(page.shows, leader.Name) +
			`))(s => (e => e?.checkVisibility() ? e.innerText : "")(document.querySelector(s)))`)
	})
}

func TestUI_FailedPrimaryOnEveryPage(t *testing.T) {
	// The second failover must not be slowed down by the first.
	c, primary := startCluster(t, cluster.Options{NoFailoverBackoff: true}, map[string]any{
		"declared": map[string]any{"pgha": map[string]any{"backup": newRepository(t)}},
	})
	browsers := [2]*tab{newTab(t), newTab(t)}
	onPrimary, onStandby := newWindows(browsers), newWindows(browsers)
	for _, fault := range []struct {
		name          string
		begin, repair func(*cluster.Member, context.Context) error
	}{
		{"killed", (*cluster.Member).Crash, (*cluster.Member).PowerOn},
		{"hung", func(m *cluster.Member, ctx context.Context) error { return m.Freeze(ctx, cluster.Node) }, (*cluster.Member).Thaw},
	} {
		if !t.Run(fault.name, func(t *testing.T) {
			old, others := primary, c.Others(primary)
			onPrimary.open(t, old)
			onStandby.open(t, others[0])
			onPrimary.waitLeader(t, old)
			onStandby.waitLeader(t, old)
			onPrimary.each(t, func(b *tab, _ shownPage) {
				b.emulate(phoneWidth, "light")
				evaluate[bool](b, `scrollTo(0, document.body.scrollHeight), true`)
			})
			overview := onStandby.tabs[0]
			evaluate[bool](overview, `window.headlines = [], new MutationObserver(() => {
				const text = document.querySelector("#headline .line").textContent.trim().replace(/\s+/g, " ");
				if (text != headlines.at(-1)) headlines.push(text);
			}).observe(live, {subtree: true, childList: true, characterData: true}), true`)
			onStandby.each(t, func(b *tab, _ shownPage) { evaluate[bool](b, "window.failed = true") })

			must(t, fault.begin(old, t.Context()))
			next, err := c.WaitPrimary(t.Context(), timeout, old)
			must(t, err)
			onPrimary.each(t, func(b *tab, page shownPage) { b.wantStale(fault.name+"-stale-"+page.name, old, others) })
			onStandby.waitLeader(t, next)
			onStandby.each(t, func(b *tab, page shownPage) { b.screenshot(fault.name + "-standby-" + page.name) })
			wantNoPastOutage(t, evaluate[[]string](overview, "headlines"), next)

			must(t, fault.repair(old, t.Context()))
			primary = waitHealthy(t, c)
			onPrimary.waitLeader(t, primary)
			onPrimary.leave(t)
			onStandby.leave(t)
		}) {
			return
		}
	}

	stale := onPrimary.tabs[1]
	stale.t = t
	stale.open("https://" + c.Others(primary)[0].API() + "/ui/members")
	must(t, c.Others(primary)[0].Crash(t.Context()))
	stale.waitText("main", "This page is stale")
	stale.audit("stale")
	stale.follow(fmt.Sprintf(`#stale a[href*="//%s/"]`, primary.API()))
	stale.waitText(".member", primary.Name)
}

// wantStale waits until the page states that it is stale, and checks that it then shows nothing else.
func (b *tab) wantStale(name string, agent *cluster.Member, others []*cluster.Member) {
	b.t.Helper()
	b.waitText("main", "Agent "+agent.Name+" is not responding")
	b.screenshot(name)
	if !evaluate[bool](b, `main.innerText.trim() == stale.innerText.trim()`) {
		b.t.Errorf("%s: the page still shows: %s", name, evaluate[string](b, "main.innerText"))
	}
	if !evaluate[bool](b, `(r => r.top >= 0 && r.bottom <= innerHeight)(stale.getBoundingClientRect())`) {
		b.t.Errorf("%s: the notice is outside the screen", name)
	}
	links := evaluate[[]string](b, `[...stale.querySelectorAll("a")].map(a => a.origin)`)
	if want := []string{"https://" + others[0].API(), "https://" + others[1].API()}; !slices.Equal(links, want) {
		b.t.Errorf("%s: the links lead to %v, want %v", name, links, want)
	}
}

// wantNoPastOutage fails if a report of the promotion has followed its end.
func wantNoPastOutage(t *testing.T, headlines []string, leader *cluster.Member) {
	t.Helper()
	t.Logf("headlines:\n%s", strings.Join(headlines, "\n"))
	writable := slices.IndexFunc(headlines, func(h string) bool { return strings.HasPrefix(h, leader.Name+" accepts writes") })
	if writable < 0 || slices.ContainsFunc(headlines[writable:], regexp.MustCompile(`^No member.*promot`).MatchString) {
		t.Error("the overview has shown an outage that had ended")
	}
}
