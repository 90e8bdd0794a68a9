//go:build integration && upgrades

package release

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/test/cluster"
)

const (
	configFile      = "/etc/pgha/pgha.yml"
	declarationFile = "/etc/objects.yml" // pghactl finds no default if /etc/pgha has a second file
)

// release is an earlier version, with the way in which its manual has operators keep their own settings.
type release struct {
	commit string
	// customize adds a tag, a variable of the poolers, and declarationFile. It declares settings, which is YAML.
	customize func(s *site, m *cluster.Machine, settings string)
}

func releases() []release {
	const tags, variable = "tags: {rack: r1}\n", "PGHA_POOLER_POOL_MODE=session\n"
	return []release{{"e15594b0", func(s *site, m *cluster.Machine, settings string) {
		s.write(m, declarationFile, "roles: [{name: first}]\nsettings: "+settings+"\n")
		s.write(m, configFile, s.read(m, configFile)+"  declaration: "+declarationFile+"\n"+tags)
		s.write(m, "/etc/pgha/pooler.env", s.read(m, "/etc/pgha/pooler.env")+variable)
	}}, {"f1ef96ab", func(s *site, m *cluster.Machine, settings string) {
		s.write(m, declarationFile, "roles: [{name: first}]\n")
		s.write(m, "/etc/pgha/pgha.local.yml", tags+"pgha: {declaration: "+declarationFile+", declared: "+settings+"}\n")
		s.write(m, "/etc/pgha/pooler.local.env", variable)
	}}}
}

func TestRelease_UpgradeOfLivingCluster(t *testing.T) {
	builds := os.Getenv("PGHA_RELEASES")
	if builds == "" {
		t.Fatal("PGHA_RELEASES is not set: run make release-upgrade")
	}
	for _, r := range releases() {
		t.Run(r.commit, func(t *testing.T) { upgradeCluster(newSite(t, "a", "b", "c", "d", "e"), r, builds) })
	}
}

func upgradeCluster(s *site, r release, builds string) {
	current, err := cluster.BinDir()
	s.must(err)
	a, b, c, d, e := s.Machines[0], s.Machines[1], s.Machines[2], s.Machines[3], s.Machines[4]
	oldToken := s.createCluster(r, filepath.Join(builds, r.commit), a, b, c)
	w := s.startWriter(a, b, c, d)

	// The old release records a backup, a change of the settings and a switchover.
	s.awaitOutput(a, `\d{8}-\d{6}F`, "pghactl", "backup", "list")
	s.awaitWrites(w, 150) // a recovery window begins a second or two after the backup
	backedUp, restorePoint := w.rows(), time.Now().UTC()
	s.awaitWrites(w, 50)
	s.run(a, "pghactl", "edit-config", "--force", "-p", "lock_timeout=61s")
	leader := s.leader(a, b, c)
	standbys := slices.DeleteFunc([]*cluster.Machine{a, b, c}, func(m *cluster.Machine) bool { return m == leader })
	former, leader, other := leader, standbys[0], standbys[1]
	s.run(a, "pghactl", "switchover", "--force", "--candidate", leader.Name)
	s.awaitWhole(leader, a, b, c)

	// Old members keep writing their formats after the first upgraded member has copied them.
	s.upgrade(former, current)
	s.awaitWhole(leader, a, b, c)
	s.awaitOutput(former, "lock_timeout", "pghactl", "history")
	s.run(other, "pghactl", "edit-config", "--force", "-p", "deadlock_timeout=2s")
	s.run(other, "pghactl", "switchover", "--force", "--candidate", other.Name)
	for _, m := range []*cluster.Machine{leader, other} {
		s.awaitWhole(other, a, b, c)
		s.awaitWrites(w, 10)
		s.upgrade(m, current)
	}
	s.awaitWhole(other, a, b, c)
	s.checkOwnSettings(other, a, b, c)

	// A new host replaces a lost one.
	s.must(former.PowerOff(s.Context()))
	s.install(d, current)
	s.awaitWhole(other, leader, other)
	s.start(d, s.initialize(d, "--join", "--token", oldToken, "--replace", former.Name).Units...)
	s.awaitWhole(other, leader, other, d)
	s.awaitWrites(w, 10)
	w.stop()
	if n := s.countRows(d, w.rows()); n != len(w.rows()) {
		s.Errorf("%d of %d acknowledged rows are left", n, len(w.rows()))
	}
	s.checkHistory(d, former.Name+" -> "+leader.Name, leader.Name+" -> "+other.Name)

	// The old token and the old backup recreate the cluster.
	for _, m := range []*cluster.Machine{leader, other, d} {
		s.must(m.PowerOff(s.Context()))
	}
	s.install(e, current)
	s.start(e, s.initialize(e, "--restore", "--force", "--token", oldToken, "--hosts", e.Address, "--backup", s.backups,
		"--to-time", restorePoint.Format("2006-01-02 15:04:05.000000-07")).Units...)
	if n := s.countRows(e, backedUp); n != len(backedUp) {
		s.Errorf("the restore has %d of %d rows", n, len(backedUp))
	}
	if s.countRows(e, w.rows()) == len(w.rows()) {
		s.Error("the restore has not stopped before the upgrade")
	}
	if s.read(e, "/etc/pgha/ca.crt") != s.read(a, "/etc/pgha/ca.crt") {
		s.Error("the restored cluster has another CA")
	}
	s.awaitOutput(e, "work_mem: 7MB", "pghactl", "show-config")
}

// createCluster sets up a cluster with the programs in dir, and returns its token.
func (s *site) createCluster(r release, dir string, machines ...*cluster.Machine) (token string) {
	settings := fmt.Sprintf("{synchronous_mode: quorum, postgresql: {parameters: {work_mem: 7MB}}, pgha: {backup: {to: %q}}}",
		s.backups)
	var first initResult
	for i, m := range machines {
		s.install(m, dir)
		if i == 0 {
			first = s.initialize(m, "--hosts", addresses(machines), "--pooler", "--backup", s.backups)
		} else {
			s.initialize(m, "--token", first.Token)
		}
		r.customize(s, m, settings)
	}
	s.password = first.Password
	for _, m := range machines {
		s.start(m, first.Units...)
	}
	s.awaitWhole(s.leader(machines...), machines...)
	return first.Token
}

func (s *site) leader(machines ...*cluster.Machine) (leader *cluster.Machine) {
	s.await("a leader", func(ctx context.Context) error {
		for _, leader = range machines {
			var status struct{ Role, State string }
			body, _ := s.get(ctx, leader, "/patroni") // a member that does not respond is not the leader
			if json.Unmarshal(body, &status) == nil && status.Role == "primary" && status.State == "running" {
				return nil
			}
		}
		return fmt.Errorf("none of %s is the primary", addresses(machines))
	})
	return leader
}

// upgrade takes the steps of the manual on one host.
func (s *site) upgrade(m *cluster.Machine, programs string) {
	s.install(m, programs)
	version := strings.Fields(s.run(m, "pgha-agent", "--version"))[1]
	s.must(m.SignalUnit("pgha-agent", unix.SIGUSR1))
	s.await("the new agent on "+m.Name, func(ctx context.Context) error {
		body, err := s.get(ctx, m, "/patroni")
		if err == nil && !bytes.Contains(body, []byte(`"`+version+`"`)) {
			err = fmt.Errorf("it reports %s", body)
		}
		return err
	})
	if out := s.run(m, "sh", "-c", "pgha-agent init 2>&1"); strings.Contains(out, "was edited") {
		s.Errorf("init on %s:\n%s", m.Name, out)
	}
	s.restart(m, "pgha-etcd")
	s.restart(m, "pgha-proxy", "pgha-pooler", "pgha-pooler-read")
	s.exec(m, 6432, "SELECT FROM written LIMIT 1")
	s.exec(m, 6433, "SELECT FROM written LIMIT 1")
}

// checkOwnSettings replaces the declaration by one without settings, and checks that the operator's settings remain.
func (s *site) checkOwnSettings(leader *cluster.Machine, members ...*cluster.Machine) {
	for _, m := range members {
		s.write(m, declarationFile, "roles: [{name: first}, {name: second}]\n")
		s.must(m.SignalUnit("pgha-agent", unix.SIGHUP))
		s.awaitOutput(m, "rack: r1", "pgha-agent", "--validate-config", "--print", configFile)
		if got := s.read(m, "/etc/pgha/pooler.local.env"); got != "PGHA_POOLER_POOL_MODE=session\n" {
			s.Errorf("%s has the variables %q", m.Name, got)
		}
	}
	s.exec(leader, 5000, "SELECT 'second'::regrole")
	settings := s.run(leader, "pghactl", "show-config")
	for _, want := range []string{`(?m)^synchronous_mode: quorum`, `(?m)^    work_mem: 7MB`, `(?m)^    to: ` + s.backups} {
		if !regexp.MustCompile(want).MatchString(settings) {
			s.Errorf("the settings lack %s:\n%s", want, settings)
		}
	}
}

// checkHistory checks the records from before and during the upgrade.
func (s *site) checkHistory(m *cluster.Machine, switchovers ...string) {
	var log history.Log
	s.must(json.Unmarshal([]byte(s.run(m, "pghactl", "store", "get", string(history.Key))), &log))
	text := s.run(m, "pghactl", "history")
	s.Log(text)
	for _, want := range []string{
		"switchover: " + switchovers[0], "switchover: " + switchovers[1], "lock_timeout", "deadlock_timeout: ",
	} {
		if n := len(regexp.MustCompile(`\b`+want).FindAllString(text, -1)); n != 1 {
			s.Errorf("the history has %q %d times, want once", want, n)
		}
	}
	// The first primary has committed alone until the standbys were cloned.
	if len(log.Unprotected) == 0 || log.Unprotected[0].EndedBy != history.EndedByStandby {
		s.Errorf("got the unprotected periods %+v, want that of the bootstrap", log.Unprotected)
	}
	keys := s.run(m, "pghactl", "store", "list")
	if left := regexp.MustCompile(`pgha/(audit|role_changes|unprotected|interruptions|lost/)`).FindString(keys); left != "" {
		s.Errorf("the store still has %s", left)
	}
}
