//go:build integration && interop

package interop

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// backRest is a pgBackRest repository, configured with the example in the documentation. Only the paths and the
// recovery target are substituted.
type backRest struct{ dir, conf, example, restoreExample string }

func newBackRest(t *testing.T) backRest {
	t.Helper()
	root, err := cluster.RepoRoot()
	if err != nil {
		t.Fatal(err)
	}
	document, err := os.ReadFile(filepath.Join(root, "docs", "how-to", "backup-tools.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(document), "\n## pgBackRest\n")
	nextBlock := func(language string) string {
		_, rest, found := strings.Cut(text, "```"+language+"\n")
		if !found {
			t.Fatalf("docs/how-to/backup-tools.md has no %s block for pgBackRest", language)
		}
		inside, rest, _ := strings.Cut(rest, "```")
		text = rest
		return inside
	}
	return backRest{
		dir: pgtest.Dir(t), conf: nextBlock("ini"), example: nextBlock("yaml"), restoreExample: nextBlock("yaml"),
	}
}

// mustReplace replaces a placeholder in the documented example, and fails the test if the placeholder is missing.
func mustReplace(t *testing.T, text, old, by string) string {
	t.Helper()
	if !strings.Contains(text, old) {
		t.Fatalf("the documented example does not contain %q:\n%s", old, text)
	}
	return strings.ReplaceAll(text, old, by)
}

func (b backRest) file(scope, member string) string {
	return filepath.Join(b.dir, scope+"-"+member+".conf")
}

// options returns the options for a cluster that uses the documented example. If point is empty, the cluster is created
// with initdb instead of being restored.
func (b backRest) options(t *testing.T, scope, point string) cluster.Options {
	return cluster.Options{
		// The test waits for the leases of lost hosts, and observes failed bootstraps for longer.
		TTL:   5 * time.Second,
		Scope: scope, Env: func(member string) []string { return []string{"PGBACKREST_CONFIG=" + b.file(scope, member)} },
		Config: func(member string, file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			_, port, _ := strings.Cut(pg["listen"].(string), ":")
			text := mustReplace(t, b.conf, "/var/lib/pgbackrest", b.dir+"/repo")
			text = mustReplace(t, text, "/var/lib/postgresql/17/main", pg["data_dir"].(string))
			text = mustReplace(t, text, "[global]\n", fmt.Sprintf("[global]\nlock-path=%s/lock\nlog-path=%[1]s\n", b.dir))
			text += fmt.Sprintf("pg1-port=%s\npg1-socket-path=%s\n", port,
				pg["parameters"].(map[string]any)["unix_socket_directories"])
			if err := os.WriteFile(b.file(scope, member), []byte(text), 0o644); err != nil {
				t.Error(err)
			}
			example := map[string]any{}
			restore := mustReplace(t, b.restoreExample, "2026-05-04 12:00:00+02", point)
			for _, block := range []string{b.example, restore} {
				part := map[string]any{}
				if err := yaml.Unmarshal([]byte(block), &part); err != nil {
					t.Error(err)
				}
				mergeInto(example, part)
			}
			if point == "" {
				delete(example["bootstrap"].(map[string]any), "method")
			}
			mergeInto(file, example)
		},
	}
}

// mergeInto recursively merges src into dst.
func mergeInto(dst, src map[string]any) {
	for key, value := range src {
		a, isMap := dst[key].(map[string]any)
		if b, bothMaps := value.(map[string]any); isMap && bothMaps {
			mergeInto(a, b)
		} else {
			dst[key] = value
		}
	}
}

// run runs a pgbackrest command for a member as the postgres user.
func (b backRest) run(s *harness.Scenario, m *cluster.Member, args ...string) {
	s.Helper()
	s.Log(pgtest.Run(s.T, "pgbackrest", append([]string{"--config=" + b.file(s.Options.Scope, m.Name), "--stanza=main", "--log-level-console=info"}, args...)...))
}

// TestPgBackRest_BackupAndRestore uses the documented example to create replicas, restore in place and perform
// point-in-time recovery.
func TestPgBackRest_BackupAndRestore(t *testing.T) {
	b := newBackRest(t)
	o := b.options(t, "lost", "")
	o.Mode = cluster.Asynchronous // no_leader promotes a backup, which may lack acknowledged commits
	s := harness.New(t, o)
	b.run(s, s.WaitStable(), "stanza-create")
	b.run(s, s.WaitStable(), "backup")
	s.Step("create a replica from the backup", func(s *harness.Scenario) {
		s.SQL(s.WaitStable(), "CREATE TABLE rows AS SELECT 'than the backup' AS line")
		m := s.WipeStandby()
		s.Must(m.PowerOn(s.Ctx))
		s.WaitStable()
		b.checkRestored(s, m, `"in_place": false`)
	})
	s.Step("reinitialize a replica in place", func(s *harness.Scenario) {
		m := s.Standby()
		before, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
		s.Must(err)
		out, err := s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
		s.Log(out)
		s.Must(err)
		s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.JobCompleted("clone")))
		s.WaitStable()
		b.checkRestored(s, m, `"in_place": true`)
		if after, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(before, after) {
			s.Errorf("the data directory of %s was replaced; error: %v", m.Name, err)
		}
	})
	s.Step("no_leader restores a cluster that has lost all its data", func(s *harness.Scenario) {
		p := s.WaitStable()
		s.SQL(p, "CREATE TABLE archived AS SELECT 1")
		b.run(s, p, "check") // waits until the WAL is archived
		for _, m := range append(s.Others(p), p) {
			s.Wipe(m)
		}
		for _, m := range s.Members {
			s.Must(m.Reconfigure(func(file map[string]any) {
				mergeInto(file, map[string]any{"postgresql": map[string]any{"pgbackrest": map[string]any{"no_leader": true}}})
			}))
		}
		s.MarkLogs()
		s.Must(s.Etcd.Restore(s.Ctx))
		s.Must(s.StartAll())
		p = s.WaitStable()
		b.checkRestored(s, p, `"in_place": false`)
		s.SQL(p, "SELECT count(*) FROM archived")
	})
	p := s.WaitStable()
	s.SQL(p, "INSERT INTO rows VALUES ('in time')")
	point := s.SQL(p, "SELECT clock_timestamp()")
	s.SQL(p, "INSERT INTO rows VALUES ('too late')")
	b.run(s, p, "backup") // a backup taken after the recovery target must not be used
	for _, m := range s.Members {
		s.Must(m.Crash(s.Ctx))
	}

	o = b.options(t, "restored", point)
	o.Names, o.Idle = []string{"d", "e"}, true // each member in turn must fail to bootstrap
	restored := harness.New(t, o)
	checkBootstrapFails(restored, "bootstrap.nowhere.command is not set", func(first map[string]any) { first["method"] = "nowhere" })
	checkBootstrapFails(restored, "exit status 37", func(first map[string]any) {
		first["restore"].(map[string]any)["command"] = "pgbackrest --stanza=other restore"
	})
	for _, m := range restored.Members {
		restored.Must(m.WriteConfig())
	}
	restored.Must(restored.StartAll())
	restored.WaitStable()
	restored.CheckSystemID()
	for _, m := range restored.Members {
		if got := restored.SQL(m, "SELECT string_agg(line, ', ') FROM rows"); got != "than the backup, in time" {
			t.Errorf("%s contains %q", m.Name, got)
		}
	}
}

// checkRestored checks that m was created by pgBackRest rather than pg_basebackup, and that the log entry contains how.
func (b backRest) checkRestored(s *harness.Scenario, m *cluster.Member, how string) {
	s.Helper()
	if !m.Logged("populating the data directory with a custom method", `"pgbackrest"`, how) ||
		m.Logged("base backup started") {
		s.Errorf("%s was not created by pgBackRest:\n%s", m.Name, s.Dump(s.Ctx))
	}
}

// checkBootstrapFails starts the members with an invalid bootstrap configuration, and checks that they report the error
// and do not create a cluster.
func checkBootstrapFails(s *harness.Scenario, want string, change func(first map[string]any)) {
	s.Helper()
	s.MarkLogs()
	for _, m := range s.Members {
		s.Must(m.Reconfigure(func(file map[string]any) { change(file["bootstrap"].(map[string]any)) }))
	}
	s.Must(s.StartAll())
	for _, m := range s.Members {
		s.Must(s.WaitLog(s.Ctx, m, harness.RecoveryTimeout, want))
		s.WaitOutput(want, "why", s.Options.Scope, m.Name)
	}
	s.Must(s.Holds(s.Ctx, 2*s.Options.TTL, "no cluster is bootstrapped", func(ctx context.Context) (bool, string) {
		system, err := s.Get(ctx, "initialize")
		for _, m := range s.Members {
			if _, statErr := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION")); statErr == nil || m.PostmasterPID() != 0 {
				return false, m.Name + " has a data directory"
			}
		}
		return err == nil && system == "", fmt.Sprint(system, err)
	}))
	for _, m := range s.Members {
		s.Must(m.Stop(s.Ctx))
	}
}
