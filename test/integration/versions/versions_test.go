//go:build integration && interop

package versions

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/wal"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestVersions_Lifecycle tests cloning, a switchover, a failover with divergence and a restart with each PostgreSQL
// version under $PGHA_VERSIONS.
func TestVersions_Lifecycle(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, bin string) { runLifecycle(t, bin, "") })
}

// TestVersions_UnknownControlLayout runs the same steps with an agent that knows no layout of pg_control, like today's
// agent with a future PostgreSQL.
func TestVersions_UnknownControlLayout(t *testing.T) {
	t.Parallel()
	source, err := filepath.Abs("../../../internal/postgres/wal/control.go")
	text, err2 := os.ReadFile(source)
	dir := pgtest.Dir(t)
	changed, overlay, agent := filepath.Join(dir, "control.go"), filepath.Join(dir, "overlay.json"), filepath.Join(dir, "pgha-agent")
	if err := errors.Join(err, err2,
		os.WriteFile(changed, bytes.Replace(text, []byte("switch version {"), []byte("switch -version {"), 1), 0o600),
		os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace": {%q: %q}}`, source, changed), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	build := exec.CommandContext(t.Context(), "go", "build", "-overlay", overlay, "-o", dir+"/",
		"../../../cmd/pgha-agent", "../../../cmd/pgha-fencer")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("could not build the agent: %v\n%s", err, out)
	}
	if err := harness.BuildModule(dir); err != nil {
		t.Fatal(err)
	}
	runLifecycle(t, versionBin("19"), agent)
}

// TestVersions_Postgres19 tests what pgha does for the features that version 19 added.
func TestVersions_Postgres19(t *testing.T) {
	t.Parallel()
	o := harness.LogicalOptions(t)
	o.PostgresBin, o.Parameters = versionBin("19"), map[string]any{"log_checkpoints": "on", "wal_level": "replica"}
	s := harness.New(t, o)
	s.Step("REPACK keeps its temporary slot", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.SQL(primary, "CREATE TABLE packed (id int PRIMARY KEY)")
		// The slot exists for as long as it waits for this transaction.
		open, err := pgx.Connect(s.Ctx, primary.DSN())
		s.Must(err)
		defer open.Close(s.Ctx)
		_, err = open.Exec(s.Ctx, "BEGIN; SELECT pg_current_xact_id()")
		s.Must(err)
		repack, err := pgx.Connect(s.Ctx, primary.DSN())
		s.Must(err)
		defer repack.Close(s.Ctx)
		result := repack.PgConn().Exec(s.Ctx, "REPACK (CONCURRENTLY) packed")
		const slots = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'"
		s.WaitQuery(primary, slots+" AND temporary", "1")
		s.Patch(map[string]any{"slots": map[string]any{"other": map[string]any{"type": "physical"}}})
		for _, m := range s.Members {
			s.WaitSlot(m, "other", "true")
			s.WaitQuery(m, slots, map[bool]string{true: "1", false: "0"}[m == primary])
		}
		_, err = open.Exec(s.Ctx, "COMMIT")
		s.Must(errors.Join(err, result.Close()))
	})
	s.Step("a switchover writes unlogged tables before the shutdown", func(s *harness.Scenario) {
		old := s.WaitStable()
		flushes := func() int {
			log, err := os.ReadFile(filepath.Join(old.StateDir(), "postgres.log"))
			s.Must(err)
			return len(regexp.MustCompile(`checkpoint starting: .*flush-unlogged`).FindAll(log, -1))
		}
		before := flushes()
		s.SwitchTo(s.Others(old)[0])
		if flushes() == before {
			s.Errorf("%s logged no checkpoint with flush-unlogged", old.Name)
		}
	})
	s.Step("a clone keeps pg_hosts.conf", func(s *harness.Scenario) {
		check := markHostsFiles(s)
		m := s.Others(s.WaitStable())[0]
		ctl(s, "reinit", s.Options.Scope, m.Name, "--force", "--wait")
		s.WaitStable()
		if check(m); !m.Reported(cluster.JobCompleted("clone")) {
			s.Errorf("%s was not cloned", m.Name)
		}
	})
	s.Step("logical slots with wal_level replica", func(s *harness.Scenario) {
		s.WaitSetting(s.WaitStable(), "wal_level", "replica")
		s.CheckLogicalConsumers(false)
	})
}

// markHostsFiles gives each member a pg_hosts.conf of its own. check fails if a member no longer has it.
func markHostsFiles(s *harness.Scenario) (check func(*cluster.Member)) {
	path := func(m *cluster.Member) string { return filepath.Join(m.DataDir(), "pg_hosts.conf") }
	s.WaitStable()
	for _, m := range s.Members {
		s.Must(os.WriteFile(path(m), []byte("# "+m.Name+"\n"), 0o600))
		pgtest.Chown(s.T, path(m))
	}
	return func(m *cluster.Member) {
		s.Helper()
		if got, err := os.ReadFile(path(m)); string(got) != "# "+m.Name+"\n" {
			s.Errorf("pg_hosts.conf of %s: %q, %v", m.Name, got, err)
		}
	}
}

// checkControl compares pgha's two readers of pg_control on a stopped member.
func checkControl(s *harness.Scenario, m *cluster.Member, bin string, state wal.ControlState) {
	s.Helper()
	native, err := wal.ReadControl(m.DataDir())
	s.Must(err)
	printed, err := wal.ParseControldata(pgtest.Run(s.T, filepath.Join(bin, "pg_controldata"), m.DataDir()), "")
	if err != nil || printed != native || native.State != state {
		s.Errorf("pg_control of %s, which should be %s: %+v\npg_controldata: %+v, %v", m.Name, state, native, printed, err)
	}
}

func versionBin(major string) string { return filepath.Join(os.Getenv("PGHA_VERSIONS"), major, "bin") }

// TestVersions_Subscriber tests logical slot failover with each version. From version 17, PostgreSQL synchronizes the
// slots to the standbys; before that, pgha does.
func TestVersions_Subscriber(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, bin string) {
		o := harness.LogicalOptions(t)
		o.PostgresBin = bin
		nativeSync := filepath.Base(filepath.Dir(bin)) >= "17"
		if nativeSync {
			maps.Copy(o.Parameters, map[string]any{"sync_replication_slots": "on", "hot_standby_feedback": "on", "synchronized_standby_slots": "a,b,c"})
		}
		harness.New(t, o).CheckLogicalConsumers(nativeSync)
	})
}

// TestVersions_Declaration tests declared roles and databases with each version. Version 15 changed the owner of the
// schema public, and version 16 changed memberships and CREATEROLE.
func TestVersions_Declaration(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, bin string) {
		s := harness.New(t, cluster.Options{
			PostgresBin: bin, Names: harness.OnlyPrimary(),
			Config: func(_ string, file map[string]any) {
				cluster.Section(file, "pgha", "poolers")["user"] = "bouncer"
			},
		})
		s.ApplyConverges()
		applyMemberships(s)
		s.ApplyHostileScripts()
		s.ExpectCtl(1, s.ApplyArgs("roles:\n- name: bouncer"), `"bouncer": pgha manages this role`, "cluster.yaml:2)")
	})
}

// applyMemberships declares memberships of a role that a role with CREATEROLE has created and granted.
func applyMemberships(s *harness.Scenario) {
	primary := s.WaitStable()
	declare := func(ofManager, ofClerk string, flags ...string) []string {
		return s.ApplyArgs(fmt.Sprintf("roles: [{name: manager, createrole: true, in: [%s]}, {name: clerk, in: [%s]}]",
			ofManager, ofClerk), flags...)
	}
	const inherits = "SELECT pg_has_role('manager', 'team', 'USAGE') || ',' || pg_has_role('clerk', 'team', 'USAGE')"
	s.ExpectCtl(0, declare("", ""), "+ role manager: createrole")
	// From version 16, manager gets a membership in team only to administer it, and each grantor's grant is separate.
	s.ExecOn(primary, "SET ROLE manager; CREATE ROLE team; GRANT team TO clerk; RESET ROLE; GRANT team TO clerk")
	s.ExpectCtl(0, declare("", "team"), "Nothing to do")
	s.ExpectCtl(0, declare("", ""), "revoke membership in team")
	s.WaitQuery(primary, inherits, "false,false")

	s.ExpectCtl(0, declare("team", ""), "grant membership in team")
	s.ExecOn(primary, "SET ROLE manager; GRANT team TO clerk")
	s.WaitQuery(primary, inherits, "true,true")
	s.ExpectCtl(0, declare("", "team"), "revoke membership in team")
	s.WaitQuery(primary, inherits, "false,true")
	s.ExpectCtl(0, declare("", "team", "--dry-run"))
	s.ExecOn(primary, "SET ROLE manager; REVOKE team FROM clerk; GRANT team TO clerk") // it still administers the role

	for _, name := range []string{"clerk", "team", "manager"} {
		s.ExpectCtl(0, s.ApplyArgs("roles: [{name: "+name+", state: absent}]", "--force"), "- role "+name)
	}
}

func eachVersion(t *testing.T, run func(t *testing.T, bin string)) {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(os.Getenv("PGHA_VERSIONS"), "*", "bin"))
	if err != nil || len(found) == 0 {
		t.Fatalf("no PostgreSQL installations under $PGHA_VERSIONS (run make versions): %v", err)
	}
	for _, bin := range found {
		t.Run(filepath.Base(filepath.Dir(bin)), func(t *testing.T) {
			t.Parallel()
			run(t, bin)
		})
	}
}

// runLifecycle uses the given agent program, or the usual one if that is empty.
func runLifecycle(t *testing.T, bin, agent string) {
	t.Helper()
	s := harness.New(t, cluster.Options{
		PostgresBin: bin, Agent: agent, HAProxy: true, Network: cluster.Namespaces,
		// Only an asynchronous primary diverges with acknowledged rows, and its successor waits for the lease.
		Mode: cluster.Asynchronous, TTL: 8 * time.Second,
		Parameters: map[string]any{"autovacuum": "off"}, // so that only the clients commit transactions
	})
	for _, m := range s.Members {
		if used := m.Logged("reading pg_control with pg_controldata"); used != (agent != "") {
			t.Errorf("%s used pg_controldata: %t", m.Name, used)
		}
	}
	s.Step("switchover", func(s *harness.Scenario) { s.SwitchTo(s.Others(s.WaitStable())[0]) })
	s.Step("a diverged primary fails and rejoins", func(s *harness.Scenario) {
		checkHosts := markHostsFiles(s)
		l := s.Diverge()
		checkControl(s, l.Old, bin, wal.InProduction)
		s.Must(l.Old.PowerOn(s.Ctx))
		s.WaitStable()
		s.CheckRejoined(l)
		checkHosts(l.Old)
		if !l.Old.Reported(cluster.JobCompleted("rewind")) {
			s.Errorf("%s did not rejoin with pg_rewind\n%s", l.Old.Name, s.Dump(s.Ctx))
		}
	})
	s.Step("a setting that requires a restart", func(s *harness.Scenario) {
		s.Patch(harness.Parameters(map[string]any{"max_connections": 60}))
		ctl(s, "restart", "--force", "--wait")
		for _, m := range s.Members {
			s.WaitSetting(m, "max_connections", "60")
		}
	})
	s.Step("bin_dir temporarily points to another major version", func(s *harness.Scenario) {
		m, version, other := s.Others(s.WaitStable())[0], filepath.Base(filepath.Dir(bin)), "15"
		if version == other {
			other = "17"
		}
		useBinDir := func(dir string) {
			s.Must(m.Stop(s.Ctx))
			checkControl(s, m, bin, wal.ShutDownInRecovery)
			s.Must(m.Reconfigure(func(file map[string]any) { file["postgresql"].(map[string]any)["bin_dir"] = dir }))
			s.Must(m.Start())
		}
		dir := versionBin(other)
		useBinDir(dir)
		want := fmt.Sprintf("it requires PostgreSQL %s, but %s/postgres is version %s: point postgresql.bin_dir at version %[1]s", version, dir, other)
		if agent != "" { // it needs that directory's pg_controldata first
			want = fmt.Sprintf("it is version %s, but the data requires %s: check postgresql.bin_dir", other, version)
		}
		s.WaitProblem(m, want)
		useBinDir(bin)
		s.WaitStable()
		if m.Reported(cluster.JobStarted("clone")) || m.Reported(cluster.JobStarted("rewind")) {
			s.Errorf("%s was recloned or rewound\n%s", m.Name, s.Dump(s.Ctx))
		}
	})
	var unknown []string
	for name := range strings.FieldsSeq(s.SQL(s.WaitStable(), "SELECT string_agg(name, ' ') FROM pg_settings")) {
		if !(config.Parameter{Name: name}).Known() {
			unknown = append(unknown, name)
		}
	}
	if len(unknown) > 0 {
		t.Errorf("parameters missing from internal/config/gucnames.go: %s", unknown)
	}
	for _, m := range s.Members {
		const maxLocks = "SELECT setting || ' ' || boot_val FROM pg_settings WHERE name = 'max_locks_per_transaction'"
		if got, want, _ := strings.Cut(s.SQL(m, maxLocks), " "); got != want {
			t.Errorf("max_locks_per_transaction on %s is %s, but PostgreSQL's default is %s", m.Name, got, want)
		}
		// Look for queries that use a view or function that this version lacks.
		log, err := os.ReadFile(filepath.Join(m.StateDir(), "postgres.log"))
		s.Must(err)
		if refused := regexp.MustCompile(`ERROR:.*(does not exist|syntax|unrecognized|denied).*\n.*`).FindAllString(string(log), -1); len(refused) > 0 {
			t.Errorf("PostgreSQL on %s rejected queries: %q", m.Name, slices.Compact(refused))
		}
	}
}
