//go:build image

package packaging

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	saveDir = flag.String("save", "", "save the status and the UI's overview of each incident in this directory")
	hold    = flag.Duration("hold", 3*time.Second, "how long a diagnosis must last; 45s also finds late symptoms")
	limit   = flag.Duration("limit", 2*time.Minute, "how long to wait for a diagnosis")
)

// scene is the cluster during one incident. The roles are those at its start.
type scene struct {
	*life
	primary, standby, other *host
	// console is where the operator runs pghactl.
	console *host
	// undo has the commands that remove a fault if the test has failed.
	undo  []step
	start time.Time
	last  string // the incidents that were logged last
	saved int
}

// listed is an incident as pghactl list prints it, without line breaks.
type listed struct{ code, text, advice string }

// cause describes an expected incident: its code, and words that it must contain.
type cause struct {
	code  string
	words []string
}

func because(code string, words ...string) cause { return cause{code, words} }

func (c cause) matches(l listed) bool {
	return l.code == c.code && !slices.ContainsFunc(c.words, func(w string) bool { return !strings.Contains(l.text, w) })
}

// reportTo makes the cluster's helpers report to t.
func (l *life) reportTo(t *testing.T) {
	l.t = t
	for _, h := range l.network.hosts {
		h.t = t
	}
}

// list runs pghactl list, and returns its output and the incidents in it. It reports risky advice at any time, because
// every staged incident has a safe remedy.
func (s *scene) list() (out string, incidents []listed) {
	s.t.Helper()
	out, _ = s.console.try("pghactl list") // it fails without etcd
	paragraphs := regexp.MustCompile(`(?m)^(CRITICAL|WARNING|INFO): .*(\n +.*)*`).FindAllString(out, -1)
	if !strings.Contains(out, "Status:") {
		paragraphs = []string{out}
	}
	for _, paragraph := range paragraphs {
		var l listed
		l.text, l.advice, _ = strings.Cut(strings.Join(strings.Fields(paragraph), " "), " do: ")
		l.code = strings.Trim(regexp.MustCompile(`\[[a-z_]+\]`).FindString(l.text), "[]")
		incidents = append(incidents, l)
	}
	text := strings.Join(paragraphs, "\n")
	if shape := regexp.MustCompile(`\b[0-9]+`).ReplaceAllString(text, ""); shape != s.last {
		s.last = shape
		s.t.Logf("after %.0f s, %s lists:\n%s", time.Since(s.start).Seconds(), s.console.name, text)
		for _, l := range incidents {
			if isRisky(l.advice) {
				s.t.Errorf("the first advice for %s risks data: %s", l.code, l.advice)
			}
		}
	}
	return out, incidents
}

// await waits until exactly these causes have been listed for the given time, beginning with the code of the first.
func (s *scene) await(lasting time.Duration, causes ...cause) (out string, incidents []listed) {
	s.t.Helper()
	var since time.Time
	for deadline := time.Now().Add(*limit); ; time.Sleep(500 * time.Millisecond) {
		out, incidents = s.list()
		missing := slices.ContainsFunc(causes, func(c cause) bool { return !slices.ContainsFunc(incidents, c.matches) })
		if missing || len(incidents) != len(causes) || len(causes) > 0 && incidents[0].code != causes[0].code {
			since = time.Time{}
			if time.Now().After(deadline) {
				s.save(out)
				s.t.Fatalf("timed out: want the incidents %v, got:\n%s", causes, out)
			}
			continue
		}
		if since.IsZero() {
			since = time.Now()
		}
		if time.Since(since) >= lasting {
			return out, incidents
		}
	}
}

// resolve waits for the causes, and follows the advice for each in the printed order.
func (s *scene) resolve(causes ...cause) {
	s.t.Helper()
	out, incidents := s.await(*hold, causes...)
	s.save(out)
	for _, l := range incidents {
		s.follow(l)
	}
}

// watch waits for the causes, of which the first is work in progress and must have no advice.
func (s *scene) watch(causes ...cause) {
	s.t.Helper()
	out, incidents := s.await(0, causes...)
	s.save(out)
	if incidents[0].advice != "" {
		s.t.Errorf("want %s without advice, got:\n%s", causes[0].code, out)
	}
}

// expectRecovery checks that nothing is listed, that the cluster is really healthy, and that no commit is lost.
func (s *scene) expectRecovery() {
	s.t.Helper()
	s.await(0)
	s.waitHealthy()
	for _, h := range s.hosts {
		h.expect("systemctl is-active "+units+" | uniq; iptables -S | grep DROP", "active")
	}
	s.writer.finishStep("recovery")
	s.await(0)
}

// repair removes all faults after a failed test, and reports whether the cluster has recovered.
func (s *scene) repair() bool {
	for _, h := range s.hosts {
		h.powerOn()
		_, _ = h.try("iptables -F; tc qdisc del dev eth0 root; rm -f " + filler + "; systemctl kill --signal=CONT " + units)
	}
	for _, u := range s.undo {
		_, _ = u.host.try(u.command) // the advice may have done it
	}
	for _, h := range s.hosts {
		_, _ = h.try("systemctl start --no-block " + units)
	}
	for deadline := time.Now().Add(2 * time.Minute); time.Now().Before(deadline); time.Sleep(time.Second) {
		if out, incidents := s.list(); len(incidents) == 0 && strings.Count(out, "Quorum Standby") == 2 {
			return true
		}
	}
	return false
}

// save writes the output of pghactl list, its JSON form, and the UI's overview as a page that needs no other file.
func (s *scene) save(out string) {
	s.t.Helper()
	if *saveDir == "" {
		return
	}
	name := filepath.Join(*saveDir, filepath.Base(s.t.Name()))
	if s.saved++; s.saved > 1 {
		name += fmt.Sprint("-", s.saved)
	}
	get := "curl -sS --max-time 10 --cacert /etc/pgha/ca.crt https://" + s.console.address + ":8008"
	page, _ := s.console.try(get + "/ui/")
	if link := regexp.MustCompile(`<link rel="stylesheet" href="(.*?)">`).FindStringSubmatch(page); link != nil {
		style, _ := s.console.try(get + link[1])
		page = strings.Replace(page, link[0], "<style>"+style+"</style>", 1)
	}
	details, _ := s.console.try("pghactl list -o json 2>/dev/null")
	if err := os.MkdirAll(*saveDir, 0o750); err != nil {
		s.t.Fatal(err)
	}
	out = s.console.name + "# pghactl list\n" + out
	for extension, text := range map[string]string{".txt": out, ".json": details, ".html": page} {
		if err := os.WriteFile(name+extension, []byte(text+"\n"), 0o600); err != nil {
			s.t.Fatal(err)
		}
	}
}
