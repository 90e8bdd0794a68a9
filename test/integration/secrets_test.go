//go:build integration

package integration

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// A secret begins with "planted". Text that only a user's command prints, in a form that no redactor can know, begins
// with "printed": it belongs in the logs, and nowhere else.
const (
	plantedSecret = `planted\w*|` + cluster.APIPassword + `|` + cluster.PoolerPassword + `|` + cluster.AppPassword +
		`|super-secret|replication-secret|pgha1-\w+|SCRAM-SHA-256\$`
	printedOutput = `|printed_\w+`
	noisyScript   = `#!/bin/sh
echo 'ERROR: could not log in as printed_output' >&2
echo 'Authorization: Bearer planted_header' >&2
echo '{"password":"planted_json"} https://me:planted_url@example.invalid/' >&2
exit 1
`
)

// secretSearch is a cluster with planted secrets, and the webhook that receives its notifications.
type secretSearch struct {
	*scenario
	script string

	lock          sync.Mutex
	notifications strings.Builder
}

// TestSecrets_ReachNoAnonymousReaderLogOrReport plants secrets wherever a user can put one, makes the settings that
// hold them fail, and searches everything that leaves the agents.
func TestSecrets_ReachNoAnonymousReaderLogOrReport(t *testing.T) {
	t.Parallel()
	s := &secretSearch{script: filepath.Join(pgtest.Dir(t), "noisy")}
	if err := pgtest.WriteProgram(s.script, []byte(noisyScript)); err != nil {
		t.Fatal(err)
	}
	webhook := s.startWebhook(t)
	s.scenario = newScenario(t, cluster.Options{
		Parameters: map[string]any{"archive_mode": "on", "archive_command": "true"},
		Config:     func(_ string, c map[string]any) { s.plantInFile(c, webhook) },
		Env: func(string) []string {
			return []string{"PGHA_NOTIFY_WEBHOOK_TOKEN=planted_token", "AWS_SECRET_ACCESS_KEY=planted_environment"}
		},
	})
	primary := s.waitStable()
	s.plantInSettings(primary)
	s.plantInSQL(primary)
	for _, want := range []string{"archive_command is failing", "app.license", "pg_stat_statements.track", "callback"} {
		s.waitOutput(want, "list")
	}
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a notification about the archiver", func(context.Context) (bool, string) {
		return strings.Contains(s.notified(), "archive_command is failing"), s.notified()
	}))

	for _, m := range s.Members {
		s.searchRoutes(m, plantedSecret+printedOutput)
		s.checkViewerReadsSettings(m)
		s.search("the log of "+m.Name, s.read(m.LogFile()), plantedSecret)
	}
	s.searchRelayedLog(primary)
	s.search("the notifications", s.notified(), plantedSecret+printedOutput)
	s.search("the history", s.output("history", "-o", "json"), plantedSecret+printedOutput, "ssl_passphrase_command")
	s.searchReport(plantedSecret + printedOutput)
	if shown := s.output("show-config"); !strings.Contains(shown, "planted_license") {
		t.Errorf("an administrator cannot read the settings:\n%s", shown)
	}
}

// startWebhook returns the URL that receives the notifications.
func (s *secretSearch) startWebhook(t *testing.T) string {
	t.Helper()
	webhook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		s.lock.Lock()
		defer s.lock.Unlock()
		s.notifications.Write(body)
	}))
	t.Cleanup(webhook.Close)
	return webhook.URL
}

func (s *secretSearch) plantInFile(c map[string]any, webhook string) {
	cluster.Section(c, "postgresql", "parameters")["app.local"] = "planted_local"
	cluster.Section(c, "postgresql", "callbacks")["on_start"] = s.script + " planted_callback"
	cluster.Section(c, "postgresql")["before_stop"] = s.script + " planted_before_stop"
	cluster.Section(c, "pgha", "notify", "webhook")["url"] = webhook + "/planted_webhook"
}

func (s *secretSearch) plantInSettings(primary *cluster.Member) {
	s.patch(map[string]any{"postgresql": map[string]any{
		"parameters": map[string]any{
			"archive_command": s.script + " planted_archive %p", "ssl_passphrase_command": "echo planted_passphrase",
			"app.signing_key": "planted_key", "app.license": "planted_license",
			"pg_stat_statements.track": "planted_invalid",
		},
		"recovery_conf": map[string]any{"restore_command": "KEY=planted_restore " + s.script + " %f %p"},
		"pg_hba": []string{
			"host all nobody all ldap ldapserver=example.invalid ldapbasedn=a ldapbinddn=b ldapbindpasswd=planted_ldap",
			"hostssl all all all scram-sha-256",
		},
		"fetch": map[string]any{"command": "fetch planted_method", "api_key": "planted_option"},
	}})
	s.waitSetting(primary, "app.license", "planted_license")
	s.sql(primary, "SELECT pg_logical_emit_message(true, 'test', 'x'), pg_switch_wal()")
	file := filepath.Join(s.TempDir(), "password")
	s.must(os.WriteFile(file, []byte("planted_account_password"), 0o600))
	s.output("account", "add", "vera", "--role", "viewer", "--password-file", file)
}

// plantInSQL overrides a setting, and sets passwords in statements that are slow or fail.
func (s *secretSearch) plantInSQL(primary *cluster.Member) {
	s.sql(primary, "ALTER SYSTEM SET app.license = 'planted_alter_system'")
	s.sql(primary, "ALTER ROLE ALL SET app.signing_key = 'planted_alter_role'")
	s.sql(primary, "SELECT pg_reload_conf()")
	s.sql(primary, "DO $$BEGIN CREATE ROLE slow PASSWORD 'planted_slow'; PERFORM pg_sleep(1.1); END$$")
	for _, statement := range []string{
		"ALTER ROLE missing PASSWORD 'planted_failed'", "ALTER ROLE slow PASSWORD planted_unquoted",
		"CREATE USER MAPPING FOR slow SERVER missing OPTIONS (password 'planted_mapping')",
		"ALTER SUBSCRIPTION missing CONNECTION 'host=example.invalid password=planted_subscription'",
	} {
		if _, err := primary.SQLOnce(s.ctx, statement); err == nil {
			s.Fatalf("%s did not fail", statement)
		}
	}
}

// output runs a command of pghactl that must succeed.
func (s *secretSearch) output(args ...string) string {
	s.Helper()
	out, err := s.Pghactl(args...)
	s.must(err)
	return out
}

func (s *secretSearch) notified() string {
	s.lock.Lock()
	defer s.lock.Unlock()
	return s.notifications.String()
}

func (s *secretSearch) read(path string) string {
	s.Helper()
	text, err := os.ReadFile(path)
	s.must(err)
	return string(text)
}

// search fails if text matches pattern, or lacks one of the parts that prove that it is the right text.
func (s *secretSearch) search(where, text, pattern string, parts ...string) {
	s.Helper()
	found := regexp.MustCompile(`.{0,160}(`+pattern+`).{0,40}`).FindAllString(text, 5)
	if len(found) > 0 {
		s.Errorf("found a secret in %s:\n%s", where, strings.Join(found, "\n"))
	}
	for _, part := range parts {
		if !strings.Contains(text, part) {
			s.Errorf("%q is missing in %s", part, where)
		}
	}
}

// get returns a response without following redirects. Of a stream, it returns the first seconds.
func (s *secretSearch) get(url, user, password string) (int, string) {
	s.Helper()
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	s.must(err)
	if user != "" {
		r.SetBasicAuth(user, password)
	}
	transport := http.Transport{
		DialContext: s.Dial, DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
	}
	response, err := transport.RoundTrip(r)
	s.must(err)
	defer response.Body.Close()
	if strings.HasPrefix(response.Header.Get("Content-Type"), "text/event-stream") {
		time.AfterFunc(time.Second, cancel)
	}
	body, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(body)
}

// searchRoutes requests the routes that TestRoutes_RolesAndAudit lists as open or public, every page that the web UI
// links to, and the routes that show settings.
func (s *secretSearch) searchRoutes(m *cluster.Member, secrets string) {
	open := strings.Fields(`/patroni /cluster /history /metrics /pgha/why /pgha/status /pgha/operations /pgha/installed
		/pgha/backup/tools /liveness /ui/`)
	private := strings.Fields(`/config /config/x /pgha/store /pgha/report /pgha/doctor /pgha/backup /ui/settings
		/ui/settings/work_mem /ui/events/settings`)
	paths := slices.Concat(open, private, strings.Fields(`/primary /replica /readiness /failsafe /pgha/weight /pgha/ca.crt
		/pgha/caught-up?lsn=0/1 /ui/events/overview /ui/events/history`))
	link := regexp.MustCompile(`href="(/ui/[^"#?]*)`)
	for i := 0; i < len(paths); i++ {
		path := paths[i]
		for _, scheme := range []string{"http://", "https://"} {
			url := scheme + m.API() + path
			code, body := s.get(url, "", "")
			s.search(url, body, secrets)
			if slices.Contains(open, path) && code != http.StatusOK || slices.Contains(private, path) && code == http.StatusOK {
				s.Errorf("GET %s without a login: got status %d", url, code)
			}
			for _, target := range link.FindAllStringSubmatch(body, -1) {
				if !slices.Contains(paths, target[1]) {
					paths = append(paths, target[1])
				}
			}
		}
	}
}

func (s *secretSearch) checkViewerReadsSettings(m *cluster.Member) {
	url := "https://" + m.API() + "/config"
	if code, body := s.get(url, "vera", "planted_account_password"); !strings.Contains(body, "planted_key") {
		s.Errorf("GET %s as a viewer: got status %d and %s", url, code, body)
	}
	if code, _ := s.get(url, "vera", "planted_wrong_password"); code != http.StatusUnauthorized {
		s.Errorf("GET %s with a wrong password: got status %d", url, code)
	}
}

// searchRelayedLog relays PostgreSQL's log as the agent does in a container.
func (s *secretSearch) searchRelayedLog(m *cluster.Member) {
	path := filepath.Join(m.StateDir(), "postgres.log")
	s.search("PostgreSQL's own log", s.read(path), "planted_slow", "planted_failed", "planted_archive")
	f, err := os.Open(path)
	s.must(err)
	defer f.Close()
	settings := config.Default().Log
	settings.Dir = s.TempDir()
	once, cancel := context.WithCancel(s.ctx)
	cancel()
	logging.FollowServerLog(once, f, logging.New(settings).Blocking)
	s.search("the relayed log", s.read(filepath.Join(settings.Dir, "patroni.log")), plantedSecret,
		"ALTER ROLE missing PASSWORD", "printed_output")
}

func (s *secretSearch) searchReport(secrets string) {
	path := filepath.Join(s.TempDir(), "report.tar.gz")
	s.output("report", "--file", path)
	unpacked, err := gzip.NewReader(strings.NewReader(s.read(path)))
	s.must(err)
	var names []string
	for archive := tar.NewReader(unpacked); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		s.must(err)
		text, err := io.ReadAll(archive)
		s.must(err)
		s.search(header.Name, string(text), secrets)
		names = append(names, header.Name)
	}
	s.search("the report's index", fmt.Sprint(names), plantedSecret, "settings.yml", "history.json", "a/agent.log", "a/pgha.yml")
}
