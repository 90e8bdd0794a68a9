//go:build image

package packaging

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file is an operator who has only the printed text of an incident. Nothing here may depend on the staged fault.

// isRisky reports whether the first step of a remedy can lose data.
func isRisky(advice string) bool {
	first := regexp.MustCompile(`[;.] `).Split(advice, 2)[0]
	return regexp.MustCompile(`allow-unprotected|pgha-agent recover|pghactl (reinit|failover|restore accept)`).
		MatchString(first)
}

// follow does what the advice of an incident says. The first pattern that matches applies.
func (s *scene) follow(l listed) {
	s.t.Helper()
	s.t.Logf("after %.0f s, following: %s", time.Since(s.start).Seconds(), l.advice)
	for _, action := range []struct {
		pattern string
		do      func(l listed, match []string)
	}{
		{`^start the hosts?\b`, s.startHosts},
		{`^(?:if the host is up, )?check that the firewalls (?:at both ends )?admit port (\d+) ([^;]*)`, s.openPort},
		{`^free some space`, s.freeSpace},
		{`^fix (that|the error)\b`, s.freePort},
		{`^give PostgreSQL's system user write access to (\S+) and everything in it`, s.grantAccess},
		{`^correct or delete this line; then, (.*)`, s.deleteLine},
		{`in psql on ([^,]+), (?:with the value of (\S+) in the quotes, )?run: (.*;)$`, s.runSQL},
		{`\brun(?: on ([^:]+))?: (.*)`, s.runCommand},
	} {
		if match := regexp.MustCompile(action.pattern).FindStringSubmatch(l.advice); match != nil {
			action.do(l, match)
			return
		}
	}
	s.t.Fatalf("the advice for %s is not a step that can be followed: %q", l.code, l.advice)
}

// summary returns the text before the code.
func (l listed) summary() string {
	summary, _, _ := strings.Cut(l.text, "["+l.code+"]")
	return summary
}

// named returns the hosts whose names are in text.
func (s *scene) named(text string) []*host {
	s.t.Helper()
	hosts := slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool { return !strings.Contains(text, h.name) })
	if len(hosts) == 0 {
		s.t.Fatalf("%q names no host", text)
	}
	return hosts
}

// find returns the first group of a pattern that must occur in text.
func (s *scene) find(pattern, text string) string {
	s.t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if match == nil {
		s.t.Fatalf("%q does not match %s", text, pattern)
	}
	return match[1]
}

func (s *scene) startHosts(l listed, _ []string) { s.boot(s.named(l.summary())...) }

// openPort deletes the rules for one port of the hosts that the advice names, on the hosts that the incident names.
func (s *scene) openPort(l listed, match []string) {
	targets := strings.ReplaceAll(match[2], "the other etcd members", fmt.Sprint(namesOf(s.hosts)))
	for _, target := range s.named(targets) {
		for _, h := range s.named(strings.ReplaceAll(l.summary()+match[2], "this host", s.console.name)) {
			h.run(fmt.Sprintf(`iptables -S | sed -n '/-d %s.* --dport %s /s/^-A/-D/p' | xargs -rL1 iptables`,
				target.address, match[1]))
		}
	}
}

// freeSpace deletes the large files of other users from the file system that the incident names.
func (s *scene) freeSpace(l listed, _ []string) {
	for _, h := range s.named(l.summary()) {
		h.run("find $(stat -c %m " + s.find(` (/\S+)`, l.summary()) + ") -xdev -ignore_readdir_race -user nobody -delete")
	}
}

// freePort fixes the only error that this operator recognizes: it ends the program that uses a port.
func (s *scene) freePort(l listed, _ []string) {
	port := s.find(`:(\d+): (?:another program uses the port|bind: address already in use)`, l.summary())
	for _, h := range s.named(l.summary()) {
		h.run("kill " + s.find(`pid=(\d+)`, h.run("ss -Hltnp sport = "+port)))
	}
}

func (s *scene) grantAccess(l listed, match []string) {
	for _, h := range s.named(l.summary()) {
		h.run("chown -R postgres " + match[1])
	}
}

func (s *scene) deleteLine(l listed, match []string) {
	for _, h := range s.named(l.summary()) {
		h.run("sed -i " + s.find(`, line (\d+)`, l.text) + "d " + s.find(`(/\S+), line`, l.text))
	}
	l.advice = match[1]
	s.follow(l)
}

func (s *scene) runSQL(l listed, match []string) {
	for _, h := range s.named(strings.ReplaceAll(match[1], "that member", l.summary())) {
		statements := match[3]
		if setting := match[2]; setting != "" {
			pattern := `(?s)` + strings.ReplaceAll(setting, ".", `:.*?\s`) + `: "(.*?)"`
			statements = strings.Replace(statements, "…", s.find(pattern, h.run("cat /etc/pgha/pgha.yml")), 1)
		}
		h.show("cd / && runuser -u postgres -- psql -X -v ON_ERROR_STOP=1 <<'END'\n" + statements + "\nEND")
	}
}

// runCommand runs the command on a terminal, and confirms if it prompts.
func (s *scene) runCommand(_ listed, match []string) {
	hosts := []*host{s.console}
	if match[1] != "" {
		hosts = s.named(match[1])
	}
	for _, h := range hosts {
		h.show(step{h, strings.ReplaceAll(match[2], "'", `'\''`)}.confirmed().command)
	}
}
