package report

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

// check fails if text contains "LEAK" or lacks one of the wanted parts.
func check(t *testing.T, text string, want ...string) {
	t.Helper()
	if strings.Contains(text, "LEAK") {
		t.Errorf("a secret remains:\n%s", text)
	}
	for _, part := range want {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing:\n%s", part, text)
		}
	}
}

func TestDocument_RemovesSecrets(t *testing.T) {
	files := Files{"a": Document(`# old password: LEAK
scope: main # LEAK
restapi: {authentication: {username: pgha, password: LEAK}}
bootstrap:
  post_bootstrap: psql -c "CREATE ROLE app PASSWORD 'SCRAM-SHA-256$4096:LEAK==$LEAK=:LEAK='"
postgresql:
  pg_hba: [host all all all ldap ldapbindpasswd=LEAK]
  parameters: {archive_command: "wal-g wal-push LEAK %p", app.license: LEAK, work_mem: 4MB}
  recovery_conf: {primary_conninfo: "postgresql://user:LEAK@host/db"}
zookeeper: {auth_data: {digest: "user:LEAK"}}
pgha:
  notify: [{url: "https://hooks.example.com/services/LEAK", headers: {Authorization: Basic LEAK}}]
`), "b": Document("password: LEAK\n\tbroken: [")}.Redact(nil)
	check(t, files["a"], "scope: main", "work_mem: 4MB", "wal-g ", "hooks.example.com")
	check(t, files["b"], "not valid YAML")
	check(t, Document("password: !LEAK"), "not valid YAML")
	check(t, Document("password: &LEAK"), "not valid YAML")
}

func TestRedact_RemovesConfiguredSecretsFromLogs(t *testing.T) {
	var c config.Config
	c.PostgreSQL.Authentication.Replication.Password = config.NewSecret("LEAK-without-name")
	c.RestAPI.Authentication.Password = config.NewSecret("pg")
	files := Files{"log": "pgha: a script printed LEAK-without-name and pgha1-LEAK-123456.LEAK.123456\n"}
	check(t, files.Redact(Secrets(&c))["log"], "pgha: a script printed")
}

func TestServerEvents_OmitsStatementsAndData(t *testing.T) {
	const prefix = "2027-01-02 10:00:00.000 UTC [7] "
	check(t, serverEvents(strings.ReplaceAll(`@LOG:  selected new timeline ID: 2
@app@app ERROR:  invalid input syntax for type integer: "LEAK"
@STATEMENT:  SELECT 'LOG:  LEAK',
	'LOG:  LEAK'
@LOG:  duration: 1001.0 ms  statement: SELECT 'LEAK'
@LOG:  duration: 1001.0 ms  execute S_1: SELECT 'LEAK'
@DETAIL:  Parameters: $1 = 'LEAK'
@LOG:  statement: SELECT 'LEAK'
@LOG:  AUDIT: SESSION,1,1,WRITE,INSERT,,,INSERT INTO t VALUES ('LEAK'),<not logged>
@LOG:  cron job 1 starting: SELECT 'LEAK'
@LOG:  Dauer: 1001.0 ms  Anweisung: SELECT 'LEAK'
@LOG:  LEAK from a function
@LOG:  parameter "app.key" changed to "LEAK"
@FATAL:  invalid value for parameter "app.other": "LEAK"
@LOG:  00000: client backend (PID 9) was terminated by signal 9: Killed
@WARNING:  LEAK from a function
@ERROR:  invalid page in block 3 of relation base/5/16384
PANIC:  could not write to file
`, "\n@", "\n"+prefix)), "new timeline ID: 2", "duration: 1001.0 ms", "invalid page", "PANIC:  could not", "signal 9",
		`"app.key" changed`, `"app.other"`)
}

func TestRedact_HidesWebhooksInEveryFile(t *testing.T) {
	files := Files{"history.json": `archive_command: (not set) -> curl https://ping.example.com/LEAK
{"detail":"https://example.com?key=LEAK https://LEAK@example.org","api_url":"https://10.0.0.1:8008/patroni"}`}
	check(t, files.Redact(nil)["history.json"], "ping.example.com", "example.org", "https://10.0.0.1:8008/patroni")
}

func TestJournal_OmitsTheServersSyslog(t *testing.T) {
	check(t, Journal(strings.ReplaceAll(`-- Boot 1 --
@systemd[1]: Started pgha-agent.service
@postgres[9]: [5-1] STATEMENT:  SELECT 'LEAK',
        'LEAK'
@pgha-agent[7]: promoted
        second line
`, "@", "2027-01-02T10:00:00.000000+00:00 db1 ")), "Boot", "Started", "promoted", "second line")
}
