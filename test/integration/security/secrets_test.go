//go:build integration

package security

import (
	"context"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestSecrets_ReachNoAnonymousReaderLogOrReport plants secrets wherever a user can put one, makes the settings that
// hold them fail, and searches everything that leaves the agents.
func TestSecrets_ReachNoAnonymousReaderLogOrReport(t *testing.T) {
	t.Parallel()
	s := &harness.SecretSearch{Script: filepath.Join(pgtest.Dir(t), "noisy")}
	if err := pgtest.WriteProgram(s.Script, []byte(harness.NoisyScript)); err != nil {
		t.Fatal(err)
	}
	webhook := s.StartWebhook(t)
	s.Scenario = harness.New(t, cluster.Options{
		Parameters: map[string]any{"archive_mode": "on", "archive_command": "true"},
		Config:     func(_ string, c map[string]any) { plantInFile(s, c, webhook) },
		Env: func(string) []string {
			return []string{"PGHA_NOTIFY_WEBHOOK_TOKEN=planted_token", "AWS_SECRET_ACCESS_KEY=planted_environment"}
		},
	})
	primary := s.WaitStable()
	plantInSettings(s, primary)
	plantInSQL(s, primary)
	for _, want := range []string{"archive_command is failing", "app.license", "pg_stat_statements.track", "callback"} {
		s.WaitOutput(want, "list")
	}
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a notification about the archiver", func(context.Context) (bool, string) {
		return strings.Contains(s.Notified(), "archive_command is failing"), s.Notified()
	}))

	for _, m := range s.Members {
		s.SearchRoutes(m, harness.PlantedSecret+harness.PrintedOutput)
		checkViewerReadsSettings(s, m)
		s.Search("the log of "+m.Name, s.Read(m.LogFile()), harness.PlantedSecret)
	}
	searchRelayedLog(s, primary)
	s.Search("the notifications", s.Notified(), harness.PlantedSecret+harness.PrintedOutput)
	s.Search("the history", s.Shown("history", "-o", "json"), harness.PlantedSecret+harness.PrintedOutput, "ssl_passphrase_command")
	s.SearchReport(harness.PlantedSecret + harness.PrintedOutput)
	if shown := s.Shown("show-config"); !strings.Contains(shown, "planted_license") {
		t.Errorf("an administrator cannot read the settings:\n%s", shown)
	}
}

func plantInFile(s *harness.SecretSearch, c map[string]any, webhook string) {
	cluster.Section(c, "postgresql", "parameters")["app.local"] = "planted_local"
	cluster.Section(c, "postgresql", "callbacks")["on_start"] = s.Script + " planted_callback"
	cluster.Section(c, "postgresql")["before_stop"] = s.Script + " planted_before_stop"
	cluster.Section(c, "pgha", "notify", "webhook")["url"] = webhook + "/planted_webhook"
}

func plantInSettings(s *harness.SecretSearch, primary *cluster.Member) {
	s.Patch(map[string]any{"postgresql": map[string]any{
		"parameters": map[string]any{
			"archive_command": s.Script + " planted_archive %p", "ssl_passphrase_command": "echo planted_passphrase",
			"app.signing_key": "planted_key", "app.license": "planted_license",
			"pg_stat_statements.track": "planted_invalid",
		},
		"recovery_conf": map[string]any{"restore_command": "KEY=planted_restore " + s.Script + " %f %p"},
		"pg_hba": []string{
			"host all nobody all ldap ldapserver=example.invalid ldapbasedn=a ldapbinddn=b ldapbindpasswd=planted_ldap",
			"hostssl all all all scram-sha-256",
		},
		"fetch": map[string]any{"command": "fetch planted_method", "api_key": "planted_option"},
	}})
	s.WaitSetting(primary, "app.license", "planted_license")
	s.SQL(primary, "SELECT pg_logical_emit_message(true, 'test', 'x'), pg_switch_wal()")
	file := filepath.Join(s.TempDir(), "password")
	s.Must(os.WriteFile(file, []byte("planted_account_password"), 0o600))
	s.Shown("account", "add", "vera", "--role", "viewer", "--password-file", file)
}

// plantInSQL overrides a setting, and sets passwords in statements that are slow or fail.
func plantInSQL(s *harness.SecretSearch, primary *cluster.Member) {
	s.SQL(primary, "ALTER SYSTEM SET app.license = 'planted_alter_system'")
	s.SQL(primary, "ALTER ROLE ALL SET app.signing_key = 'planted_alter_role'")
	s.SQL(primary, "SELECT pg_reload_conf()")
	s.SQL(primary, "DO $$BEGIN CREATE ROLE slow PASSWORD 'planted_slow'; PERFORM pg_sleep(1.1); END$$")
	for _, statement := range []string{
		"ALTER ROLE missing PASSWORD 'planted_failed'", "ALTER ROLE slow PASSWORD planted_unquoted",
		"CREATE USER MAPPING FOR slow SERVER missing OPTIONS (password 'planted_mapping')",
		"ALTER SUBSCRIPTION missing CONNECTION 'host=example.invalid password=planted_subscription'",
	} {
		if _, err := primary.SQLOnce(s.Ctx, statement); err == nil {
			s.Fatalf("%s did not fail", statement)
		}
	}
}

func checkViewerReadsSettings(s *harness.SecretSearch, m *cluster.Member) {
	url := "https://" + m.API() + "/config"
	if code, body := s.Fetch(url, "vera", "planted_account_password"); !strings.Contains(body, "planted_key") {
		s.Errorf("GET %s as a viewer: got status %d and %s", url, code, body)
	}
	if code, _ := s.Fetch(url, "vera", "planted_wrong_password"); code != http.StatusUnauthorized {
		s.Errorf("GET %s with a wrong password: got status %d", url, code)
	}
}

// searchRelayedLog relays PostgreSQL's log as the agent does in a container.
func searchRelayedLog(s *harness.SecretSearch, m *cluster.Member) {
	path := filepath.Join(m.StateDir(), "postgres.log")
	s.Search("PostgreSQL's own log", s.Read(path), "planted_slow", "planted_failed", "planted_archive")
	f, err := os.Open(path)
	s.Must(err)
	defer f.Close()
	settings := config.Default().Log
	settings.Dir = s.TempDir()
	once, cancel := context.WithCancel(s.Ctx)
	cancel()
	logging.FollowServerLog(once, f, logging.New(settings).Blocking)
	s.Search("the relayed log", s.Read(filepath.Join(settings.Dir, "patroni.log")), harness.PlantedSecret,
		"ALTER ROLE missing PASSWORD", "printed_output")
}
