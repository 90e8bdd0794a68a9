//go:build integration && backups

package integration

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// The bucket rejects the key and repeats it in its response, as S3 does.
func TestBackup_CredentialsAndPoolersLeakNothing(t *testing.T) {
	t.Parallel()
	s, s3 := &secretSearch{}, newFaultyS3(t)
	webhook := s.startWebhook(t)
	o := s3.options(poolerOptions())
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
	s.scenario = newScenario(t, o)
	s.must(s.StartPoolers(s.ctx))
	s.waitOutput("AccessDenied", "list")
	s.must(s.WaitFor(s.ctx, backupTimeout, "a notification about the backups", func(context.Context) (bool, string) {
		return strings.Contains(s.notified(), "AccessDenied"), s.notified()
	}))
	secrets := plantedSecret + "|" + s3Key + "|" + s3Secret
	for _, p := range s.Poolers {
		s.searchPooler(p, secrets)
	}
	for _, m := range s.Members {
		s.searchRoutes(m, secrets)
		s.search("the log of "+m.Name, s.read(m.LogFile()), secrets)
	}
	s.search("the notifications", s.notified(), secrets)
	s.search("the history", s.output("history", "-o", "json"), secrets)
	s.searchReport(secrets)
}

// searchPooler fails a login and a statement that sets a password, and searches the pooler's log and routes.
func (s *secretSearch) searchPooler(p *cluster.Pooler, secrets string) {
	if _, err := p.Connect(s.ctx, p.DSN()+" password=planted_wrong"); err == nil {
		s.Fatal("the pooler accepted a wrong password")
	}
	if _, err := s.pooled(p, "").Exec(s.ctx, "ALTER ROLE missing PASSWORD 'planted_pooled'"); err == nil {
		s.Fatal("the password of a missing role was changed")
	}
	for _, path := range []string{"/metrics", "/health", "/ready"} {
		response, err := p.Get(path)
		s.must(err)
		body, err := io.ReadAll(response.Body)
		s.must(err)
		s.must(response.Body.Close())
		s.search("the pooler's "+path, string(body), secrets)
	}
	s.search("the pooler's log", s.read(p.LogFile()), secrets, "authentication failed")
}
