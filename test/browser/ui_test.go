package browser

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/pgha/pgha/test/cluster"
)

// session is an operator with a browser. The steps share one cluster, because starting it takes most of the time.
type session struct {
	*tab
	c *cluster.Cluster
	// The UI is opened on observer, while the leader moves from leader to candidate.
	leader, candidate, observer *cluster.Member
	address                     string
}

func TestUI_OperatorSession(t *testing.T) {
	repository, err := os.MkdirTemp("", "pgha-ui-backups-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(repository) })
	must(t, os.Chmod(repository, 0o777))
	c, leader := startCluster(t, cluster.Options{Network: cluster.Namespaces}, map[string]any{
		// The timeout prevents a failover on a busy machine.
		"declared": map[string]any{"pgha": map[string]any{"backup": repository, "failover_timeout": 10}},
	})
	s := &session{tab: newTab(t), c: c, leader: leader, candidate: c.Others(leader)[0], observer: c.Others(leader)[1]}
	s.address = forward(t, c, s.observer)
	for _, step := range []struct {
		name string
		run  func()
	}{
		{"sign in", s.signInOverTLS},
		{"back up", s.backUp},
		{"switch over", s.switchOver},
		{"change a setting", s.changeSetting},
		{"reinitialize", s.reinitialize},
		{"pause", s.pauseAndResume},
		{"list clusters", s.listClusters},
		{"cut off", s.cutOff},
		{"enforce the policy", s.enforcePolicy},
	} {
		if !t.Run(step.name, func(t *testing.T) { s.t = t; step.run() }) {
			return
		}
	}
}

func (s *session) visit(path string) { s.open("https://" + s.address + path) }

func (s *session) signInOverTLS() {
	s.open("http://" + s.address + "/")
	s.waitText("h1", s.leader.Name+" accepts writes")
	s.follow(`a[href^="/ui/sign-in"]`)
	s.waitFor(`!document.querySelector("#password")`)
	s.follow(`main a[href^="https:"]`)
	s.fill("#user", user)
	s.fill("#password", "wrong"+kb.Enter)
	s.waitText("main", "Wrong user name or password")
	s.audit("sign-in")
	s.signIn()
	s.waitText("header", "Sign out")
	s.audit("overview")

	// The session is also valid on another agent.
	s.open("https://" + forward(s.t, s.c, s.leader) + "/ui/members")
	s.waitText("header", "Sign out")
	s.waitText("#slots", s.candidate.Name)
	s.waitText("#members", "free")
	s.audit("members")
}

func (s *session) backUp() {
	s.visit("/ui/backups")
	s.waitText("#listing", "Stored") // the first backup is automatic
	s.waitFor(`!document.querySelector("#listing").innerText.includes("Running on")`)
	s.audit("backups")
	evaluate[string](s.tab, `document.querySelector("select").value = "incremental"`)
	s.follow("main button")
	s.follow("#run")
	s.waitText("main", "The backup is complete")
	if out, err := s.c.Pghactl("backup", "list"); err != nil || !strings.Contains(out, "incremental") {
		s.t.Errorf("pghactl backup list: %v: %s", err, out)
	}
}

func (s *session) switchOver() {
	s.visit("/ui/actions")
	s.waitText(".candidate", "the agent of "+s.leader.Name+" responds")
	s.audit("actions")
	s.follow(fmt.Sprintf(`a[href$="switchover?member=%s"]`, s.candidate.Name))
	s.waitText("main", "--candidate "+s.candidate.Name)
	// The browser stays on the overview, which the form leads to, and must not load it again.
	s.follow("#run")
	s.mark()
	s.waitText("h1", s.candidate.Name+" accepts writes")
	s.waitText("#headline", "requested by "+user)
	if primary := waitHealthy(s.t, s.c); primary != s.candidate {
		s.t.Fatalf("the primary is %s, want %s", primary.Name, s.candidate.Name)
	}
	must(s.t, s.c.WaitLog(s.t.Context(), s.observer, timeout, "web UI action succeeded", "pghactl switchover", user, "remote"))

	// This role change starts after the page has loaded, so only an event can show it.
	if out, err := s.c.Pghactl("switchover", "--candidate", s.leader.Name, "--force"); err != nil {
		s.t.Fatalf("pghactl switchover: %v: %s", err, out)
	}
	s.waitText("h1", s.leader.Name+" accepts writes")
	if !evaluate[bool](s.tab, `window.marked === true`) {
		s.t.Error("the page was reloaded")
	}
	s.visit("/ui/history")
	s.waitText("#changes", "Switchover from "+s.leader.Name+" to "+s.candidate.Name)
	s.audit("history")
	s.follow(`a[href^="/ui/rules/"]`)
	s.waitText("h1", "Rule ")
	waitHealthy(s.t, s.c)
}

func (s *session) changeSetting() {
	s.visit("/ui/settings")
	s.audit("settings")
	// Each keystroke could replace the results again, under the click that follows.
	evaluate[bool](s.tab, `Object.assign(document.querySelector("input[type=search]"), {value: "work_mem"})
		.dispatchEvent(new Event("input"))`)
	s.waitFor(`!document.querySelector("#settings").innerText.includes("loop_wait")`)
	s.waitText("#settings", "maintenance_work_mem")
	s.follow(`a[href$=".work_mem"]`)
	s.fill("#value", "plenty")
	s.follow("#review")
	s.waitText("#error", `"plenty"`) // from PostgreSQL
	s.waitFor(`document.querySelector("#value").value == "plenty"`)
	s.fill("#value", "12MB")
	s.follow("#review")
	s.waitText(".diff", "+ postgresql.parameters.work_mem: 12MB")
	s.audit("review")
	s.follow("#save")
	s.waitText("#settings", "12MB")
	must(s.t, s.c.WaitFor(s.t.Context(), timeout, "the new work_mem", func(ctx context.Context) (bool, string) {
		value, err := s.leader.SQL(ctx, "SHOW work_mem")
		return value == "12MB", fmt.Sprint(value, err)
	}))
}

func (s *session) reinitialize() {
	s.visit("/ui/actions/reinit?member=" + s.candidate.Name)
	s.fill("#confirm", s.observer.Name)
	s.follow("#run")
	s.waitText("#error", "does not match")
	s.audit("confirmation")
	s.fill("#confirm", s.candidate.Name+kb.Enter)
	s.waitText("main", "running on the new data directory")
	waitHealthy(s.t, s.c)
}

func (s *session) pauseAndResume() {
	for _, action := range []string{"pause", "resume"} {
		s.visit("/ui/actions/" + action)
		s.follow("#run")
		s.waitFor(fmt.Sprintf(`document.querySelector("#headline").innerText.includes("Maintenance mode is on") == %t`, action == "pause"))
	}
}

func (s *session) listClusters() {
	for key, value := range map[string]string{"/service/other/initialize": "7", "/elsewhere/hidden/initialize": "8"} {
		_, err := s.c.Etcd.Client().Put(s.t.Context(), key, value)
		must(s.t, err)
	}
	s.visit("/ui/clusters")
	s.waitText("tbody tr:first-child", "3 of 3 running")
	s.waitText("tbody tr:last-child", "no leader")
	s.waitFor(`document.querySelectorAll("tbody tr").length == 2`)
	s.audit("clusters")
}

func (s *session) cutOff() {
	s.visit("/ui/")
	s.mark()
	s.waitFor(`!document.body.innerText.includes("stale")`)
	must(s.t, s.observer.Partition(s.t.Context(), cluster.FromEtcd))
	s.waitText("main", "This page is stale: agent "+s.observer.Name+" last reached the consensus store")
	s.audit("stale overview")
	must(s.t, s.observer.Partition(s.t.Context(), cluster.FromEveryone))
	s.waitText("main", "agent "+s.observer.Name+" is not responding")
	must(s.t, s.observer.Heal(s.t.Context()))
	s.waitFor(`window.marked && !document.body.innerText.includes("stale")`)
}

// enforcePolicy also proves that the tab reports violations, so that their absence until now means something.
func (s *session) enforcePolicy() {
	for _, text := range s.scriptErrors() {
		s.t.Errorf("console: %s", text)
	}
	if evaluate[bool](s.tab, `document.body.append(Object.assign(document.createElement("script"), {text: "window.ran = 1"})), "ran" in window`) {
		s.t.Error("an inline script ran")
	}
	must(s.t, s.c.WaitFor(s.t.Context(), timeout, "the report of the violation", func(context.Context) (bool, string) {
		return len(s.scriptErrors()) > 0, "nothing in the console"
	}))
	s.do(chromedp.Click(chromedp.CSS("header button")))
	s.waitText("header", "Sign in")
}
