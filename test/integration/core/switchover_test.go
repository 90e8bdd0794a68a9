//go:build integration

package core

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestSwitchover_Variants(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{HAProxy: true})
	s.Step("two switchovers under load lose nothing", switchOverTwiceUnderLoad)
	s.Step("without a named candidate", func(s *harness.Scenario) {
		old := s.WaitStable()
		out, err := s.Pghactl("switchover", s.Options.Scope, "--leader", old.Name, "--force")
		s.Must(err)
		s.Log(out)
		now := s.WaitStable()
		if now == old {
			s.Errorf("%s is still the primary", old.Name)
		}
		checkQuery(s, now, old)
	})
	s.Step("the oldest writing transaction is named", func(s *harness.Scenario) {
		old := s.WaitStable()
		var pids []uint32
		for _, statement := range []string{"SELECT 1", "CREATE TABLE confidential ()", "CREATE TABLE younger ()"} {
			conn, err := s.Connect(s.Ctx, old.DSN(), nil)
			s.Must(err)
			s.Cleanup(func() { _ = conn.Close(context.Background()) })
			_, err = conn.Exec(s.Ctx, "BEGIN; "+statement)
			s.Must(err)
			pids = append(pids, conn.PgConn().PID())
		}
		s.WaitTrue(old, fmt.Sprint("SELECT now() - xact_start > '1s' FROM pg_stat_activity WHERE pid = ", pids[1]))
		out, err := s.Pghactl("switchover", "--force")
		s.Must(err)
		if !strings.Contains(out, fmt.Sprintf("(pid %d,", pids[1])) || strings.Contains(out, "confidential") {
			s.Errorf("want pid %d without its SQL, got:\n%s", pids[1], out)
		}
	})
	s.Step("scheduled", func(s *harness.Scenario) {
		old := s.WaitStable()
		candidate := s.Others(old)[1]
		at := time.Now().Add(3 * time.Second)
		s.Post("/switchover", map[string]any{
			"leader": old.Name, "candidate": candidate.Name, "scheduled_at": at.Format(time.RFC3339Nano),
		}, http.StatusAccepted, "scheduled")
		s.Must(s.WaitRole(s.Ctx, candidate, "primary", harness.PromoteTimeout))
		if early := time.Until(at); early > 0 {
			s.Errorf("the scheduled action ran %s too early", early)
		}
	})
	s.Step("a scheduled switchover can be canceled", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.Post("/switchover", map[string]any{
			"leader": old.Name, "scheduled_at": time.Now().Add(time.Hour).Format(time.RFC3339Nano),
		}, http.StatusAccepted, "scheduled")
		resp, err := old.HTTP(s.Ctx, http.MethodDelete, "/switchover", nil)
		s.Must(err)
		if resp.Code != http.StatusOK {
			s.Errorf("DELETE /switchover: got %v, want 200", resp)
		}
	})
	s.Step("invalid requests are rejected without side effects", func(s *harness.Scenario) {
		old := s.WaitStable()
		other := s.Others(old)[0]
		epoch, err := s.Get(s.Ctx, "pgha/epoch")
		s.Must(err)
		s.Post("/switchover", map[string]any{"leader": other.Name}, http.StatusPreconditionFailed,
			"leader name does not match")
		s.Post("/switchover", map[string]any{"leader": old.Name, "candidate": "nobody"}, http.StatusPreconditionFailed,
			"candidate does not exist")
		s.Post("/switchover", map[string]any{"leader": old.Name, "candidate": old.Name}, http.StatusBadRequest, "same")
		s.Post("/switchover", map[string]any{"candidate": other.Name}, http.StatusBadRequest, "leader")
		s.Post("/failover", map[string]any{}, http.StatusBadRequest, "")
		if now, err := s.Get(s.Ctx, "pgha/epoch"); err != nil || now != epoch {
			s.Errorf("a rejected request started a new leader epoch: %s → %s (%v)", epoch, now, err)
		}
	})
	s.Step("manual failover with a leader", func(s *harness.Scenario) {
		old := s.WaitStable()
		candidate := s.Others(old)[0]
		s.Post("/failover", map[string]any{"candidate": candidate.Name}, http.StatusOK, candidate.Name)
		s.Must(s.WaitRole(s.Ctx, candidate, "primary", harness.PromoteTimeout))
	})
	s.Step("the former primary streams after a switchover while paused", func(s *harness.Scenario) {
		old := s.WaitStable()
		candidate := s.Others(old)[0]
		s.Patch(map[string]any{"pause": true})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
		s.Post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, http.StatusOK,
			candidate.Name)
		s.Must(s.WaitRole(s.Ctx, candidate, "primary", harness.PromoteTimeout))
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, old.Name+" to stream", func(ctx context.Context) (bool, string) {
			state, err := candidate.SQL(ctx,
				"SELECT state FROM pg_stat_replication WHERE application_name = '"+old.Name+"'")
			return state == "streaming", fmt.Sprint(state, err)
		}))
		s.PatchVia(candidate, map[string]any{"pause": nil})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be resumed", s.Paused(false)))
	})
	s.Step("manual failover without a leader", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.Patch(map[string]any{"pause": true})
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "all members to be paused", s.Paused(true)))
		s.Must(old.Crash(s.Ctx))
		candidate := s.Others(old)[0]
		// There is no automatic failover while paused, even after the lease has expired.
		expiry := s.Options.TTL + harness.ShortTimeout
		s.Must(s.WaitFor(s.Ctx, expiry, "the leader key to disappear", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err == nil && leader == "", leader
		}))
		s.Must(s.Holds(s.Ctx, 2*s.Options.LoopWait, "there is no primary", func(ctx context.Context) (bool, string) {
			p := s.Primary(ctx)
			return p == nil, fmt.Sprint(p)
		}))
		resp, err := candidate.HTTP(s.Ctx, http.MethodPost, "/failover", map[string]any{"candidate": candidate.Name})
		s.Must(err)
		s.Log(resp)
		s.Must(s.WaitRole(s.Ctx, candidate, "primary", harness.PromoteTimeout))
		s.PatchVia(candidate, map[string]any{"pause": nil})
		s.Must(old.PowerOn(s.Ctx))
	})
	s.Step("asynchronous switchovers lose nothing either", func(s *harness.Scenario) {
		s.DisableSynchronousMode(s.WaitStable())
		switchOverTwiceUnderLoad(s)
	})
}

func switchOverTwiceUnderLoad(s *harness.Scenario) {
	w := s.NewWriter(cluster.WriterOptions{})
	witness := s.NewWitness()
	start := cluster.Mono()
	for range 2 {
		old := s.WaitStable()
		candidate := s.Others(old)[0]
		fault := cluster.Mono()
		s.Post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, http.StatusOK,
			candidate.Name)
		s.Must(s.WaitRole(s.Ctx, candidate, "primary", harness.PromoteTimeout))
		s.WaitWritesOn(w, candidate)
		s.CheckShortOutage(w, fault)
	}
	s.CheckLedger(harness.NoLoss, start, w, witness)
}

// checkQuery runs `pghactl query` against the leader and a replica. An SQL error is printed as a row, with exit status
// 0.
func checkQuery(s *harness.Scenario, leader, replica *cluster.Member) {
	s.Helper()
	const sql = "SELECT pg_is_in_recovery() AS standby, host(inet_server_addr()) AS at, 7 AS n, NULL AS none"
	login, err := url.Parse(leader.DSN())
	s.Must(err)
	password, _ := login.User.Password()
	for _, c := range []struct {
		flags []string
		want  string
	}{
		{[]string{"-c", sql}, "standby\tat\tn\tnone\nFalse\t" + leader.Address + "\t7\tNone\n"},
		{[]string{"-c", sql, "-m", replica.Name, "--format", "json"}, `[{"standby": true, "at": "` + replica.Address + `", "n": 7, "none": null}]`},
		{[]string{"-c", "SELECT nothing"}, "ERROR, SQLSTATE: 42703"},
	} {
		out, err := s.Cluster.Run("env", append([]string{
			"PGPASSWORD=" + password, "PGSSLCERT=" + s.ClientCertificate(), "PGSSLKEY=" + s.ClientCertificate(),
			s.Options.Ctl, "-c", s.CtlConfig(), "query", "-U", login.User.Username(),
		}, c.flags...)...)
		if err != nil || !strings.Contains(out, c.want) {
			s.Errorf("pghactl query %q: %q, %v, want %q", c.flags, out, err, c.want)
		}
	}
}
