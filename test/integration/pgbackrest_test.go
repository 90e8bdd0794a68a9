//go:build integration && interop

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// backRest is a repository of pgBackRest's, and what docs/configuration.md says of it: only paths and the point in time are filled in.
type backRest struct{ dir, conf, recipe string }

func newBackRest(t *testing.T) backRest {
	t.Helper()
	root, err := cluster.RepoRoot()
	if err != nil {
		t.Fatal(err)
	}
	document, err := os.ReadFile(filepath.Join(root, "docs", "configuration.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(document), "\n**pgBackRest**")
	block := func(language string) string {
		_, rest, found := strings.Cut(text, "```"+language+"\n")
		if !found {
			t.Fatalf("docs/configuration.md has no %s about pgBackRest", language)
		}
		inside, _, _ := strings.Cut(rest, "```")
		return inside
	}
	return backRest{dir: pgtest.Dir(t), conf: block("ini"), recipe: block("yaml")}
}

// replaced fails the test if the document does not have what is to be filled in.
func replaced(t *testing.T, text, old, by string) string {
	t.Helper()
	if !strings.Contains(text, old) {
		t.Fatalf("the recipe has no %q:\n%s", old, text)
	}
	return strings.ReplaceAll(text, old, by)
}

func (b backRest) file(scope, member string) string {
	return filepath.Join(b.dir, scope+"-"+member+".conf")
}

// options are for a cluster by the recipe. Without a point in time it is a new one, and not restored.
func (b backRest) options(t *testing.T, scope, point string) cluster.Options {
	return cluster.Options{
		Scope: scope, Env: func(member string) []string { return []string{"PGBACKREST_CONFIG=" + b.file(scope, member)} },
		Config: func(member string, file map[string]any) {
			pg := file["postgresql"].(map[string]any)
			_, port, _ := strings.Cut(pg["listen"].(string), ":")
			text := replaced(t, b.conf, "/var/lib/pgbackrest", b.dir+"/repo")
			text = replaced(t, text, "/var/lib/postgresql/15/main", pg["data_dir"].(string))
			text = replaced(t, text, "[global]\n", fmt.Sprintf("[global]\nlock-path=%s/lock\nlog-path=%[1]s\n", b.dir))
			text += fmt.Sprintf("pg1-port=%s\npg1-socket-path=%s\n", port, pg["parameters"].(map[string]any)["unix_socket_directories"])
			if err := os.WriteFile(b.file(scope, member), []byte(text), 0o644); err != nil {
				t.Error(err)
			}
			recipe := map[string]any{}
			if err := yaml.Unmarshal([]byte(replaced(t, b.recipe, "2026-05-04 12:00:00+02", point)), &recipe); err != nil {
				t.Error(err)
			}
			if point == "" {
				delete(recipe["bootstrap"].(map[string]any), "method")
			}
			lay(file, recipe)
			pg["pg_hba"] = append([]any{"local all postgres peer"}, pg["pg_hba"].([]any)...)
		},
	}
}

// lay lays settings over others.
func lay(under, over map[string]any) {
	for key, value := range over {
		a, isMap := under[key].(map[string]any)
		if b, too := value.(map[string]any); isMap && too {
			lay(a, b)
		} else {
			under[key] = value
		}
	}
}

// run has pgBackRest do something on a member, as PostgreSQL's user.
func (b backRest) run(s *story, m *cluster.Member, args ...string) {
	s.Helper()
	s.Log(pgtest.Run(s.T, "pgbackrest", append([]string{"--config=" + b.file(s.Options.Scope, m.Name), "--stanza=main", "--log-level-console=info"}, args...)...))
}

// TestPgBackRest: by the recipe of the documentation it makes replicas, works on old data, and takes a cluster back to a point in time.
func TestPgBackRest(t *testing.T) {
	b := newBackRest(t)
	s := begin(t, b.options(t, "lost", ""))
	b.run(s, s.settle(), "stanza-create")
	b.run(s, s.settle(), "backup")
	s.chapter("a replica is made from the backup", func(s *story) {
		s.sql(s.settle(), "CREATE TABLE rows AS SELECT 'than the backup' AS line")
		m := s.wipe(s.standby())
		s.ok(m.Start())
		s.settle()
		b.made(s, m, `"in_place": false`)
	})
	s.chapter("it works on the old data of a replica", func(s *story) {
		m := s.standby()
		before, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION"))
		s.ok(err)
		out, err := s.Pghactl("reinit", s.Options.Scope, m.Name, "--force")
		s.Log(out)
		s.ok(err)
		s.ok(s.WaitLog(s.ctx, m, healTime, "job done", `"clone"`))
		s.settle()
		b.made(s, m, `"in_place": true`)
		if after, err := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION")); err != nil || !os.SameFile(before, after) {
			s.Errorf("%s has other data than before, error %v", m.Name, err)
		}
	})
	s.chapter("with no_leader a cluster that has lost all data comes back", func(s *story) {
		p := s.settle()
		s.sql(p, "CREATE TABLE archived AS SELECT 1")
		b.run(s, p, "check") // which waits for the archive
		for _, m := range append(s.Others(p), p) {
			s.wipe(m)
		}
		for _, m := range s.Members {
			s.ok(m.Reconfigure(func(file map[string]any) {
				lay(file, map[string]any{"postgresql": map[string]any{"pgbackrest": map[string]any{"no_leader": true}}})
			}))
		}
		s.MarkLogs()
		s.ok(s.StartAll())
		p = s.settle()
		b.made(s, p, `"in_place": false`)
		s.sql(p, "SELECT count(*) FROM archived")
	})
	p := s.settle()
	s.sql(p, "INSERT INTO rows VALUES ('in time')")
	point := s.sql(p, "SELECT clock_timestamp()")
	s.sql(p, "INSERT INTO rows VALUES ('too late')")
	b.run(s, p, "backup") // nobody has noticed yet
	for _, m := range s.Members {
		s.ok(m.PowerOff(s.ctx))
	}

	o := b.options(t, "restored", point)
	o.Names, o.Idle = []string{"d", "e"}, true
	restored := begin(t, o)
	restored.refuses("command does not say how", func(first map[string]any) { first["method"] = "nowhere" })
	restored.refuses("restore command requires option", func(first map[string]any) {
		first["restore"].(map[string]any)["command"] = "pgbackrest --stanza=other restore"
	})
	for _, m := range restored.Members {
		restored.ok(m.WriteConfig())
	}
	restored.ok(restored.StartAll())
	restored.settle()
	restored.oneSystem()
	for _, m := range restored.Members {
		if got := restored.sql(m, "SELECT string_agg(line, ', ') FROM rows"); got != "than the backup, in time" {
			t.Errorf("%s has %q", m.Name, got)
		}
	}
}

// made checks how a replica was made.
func (b backRest) made(s *story, m *cluster.Member, how string) {
	s.Helper()
	if !m.Logged("filled by a command", `"pgbackrest"`, how) || m.Logged("clone started") {
		s.Errorf("%s was not made by pgBackRest:\n%s", m.Name, s.Dump(s.ctx))
	}
}

// refuses starts the members with a bootstrap that cannot work: they say so, and there is no cluster.
func (s *story) refuses(words string, change func(first map[string]any)) {
	s.Helper()
	s.MarkLogs()
	for _, m := range s.Members {
		s.ok(m.Reconfigure(func(file map[string]any) { change(file["bootstrap"].(map[string]any)) }))
	}
	s.ok(s.StartAll())
	for _, m := range s.Members {
		s.ok(s.WaitLog(s.ctx, m, healTime, words))
		s.tells(words, "why", s.Options.Scope, m.Name)
	}
	s.ok(s.Holds(s.ctx, 2*s.Options.TTL, "no cluster is made", func(ctx context.Context) (bool, string) {
		system, err := s.Get(ctx, "initialize")
		for _, m := range s.Members {
			if _, there := os.Stat(filepath.Join(m.DataDir(), "PG_VERSION")); there == nil || m.PostmasterPID() != 0 {
				return false, m.Name + " has a database"
			}
		}
		return err == nil && system == "", fmt.Sprint(system, err)
	}))
	for _, m := range s.Members {
		s.ok(m.PowerOff(s.ctx))
	}
}
