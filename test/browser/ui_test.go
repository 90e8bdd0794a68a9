package browser

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"github.com/pgha/pgha/test/cluster"
)

// session is an operator with a browser. The steps share one cluster, because starting it takes most of the time.
type session struct {
	*tab
	c *cluster.Cluster
	// The UI is opened on observer, while the leader moves from leader to candidate.
	leader, candidate, observer *cluster.Member
	address, repository         string
}

func TestUI_OperatorSession(t *testing.T) {
	repository := newRepository(t)
	c, leader := startCluster(t, cluster.Options{Network: cluster.Namespaces}, map[string]any{
		// The timeout prevents a failover on a busy machine.
		"declared": map[string]any{"pgha": map[string]any{"backup": repository, "failover_timeout": 10}},
	})
	s := &session{tab: newTab(t), c: c, leader: leader, candidate: c.Others(leader)[0], observer: c.Others(leader)[1]}
	s.address, s.repository = forward(t, c, s.observer), repository
	for _, step := range []struct {
		name string
		run  func()
	}{
		{"sign in", s.signInOverTLS},
		{"back up", s.backUp},
		{"switch over", s.switchOver},
		{"change a setting", s.changeSetting},
		{"correct a failed restart", s.correctRestart},
		{"restart in order", s.restartInOrder},
		{"reinitialize", s.reinitialize},
		{"pause", s.pauseAndResume},
		{"list clusters", s.listClusters},
		{"break the archive", s.breakArchive},
		{"cut off", s.cutOff},
		{"enforce the policy", s.enforcePolicy},
		{"sign out", s.signOut},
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
	s.waitText("#durability", "A failover loses no confirmed commit")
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
	s.follow(`#start a[href$="incremental"]`)
	s.follow("#run")
	s.waitText("main", "the backup is complete")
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
	s.doubleClick("#run")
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
	s.waitText("#settings", "pgha.tune on "+s.observer.Name)
	s.audit("settings")
	// Each keystroke could replace the results again, under the click that follows.
	evaluate[bool](s.tab, `Object.assign(document.querySelector("input[type=search]"), {value: "work_mem"})
		.dispatchEvent(new Event("input"))`)
	s.waitFor(`!document.querySelector("#settings").innerText.includes("loop_wait")`)
	s.waitText("#settings", "maintenance_work_mem")
	tuned, err := s.observer.SQL(s.t.Context(), "SHOW work_mem")
	must(s.t, err)
	s.waitText(`tr:has(a[href$=".work_mem"])`, tuned)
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

// doubleClick submits a form twice. The agent has handled the first request, whose response the browser discards.
func (s *session) doubleClick(button string) {
	evaluate[bool](s.tab, fmt.Sprintf(`(form => fetch(form.getAttribute("action"), {method: "POST", redirect: "manual",
		body: new URLSearchParams(new FormData(form))}))(document.querySelector(%q).form).then(() => true)`, button))
	s.follow(button)
}

// setParameter saves a value whose review contains a text, and waits until a restart is pending.
func (s *session) setParameter(name, value, review, pendingOn string) {
	s.visit("/ui/settings/postgresql.parameters." + name)
	s.fill("#value", value)
	s.follow("#review")
	s.waitText("main", review)
	s.follow("#save")
	s.waitText("main", "Saved "+name)
	s.waitText("#settings", pendingOn)
}

func (s *session) restart(m *cluster.Member, outcome string) {
	s.visit("/ui/actions/restart?member=" + m.Name)
	s.fill("#confirm", m.Name)
	s.follow("#run")
	s.waitText(".job", outcome)
}

func (s *session) correctRestart() {
	s.setParameter("shared_buffers", "900GB", "900GB does not fit into the memory", "restart pending on a, b, c")
	s.restart(s.candidate, s.candidate.Name+": restart failed: PostgreSQL would not start again")
	s.waitText(".problems", "restart refused")
	s.audit("failed restart")
	s.setParameter("shared_buffers", "5120", "Without a unit, 5120 means 40MB", "restart pending on a, b, c")
	s.restart(s.candidate, "PostgreSQL is running again")
	s.waitFor(`!document.querySelector("#details").innerText.includes("restart refused")`)
	waitHealthy(s.t, s.c)
}

// restartInOrder lowers a limit, which the standbys can follow only after the leader.
func (s *session) restartInOrder() {
	s.setParameter("max_connections", "45", "Takes effect when PostgreSQL restarts", "restart pending on")
	s.visit("/ui/actions")
	s.waitText("#restarts", "restart pending")
	s.follow(`#rolling a[href$="pending"]`)
	s.waitText(".steps li", "Restart the leader "+s.leader.Name+" in place")
	s.audit("rolling restart")
	s.follow("#run")
	s.waitText(".job", "Rolling restart: restarted")
	for _, m := range []*cluster.Member{s.leader, s.candidate, s.observer} {
		if got, err := m.SQL(s.t.Context(), "SHOW max_connections"); got != "45" {
			s.t.Errorf("max_connections on %s: %s, %v", m.Name, got, err)
		}
	}
	waitHealthy(s.t, s.c)
}

func (s *session) breakArchive() {
	setMode := func(mode fs.FileMode) {
		must(s.t, filepath.WalkDir(s.repository, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.IsDir() {
				return nil // a temporary file may have been removed
			}
			return os.Chmod(path, mode)
		}))
	}
	s.visit("/ui/backups")
	s.waitText("#listing", "Restorable from")
	setMode(0o555)
	for range 3 {
		_, err := s.leader.SQL(s.t.Context(), "SELECT pg_create_restore_point('point')::text || pg_switch_wal()")
		must(s.t, err)
	}
	s.waitText("#listing", "commits are not archived yet")
	s.waitFor(`document.querySelector("#listing > .notice.warning, #listing > .notice.critical")`)
	s.audit("failing archive")
	setMode(0o777)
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
	s.waitText("main", "Agent "+s.observer.Name+" last reached the consensus store")
	s.audit("overview without the store")
	settings := s.newWindow()
	settings.open("https://" + s.address + "/ui/settings")
	settings.waitText("main", "This page is stale")
	settings.audit("settings without the store")
	must(s.t, s.observer.Partition(s.t.Context(), cluster.FromEveryone))
	s.waitText("main", "Agent "+s.observer.Name+" is not responding")
	must(s.t, s.observer.Heal(s.t.Context()))
	s.waitFor(`window.marked && !/stale|last reached/.test(document.body.innerText)`)
	settings.waitText("main", "loop_wait")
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
}

func (s *session) signOut() {
	// Browsers share cookies between ports, so this window has the same session on another member.
	other := s.newWindow()
	other.open("https://" + forward(s.t, s.c, s.candidate) + "/ui/history")
	other.waitText("#changes", user+" paused automatic failover")
	s.follow("header button")
	s.waitText("header", "Sign in")
	other.waitText("header", "Sign in")
	other.waitFor(`document.querySelector("#changes") && !main.innerText.includes(" paused")`)
}
