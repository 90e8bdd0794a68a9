//go:build integration && interop

package integration

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// TestVersions_Lifecycle tests cloning, a switchover, a failover with divergence and a restart with each PostgreSQL
// version under $PGHA_VERSIONS.
func TestVersions_Lifecycle(t *testing.T) { eachVersion(t, runLifecycle) }

// TestVersions_Subscriber tests logical slot failover with each version. From version 17, PostgreSQL synchronizes the
// slots to the standbys; before that, pgha does.
func TestVersions_Subscriber(t *testing.T) {
	eachVersion(t, func(t *testing.T, bin string) {
		o := logicalOptions(t)
		o.PostgresBin = bin
		nativeSync := filepath.Base(filepath.Dir(bin)) >= "17"
		if nativeSync {
			maps.Copy(o.Parameters, map[string]any{"sync_replication_slots": "on", "hot_standby_feedback": "on", "synchronized_standby_slots": "a,b,c"})
		}
		newScenario(t, o).checkLogicalConsumers(nativeSync)
	})
}

// TestVersions_Declaration tests declared roles and databases with each version. Version 15 changed the owner of the
// schema public, and version 16 changed memberships and CREATEROLE.
func TestVersions_Declaration(t *testing.T) {
	eachVersion(t, func(t *testing.T, bin string) {
		s := newScenario(t, cluster.Options{
			PostgresBin: bin, Names: []string{"a"}, TTL: longTTL,
			Config: func(_ string, config map[string]any) {
				config["pgha"] = map[string]any{"poolers": map[string]any{"user": "bouncer"}}
			},
		})
		s.applyConverges()
		s.applyMemberships()
		s.applyHostileScripts()
		s.expectCtl(1, s.applyArgs("roles:\n- name: bouncer"), `"bouncer": pgha manages this role`, "cluster.yaml:2)")
	})
}

// applyMemberships declares memberships of a role that a role with CREATEROLE has created and granted.
func (s *scenario) applyMemberships() {
	primary := s.waitStable()
	declare := func(ofManager, ofClerk string, flags ...string) []string {
		return s.applyArgs(fmt.Sprintf("roles: [{name: manager, createrole: true, in: [%s]}, {name: clerk, in: [%s]}]",
			ofManager, ofClerk), flags...)
	}
	const inherits = "SELECT pg_has_role('manager', 'team', 'USAGE') || ',' || pg_has_role('clerk', 'team', 'USAGE')"
	s.expectCtl(0, declare("", ""), "+ role manager: createrole")
	// From version 16, manager gets a membership in team only to administer it, and each grantor's grant is separate.
	s.execOn(primary, "SET ROLE manager; CREATE ROLE team; GRANT team TO clerk; RESET ROLE; GRANT team TO clerk")
	s.expectCtl(0, declare("", "team"), "Nothing to do")
	s.expectCtl(0, declare("", ""), "revoke membership in team")
	s.waitQuery(primary, inherits, "false,false")

	s.expectCtl(0, declare("team", ""), "grant membership in team")
	s.execOn(primary, "SET ROLE manager; GRANT team TO clerk")
	s.waitQuery(primary, inherits, "true,true")
	s.expectCtl(0, declare("", "team"), "revoke membership in team")
	s.waitQuery(primary, inherits, "false,true")
	s.expectCtl(0, declare("", "team", "--dry-run"))
	s.execOn(primary, "SET ROLE manager; REVOKE team FROM clerk; GRANT team TO clerk") // it still administers the role

	for _, name := range []string{"clerk", "team", "manager"} {
		s.expectCtl(0, s.applyArgs("roles: [{name: "+name+", state: absent}]", "--force"), "- role "+name)
	}
}

func eachVersion(t *testing.T, run func(t *testing.T, bin string)) {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(os.Getenv("PGHA_VERSIONS"), "*", "bin"))
	if err != nil || len(found) == 0 {
		t.Fatalf("no PostgreSQL installations under $PGHA_VERSIONS (run make versions): %v", err)
	}
	for _, bin := range found {
		t.Run(filepath.Base(filepath.Dir(bin)), func(t *testing.T) { run(t, bin) })
	}
}

func runLifecycle(t *testing.T, bin string) {
	t.Helper()
	s := newScenario(t, cluster.Options{
		PostgresBin: bin, HAProxy: true, Network: cluster.Namespaces, TTL: 8 * time.Second,
		Parameters: map[string]any{"autovacuum": "off"}, // so that only the clients commit transactions
	})
	s.step("switchover", func(s *scenario) { s.switchTo(s.Others(s.waitStable())[0]) })
	s.step("a diverged primary fails and rejoins", func(s *scenario) {
		l := s.diverge()
		s.must(l.old.Start())
		s.waitStable()
		s.checkRejoined(l)
		if !l.old.Logged("job completed", `"rewind"`) {
			s.Errorf("%s did not rejoin with pg_rewind\n%s", l.old.Name, s.Dump(s.ctx))
		}
	})
	s.step("a setting that requires a restart", func(s *scenario) {
		s.patch(parameters(map[string]any{"max_connections": 60}))
		s.ctl("restart", "--force", "--wait")
		for _, m := range s.Members {
			s.waitSetting(m, "max_connections", "60")
		}
	})
	s.step("bin_dir temporarily points to another major version", func(s *scenario) {
		m, version, other := s.Others(s.waitStable())[0], filepath.Base(filepath.Dir(bin)), "15"
		if version == other {
			other = "17"
		}
		useBinDir := func(dir string) {
			s.must(m.Stop(s.ctx))
			s.must(m.Reconfigure(func(file map[string]any) { file["postgresql"].(map[string]any)["bin_dir"] = dir }))
			s.must(m.Start())
		}
		dir := filepath.Join(os.Getenv("PGHA_VERSIONS"), other, "bin")
		useBinDir(dir)
		s.waitProblem(m, fmt.Sprintf("it requires PostgreSQL %s, but %s/postgres is version %s: point postgresql.bin_dir at version %[1]s", version, dir, other))
		useBinDir(bin)
		s.waitStable()
		if m.Logged("job started", `"clone"`) || m.Logged("job started", `"rewind"`) {
			s.Errorf("%s was recloned or rewound\n%s", m.Name, s.Dump(s.ctx))
		}
	})
	for _, m := range s.Members { // look for queries that use a view or function that this version lacks
		log, err := os.ReadFile(filepath.Join(m.StateDir(), "postgres.log"))
		s.must(err)
		if refused := regexp.MustCompile(`ERROR:.*(does not exist|syntax|unrecognized|denied).*\n.*`).FindAllString(string(log), -1); len(refused) > 0 {
			t.Errorf("PostgreSQL on %s rejected queries: %q", m.Name, slices.Compact(refused))
		}
	}
}
