//go:build integration && upgrades

package majorupgrade

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// upgradeTimeout is an upper bound for one step of an upgrade on a busy machine.
const upgradeTimeout = 4 * time.Minute

// The newest pair of versions, which most upgrade tests use.
const previousMajor, newestMajor = "18", "19"

// majorBin returns the real programs of a major version.
func majorBin(t *testing.T, major string) string {
	t.Helper()
	bin := filepath.Join(os.Getenv("PGHA_VERSIONS"), major, "bin")
	if _, err := os.Stat(filepath.Join(bin, "pg_upgrade")); err != nil {
		t.Fatalf("no PostgreSQL %s under $PGHA_VERSIONS (run make upgrade-test): %v", major, err)
	}
	return bin
}

// upgradeScenario is a cluster whose upgrade can be held, or made to fail, at named steps.
type upgradeScenario struct {
	*harness.Scenario
	dir      string
	from, to string
}

// newUpgradeScenario wraps the real programs in scripts that block while a file with the name of a step exists.
func newUpgradeScenario(t *testing.T, from, to string, o cluster.Options) *upgradeScenario {
	t.Helper()
	dir := pgtest.Dir(t)
	gate := func(step string) string {
		return fmt.Sprintf(`while test -e %[1]s; do touch %[1]s.reached; sleep 0.05; done; test ! -e %[1]s.fail || `+
			`{ echo "injected failure" >&2; exit 1; }`, filepath.Join(dir, step))
	}
	// Before each clone, the agent tests the options without a server. The clone itself is suspended once it has received
	// its first files. Its rate is limited, so that it cannot complete before that.
	clone := `case "$*" in *host=/nonexistent*) ` + gate("preflight") + `; exec REAL "$@" ;; --pgdata=*) ;; ` +
		`*) exec REAL "$@" ;; esac; test -e ` + filepath.Join(dir, "clone") + ` || exec REAL "$@"; ` +
		`REAL "$@" --max-rate=4M & while kill -0 $! && test ! -e "${1#--pgdata=}/base"; do sleep 0.05; done; ` +
		`kill -STOP $! && { ` + gate("clone") + `; kill -CONT $!; }; wait $!`
	scripts := map[string]string{
		to + "/bin/pg_upgrade": `case "$*" in *--check*) ` + gate("check") + `; exec REAL "$@" ;; esac; ` +
			gate("moved") + `; REAL "$@" || exit; ` + gate("linked"),
		to + "/bin/pg_restore": `case "$*" in -V) ;; *upgrade-trial*) ` + gate("rehearsal") + ` ;; *) ` + gate("schema") + ` ;; esac; ` +
			`exec REAL "$@"`,
		to + "/bin/pg_dump": `case "$*" in *upgrade-trial*dbname=*postgres*) ` + gate("dump") + ` ;; esac; ` +
			`exec REAL "$@"`,
		to + "/bin/pg_ctl":          `test "$1" != stop || test ! -e old || { ` + gate("verify") + `; }; exec REAL "$@"`,
		to + "/bin/vacuumdb":        `case "$*" in *in-stages*) ` + gate("analyze") + ` ;; esac; exec REAL "$@"`,
		to + "/bin/pg_basebackup":   clone,
		from + "/bin/pg_basebackup": clone,
		"before_stop":               gate("stop"),
		"pre_promote":               gate("promote"),
	}
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, major := range []string{from, to} {
		must(os.MkdirAll(filepath.Join(dir, major, "bin"), 0o755))
		bin := majorBin(t, major)
		programs, err := os.ReadDir(bin)
		must(err)
		for _, p := range programs {
			if name, path := major+"/bin/"+p.Name(), filepath.Join(bin, p.Name()); scripts[name] == "" {
				must(os.Symlink(path, filepath.Join(dir, name)))
			} else {
				scripts[name] = strings.ReplaceAll(scripts[name], "REAL", path)
			}
		}
	}
	for name, text := range scripts {
		must(pgtest.WriteProgram(filepath.Join(dir, name), []byte("#!/bin/sh\n"+text+"\n")))
	}
	configure := o.Config
	o.PostgresBin = filepath.Join(dir, from, "bin")
	o.Idle = true
	o.Config = func(name string, config map[string]any) {
		section := config["postgresql"].(map[string]any)
		section["before_stop"], section["pre_promote"] = filepath.Join(dir, "before_stop"), filepath.Join(dir, "pre_promote")
		if configure != nil {
			configure(name, config)
		}
	}
	s := &upgradeScenario{harness.New(t, o), dir, from, to}
	s.Must(s.StartAll())
	waitSettled(s.Scenario)
	return s
}

// waitSettled is like WaitStable, but allows the time for clones.
func waitSettled(s *harness.Scenario) *cluster.Member {
	s.Helper()
	primary, err := s.WaitReady(s.Ctx, upgradeTimeout)
	s.Must(err)
	return primary
}

// hold blocks the given steps until release is called.
func (s *upgradeScenario) hold(steps ...string) {
	for _, step := range steps {
		s.Must(os.RemoveAll(filepath.Join(s.dir, step+".reached")))
		s.Must(os.WriteFile(filepath.Join(s.dir, step), nil, 0o644))
	}
}

func (s *upgradeScenario) release(step string) { s.Must(os.Remove(filepath.Join(s.dir, step))) }

func (s *upgradeScenario) waitHeld(step string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, upgradeTimeout, "the step "+step, func(context.Context) (bool, string) {
		_, err := os.Stat(filepath.Join(s.dir, step+".reached"))
		return err == nil, fmt.Sprint(err)
	}))
}

// requireAt fails unless the leader's files and server show that the upgrade is at the step. A wrapper's report is not
// enough, because a program may be called for other reasons, or on another member.
func (s *upgradeScenario) requireAt(leader *cluster.Member, step string) {
	s.Helper()
	const (
		record, oldData, newData = "state/upgrade.json", "state/upgrade/old/", "state/upgrade/new/"
		linked, newServer        = oldData + "global/pg_control.old", newData + "postmaster.pid"
		primary                  = "SELECT left(current_setting('server_version_num'), 2) || pg_is_in_recovery()"
	)
	want := map[string]struct {
		present, absent []string
		query, result   string
	}{
		"check":     {[]string{newData + "PG_VERSION"}, []string{record}, primary, s.from + "false"},
		"rehearsal": {[]string{"state/upgrade-trial/new/postmaster.pid"}, []string{record}, primary, s.from + "false"},
		"stop":      {[]string{newData + "PG_VERSION"}, []string{record}, primary, s.from + "false"},
		"moved":     {present: []string{record, oldData + "global/pg_control"}, absent: []string{"data/PG_VERSION", newServer}},
		"schema":    {present: []string{record, oldData + "global/pg_control", newServer}},
		"linked":    {present: []string{record, linked}, absent: []string{newServer}},
		"verify":    {present: []string{record, linked, newServer}},
		"promote":   {nil, []string{record, oldData}, primary, s.to + "true"},
		"analyze":   {nil, []string{record, oldData}, primary, s.to + "false"},
		"clone": {
			query: "SELECT string_agg(phase, ',') FROM pg_stat_progress_basebackup", result: "streaming database files",
		},
	}[step]
	roots := strings.NewReplacer("state/", leader.StateDir()+"/", "data/", leader.DataDir()+"/")
	for _, name := range slices.Concat(want.present, want.absent) {
		if _, err := os.Stat(roots.Replace(name)); (err == nil) != slices.Contains(want.present, name) {
			s.Fatalf("%s is not at the step %q: %s: error %v", leader.Name, step, name, err)
		}
	}
	if want.query != "" {
		s.WaitQuery(leader, want.query, want.result)
	}
	if step == "stop" && !leader.Logged("major upgrade step started", "stopping PostgreSQL") {
		s.Fatalf("%s is stopping, but not for the upgrade", leader.Name)
	}
}

// waitOperations waits until no operation is pending or running.
func waitOperations(s *harness.Scenario) {
	s.Helper()
	var last time.Time
	status := ""
	s.Must(s.WaitFor(s.Ctx, upgradeTimeout, "the end of all operations", func(context.Context) (bool, string) {
		if time.Since(last) < 500*time.Millisecond { // each listing starts a process
			return false, status
		}
		out, err := s.Pghactl("operations", "list")
		last, status = time.Now(), out
		return err == nil && !strings.Contains(out, "running") && !strings.Contains(out, "pending"), out
	}))
}

// waitVersion waits until all members run the major version and stream from one primary, which it returns. No member
// may keep files of the upgrade.
func waitVersion(s *harness.Scenario, major string) *cluster.Member {
	s.Helper()
	for _, m := range s.Members {
		s.Must(s.WaitFor(s.Ctx, upgradeTimeout, "PostgreSQL "+major+" on "+m.Name, func(ctx context.Context) (bool, string) {
			got, err := m.SQL(ctx, "SELECT left(current_setting('server_version_num'), 2)")
			return got == major, fmt.Sprint(got, err)
		}))
	}
	waitOperations(s)
	for _, m := range s.Members {
		for _, name := range []string{"upgrade", "upgrade.json", "upgrade-trial"} {
			if _, err := os.Stat(filepath.Join(m.StateDir(), name)); err == nil {
				s.Errorf("%s keeps %s in its state directory", m.Name, name)
			}
		}
		if m.Reported(cluster.Rule("guard.refused")) {
			s.Errorf("the guard refused a plan on %s\n%s", m.Name, s.Dump(s.Ctx))
		}
	}
	return waitSettled(s)
}

// upgradeFails runs pghactl upgrade, which must fail with all the given texts.
func upgradeFails(s *harness.Scenario, args string, want ...string) {
	s.Helper()
	out, err := s.Pghactl(append([]string{"upgrade"}, strings.Fields(args)...)...)
	s.Logf("pghactl upgrade %s:\n%s", args, out)
	for _, text := range want {
		if err == nil || !strings.Contains(out, text) {
			s.Errorf("pghactl upgrade %s: error %v, want a failure with %q", args, err, text)
		}
	}
}

// upgradeSucceeds runs pghactl upgrade, and returns its output.
func upgradeSucceeds(s *harness.Scenario, args string) string {
	s.Helper()
	out, err := s.Pghactl(append([]string{"upgrade"}, strings.Fields(args)...)...)
	s.Logf("pghactl upgrade %s:\n%s", args, out)
	if err != nil {
		s.Fatalf("pghactl upgrade %s: %v\n%s", args, err, s.Dump(s.Ctx))
	}
	return out
}
