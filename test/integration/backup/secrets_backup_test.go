//go:build integration && backups

package backup

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// The bucket rejects the key and repeats it in its response, as S3 does.
func TestBackup_CredentialsAndPoolersLeakNothing(t *testing.T) {
	t.Parallel()
	s, s3 := &harness.SecretSearch{}, newFaultyS3(t)
	webhook := s.StartWebhook(t)
	o := s3.options(harness.PoolerOptions())
	keys, configure := o.Env, o.Config
	o.Env = func(name string) []string {
		return append(keys(name), "PGBACKREST_REPO1_S3_TOKEN=planted_session",
			"PGBACKREST_REPO1_CIPHER_TYPE=aes-256-cbc", "PGBACKREST_REPO1_CIPHER_PASS=planted_cipher")
	}
	o.Config = func(name string, c map[string]any) {
		configure(name, c)
		cluster.Section(c, "pgha", "notify", "webhook")["url"] = webhook + "/planted_webhook"
	}
	s3.deny.Store(new("/"))
	s.Scenario = harness.New(t, o)
	s.Must(s.StartPoolers(s.Ctx))
	s.WaitOutput("AccessDenied", "list")
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, "a notification about the backups", func(context.Context) (bool, string) {
		return strings.Contains(s.Notified(), "AccessDenied"), s.Notified()
	}))
	secrets := harness.PlantedSecret + "|" + s3Key + "|" + s3Secret
	for _, p := range s.Poolers {
		searchPooler(s, p, secrets)
	}
	for _, m := range s.Members {
		s.SearchRoutes(m, secrets)
		s.Search("the log of "+m.Name, s.Read(m.LogFile()), secrets)
	}
	s.Search("the notifications", s.Notified(), secrets)
	s.Search("the history", s.Shown("history", "-o", "json"), secrets)
	s.SearchReport(secrets)
}

// searchPooler fails a login and a statement that sets a password, and searches the pooler's log and routes.
func searchPooler(s *harness.SecretSearch, p *cluster.Pooler, secrets string) {
	if _, err := p.Connect(s.Ctx, p.DSN()+" password=planted_wrong"); err == nil {
		s.Fatal("the pooler accepted a wrong password")
	}
	if _, err := s.Pooled(p, "").Exec(s.Ctx, "ALTER ROLE missing PASSWORD 'planted_pooled'"); err == nil {
		s.Fatal("the password of a missing role was changed")
	}
	for _, path := range []string{"/metrics", "/health", "/ready"} {
		response, err := p.Get(path)
		s.Must(err)
		body, err := io.ReadAll(response.Body)
		s.Must(err)
		s.Must(response.Body.Close())
		s.Search("the pooler's "+path, string(body), secrets)
	}
	s.Search("the pooler's log", s.Read(p.LogFile()), secrets, "authentication failed")
}
