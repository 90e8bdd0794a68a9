//go:build integration

package settings

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestConfig_RejectedRulesKeepMembersStartable(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	const intern, reason = "host all intern all reject", `unrecognized authentication option name: "ldapsever"`
	good := []string{intern, "local all all scram-sha-256", "hostssl all all all scram-sha-256"}
	bad := append(good[:3:3], "host all all 10.0.0.0/8 ldap ldapsever=ldap.example.com ldapprefix=uid=")
	setting := func(lines []string) string { return `postgresql.pg_hba=["` + strings.Join(lines, `","`) + `"]` }
	waitRule := func(want string) {
		s.WaitStable()
		for _, m := range s.Members {
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the rules of "+m.Name, func(ctx context.Context) (bool, string) {
				got, err := m.SQL(ctx, "SELECT count(*) FROM pg_hba_file_rules WHERE type IS NULL OR user_name = '{intern}'")
				return got == want, fmt.Sprint(got, err)
			}))
		}
	}
	leader := s.WaitStable()
	s.Step("an edit is refused", func(s *harness.Scenario) {
		out, err := s.Pghactl("edit-config", "--force", "-s", setting(bad))
		s.CheckReport(out, err, true, "`host all all 10.0.0.0/8 ldap …`", reason, "nothing was written")
		s.CtlFails("missing entry", "edit-config", "--force", "-s", "postgresql.pg_ident=[map]")
		r, err := leader.HTTP(s.Ctx, http.MethodPatch, "/config", map[string]any{"postgresql": map[string]any{"pg_hba": bad}})
		if err != nil || r.Code != http.StatusBadRequest || !strings.Contains(r.Body, "ldapsever") {
			s.Errorf("PATCH /config: got %+v, %v", r, err)
		}
		if stored, err := s.Get(s.Ctx, "config"); err != nil || strings.Contains(stored, intern) {
			s.Errorf("stored %s, %v", stored, err)
		}
	})
	s.Step("a stored line is reported and not used", func(s *harness.Scenario) {
		standbys := s.Others(leader)
		s.Must(standbys[0].Stop(s.Ctx))
		stored, err := s.Get(s.Ctx, "config") // as patronictl would store it
		var doc map[string]any
		s.Must(err)
		s.Must(json.Unmarshal([]byte(stored), &doc))
		cluster.Section(doc, "postgresql")["pg_hba"] = bad
		text, err := json.Marshal(doc)
		s.Must(err)
		s.Must(s.Put(s.Ctx, "config", string(text)))
		s.WaitOutput("[hba_rejected]", "list")
		s.Log(s.CtlSucceeds("list"))
		s.Must(standbys[0].Start())
		s.WaitStable()
		s.CtlSucceeds("reinit", standbys[1].Name, "--force", "--wait")
		s.WaitStable()
		s.CtlSucceeds("switchover", "--force")
		s.WaitStable()
		s.CtlSucceeds("restart", leader.Name, "--force")
		waitRule("0")
		s.CtlFails("ldapsever", "reload", "--force", standbys[0].Name)
	})
	s.Step("the corrected list applies", func(s *harness.Scenario) {
		s.CtlSucceeds("edit-config", "--force", "-s", setting(good))
		waitRule("1")
		s.CtlSucceeds("reload", "--force")
	})
}

func TestConfig_RemovedRestartParameterAllowsSwitchover(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Parameters: map[string]any{"max_files_per_process": 900}})
	leader := s.WaitStable()
	s.CtlSucceeds("edit-config", "--force", "-p", "max_files_per_process=null")
	s.WaitOutput("max_files_per_process", "list")
	s.CtlSucceeds("reload", "--force")
	s.CtlSucceeds("switchover", "--force")
	if s.WaitStable() == leader {
		t.Error("the leader has not changed")
	}
	s.CtlSucceeds("restart", "--rolling", "--pending", "--force")
	s.WaitStable()
	for _, m := range s.Members {
		if got := s.SQL(m, "SHOW max_files_per_process"); got != "1000" {
			t.Errorf("%s has max_files_per_process = %s", m.Name, got)
		}
	}
}

func TestValidateConfig_FindsObstaclesToStart(t *testing.T) {
	t.Parallel()
	bin, err := cluster.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	dir := pgtest.Dir(t)
	for _, path := range []string{"root/data", "mount/lost+found"} {
		if err := os.MkdirAll(filepath.Join(dir, path), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	pgtest.Chown(t, dir+"/root/data")
	pgtest.Chown(t, dir+"/mount")
	for _, tc := range []struct{ data, server, api, top, want string }{
		{data: "data", server: "pg_hba: ['host all all all md5', 'local all all peer', 'host replication all all md5']", want: "is valid"},
		{data: "root/data", want: "could not use directory " + dir + "/root/data.pgha as user postgres"},
		{data: "mount", want: `contains "lost+found"`},
		{data: "data", server: "pg_hba_replica: [host all all all scram]", want: "pg_hba_replica: PostgreSQL rejects the line"},
		{data: "data", top: "bootstrap: {dcs: {postgresql: {pg_ident: [map]}}}", want: "bootstrap.dcs.postgresql.pg_ident: "},
		{data: "data", api: "certfile: /etc/passwd", want: "restapi.certfile"},
		{
			data: "data", server: "parameters: {min_wal_size: 80MB}", top: "bootstrap: {initdb: [{wal-segsize: 64}]}",
			want: `min_wal_size: "80MB": expected at least 128MB`,
		},
	} {
		text := fmt.Sprintf(`{scope: s, name: a, etcd3: {host: '127.0.0.1:1'}, restapi: {listen: '127.0.0.1:2', %s},
			postgresql: {listen: '127.0.0.1:3', data_dir: %s/%s, bin_dir: %s,
			authentication: {superuser: {username: postgres, password: x}, replication: {username: r, password: y}}, %s}, %s}`,
			tc.api, dir, tc.data, pgtest.Installed(t), tc.server, tc.top)
		if err := os.WriteFile(dir+"/a.yml", []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command(filepath.Join(bin, "pgha-agent"), "--validate-config", dir+"/a.yml").CombinedOutput()
		if (err == nil) != (tc.want == "is valid") || !strings.Contains(string(out), tc.want) {
			t.Errorf("want %q, got %v:\n%s", tc.want, err, out)
		}
	}
	if made, _ := filepath.Glob(dir + "/data*"); len(made) > 0 {
		t.Errorf("the validation has created %q", made)
	}
}
