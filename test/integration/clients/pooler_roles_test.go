//go:build integration

package clients

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

// PgBouncer connects to PostgreSQL with the SCRAM keys of the last client login, which a new password invalidates.
func TestPooler_SessionsSurviveNewPassword(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, harness.PoolerOptions())
	s.Must(s.StartPoolers(s.Ctx))
	clients := s.DeclarePooledRole()
	s.Step("a rotation, a switchover and a rolling restart", func(s *harness.Scenario) {
		// A pooler that starts before the leader has created its role logs a failed login too.
		var logged []int
		for _, p := range s.Poolers {
			log, err := os.ReadFile(p.LogFile())
			s.Must(err)
			logged = append(logged, len(log))
		}
		s.CtlSucceeds("rotate-password", "shop", "--force")
		for _, command := range [][]string{{"switchover", "--force"}, {"restart", "--rolling", "--force"}} {
			s.CtlSucceeds(command[0], command[1:]...)
			for _, client := range clients {
				s.PooledExec(client, "SELECT 1")
			}
			s.WaitStable()
		}
		for i, p := range s.Poolers {
			log, err := os.ReadFile(p.LogFile())
			s.Must(err)
			if strings.Contains(string(log[logged[i]:]), "password authentication failed") {
				s.Errorf("a server login has failed:\n%s", log)
			}
		}
	})
	s.Step("a password that pgha does not manage", func(s *harness.Scenario) {
		p, primary := s.Poolers[0], s.WaitStable()
		client := s.Pooled(p, "")
		s.SQL(primary, "ALTER ROLE app PASSWORD 'changed'")
		s.SQL(primary, "SELECT count(pg_terminate_backend(pid, 10000)) FROM pg_stat_activity WHERE usename = 'app'")
		result := s.InBackground(client, "SELECT 1")
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the stall to be reported", func(ctx context.Context) (bool, string) {
			why := primary.Why(ctx)
			return len(result) > 0 || strings.Contains(why, "no server connection"), why
		}))
		if len(result) == 0 {
			out, _ := s.CtlOutput("poolers")
			if strings.Contains(primary.Why(s.Ctx), "role app") || !strings.Contains(strings.Join(strings.Fields(out), " "), "role app") {
				s.Errorf("only pghactl poolers must name the role:\n%s", out)
			}
		}
		if len(result) > 0 { // newer versions of PgBouncer pass the server's error on, so that no client waits
			if err := <-result; err == nil || !strings.Contains(err.Error(), "28P01") {
				s.Errorf("got %v, want a failed login", err)
			}
			return
		}
		_, _ = p.Connect(s.Ctx, p.DSN()+" password=changed") // PgBouncer takes the keys, even if it rejects this client
		s.Must(s.AwaitResult(result))
	})
}
