//go:build integration

package integration

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// PgBouncer connects to PostgreSQL with the SCRAM keys of the last client login, which a new password invalidates.
func TestPooler_SessionsSurviveNewPassword(t *testing.T) {
	t.Parallel()
	s := newScenario(t, poolerOptions())
	s.must(s.StartPoolers(s.ctx))
	clients := s.declarePooledRole()
	s.step("a rotation, a switchover and a rolling restart", func(s *scenario) {
		// A pooler that starts before the leader has created its role logs a failed login too.
		var logged []int
		for _, p := range s.Poolers {
			log, err := os.ReadFile(p.LogFile())
			s.must(err)
			logged = append(logged, len(log))
		}
		s.ctlSucceeds("rotate-password", "shop", "--force")
		for _, command := range [][]string{{"switchover", "--force"}, {"restart", "--rolling", "--force"}} {
			s.ctlSucceeds(command[0], command[1:]...)
			for _, client := range clients {
				s.pooledExec(client, "SELECT 1")
			}
			s.waitStable()
		}
		for i, p := range s.Poolers {
			log, err := os.ReadFile(p.LogFile())
			s.must(err)
			if strings.Contains(string(log[logged[i]:]), "password authentication failed") {
				s.Errorf("a server login has failed:\n%s", log)
			}
		}
	})
	s.step("a password that pgha does not manage", func(s *scenario) {
		p, primary := s.Poolers[0], s.waitStable()
		client := s.pooled(p, "")
		s.sql(primary, "ALTER ROLE app PASSWORD 'changed'")
		s.sql(primary, "SELECT count(pg_terminate_backend(pid, 10000)) FROM pg_stat_activity WHERE usename = 'app'")
		result := s.inBackground(client, "SELECT 1")
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the stall to be reported", func(ctx context.Context) (bool, string) {
			why := primary.Why(ctx)
			return len(result) > 0 || strings.Contains(why, "no server connection"), why
		}))
		if len(result) == 0 {
			out, _ := s.ctlOutput("poolers")
			if strings.Contains(primary.Why(s.ctx), "role app") || !strings.Contains(strings.Join(strings.Fields(out), " "), "role app") {
				s.Errorf("only pghactl poolers must name the role:\n%s", out)
			}
		}
		if len(result) > 0 { // newer versions of PgBouncer pass the server's error on, so that no client waits
			if err := <-result; err == nil || !strings.Contains(err.Error(), "28P01") {
				s.Errorf("got %v, want a failed login", err)
			}
			return
		}
		_, _ = p.Connect(s.ctx, p.DSN()+" password=changed") // PgBouncer takes the keys, even if it rejects this client
		s.must(s.awaitResult(result))
	})
}

// declarePooledRole declares the role shop and its database, and returns one client on each pooler.
func (s *scenario) declarePooledRole() (clients []*pgx.Conn) {
	s.Helper()
	s.expectCtl(0, s.applyArgs("{roles: [{name: shop, password: generate}], databases: [{name: shop, owner: shop}]}", "--force"))
	primary := s.waitStable()
	password, err := os.ReadFile(filepath.Join(primary.StateDir(), "credentials", "shop", "password"))
	s.must(err)
	login := " user=shop dbname=shop password=" + strings.TrimSpace(string(password))
	for _, p := range s.Poolers {
		s.waitLogin(p, p.DSN()+login)
		clients = append(clients, s.pooled(p, login))
	}
	return clients
}
