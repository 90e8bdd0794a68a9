//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

func TestSwitchover_Variants(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{HAProxy: true})
	s.step("two switchovers under load lose nothing", switchOverTwiceUnderLoad)
	s.step("without a named candidate", func(s *scenario) {
		old := s.waitStable()
		out, err := s.Pghactl("switchover", s.Options.Scope, "--leader", old.Name, "--force")
		s.must(err)
		s.Log(out)
		now := s.waitStable()
		if now == old {
			s.Errorf("%s is still the primary", old.Name)
		}
		s.checkQuery(now, old)
	})
	s.step("the oldest writing transaction is named", func(s *scenario) {
		old := s.waitStable()
		var pids []uint32
		for _, statement := range []string{"SELECT 1", "CREATE TABLE confidential ()", "CREATE TABLE younger ()"} {
			conn, err := s.Connect(s.ctx, old.DSN(), nil)
			s.must(err)
			s.Cleanup(func() { _ = conn.Close(context.Background()) })
			_, err = conn.Exec(s.ctx, "BEGIN; "+statement)
			s.must(err)
			pids = append(pids, conn.PgConn().PID())
		}
		s.waitTrue(old, fmt.Sprint("SELECT now() - xact_start > '1s' FROM pg_stat_activity WHERE pid = ", pids[1]))
		out, err := s.Pghactl("switchover", "--force")
		s.must(err)
		if !strings.Contains(out, fmt.Sprintf("(pid %d,", pids[1])) || strings.Contains(out, "confidential") {
			s.Errorf("want pid %d without its SQL, got:\n%s", pids[1], out)
		}
	})
	s.step("scheduled", func(s *scenario) {
		old := s.waitStable()
		candidate := s.Others(old)[1]
		at := time.Now().Add(3 * time.Second)
		s.post("/switchover", map[string]any{
			"leader": old.Name, "candidate": candidate.Name, "scheduled_at": at.Format(time.RFC3339Nano),
		}, http.StatusAccepted, "scheduled")
		s.must(s.WaitRole(s.ctx, candidate, "primary", promoteTimeout))
		if early := time.Until(at); early > 0 {
			s.Errorf("the scheduled action ran %s too early", early)
		}
	})
	s.step("a scheduled switchover can be canceled", func(s *scenario) {
		old := s.waitStable()
		s.post("/switchover", map[string]any{
			"leader": old.Name, "scheduled_at": time.Now().Add(time.Hour).Format(time.RFC3339Nano),
		}, http.StatusAccepted, "scheduled")
		resp, err := old.HTTP(s.ctx, http.MethodDelete, "/switchover", nil)
		s.must(err)
		if resp.Code != http.StatusOK {
			s.Errorf("DELETE /switchover: got %v, want 200", resp)
		}
	})
	s.step("invalid requests are rejected without side effects", func(s *scenario) {
		old := s.waitStable()
		other := s.Others(old)[0]
		epoch, err := s.Get(s.ctx, "pgha/epoch")
		s.must(err)
		s.post("/switchover", map[string]any{"leader": other.Name}, http.StatusPreconditionFailed,
			"leader name does not match")
		s.post("/switchover", map[string]any{"leader": old.Name, "candidate": "nobody"}, http.StatusPreconditionFailed,
			"candidate does not exist")
		s.post("/switchover", map[string]any{"leader": old.Name, "candidate": old.Name}, http.StatusBadRequest, "same")
		s.post("/switchover", map[string]any{"candidate": other.Name}, http.StatusBadRequest, "leader")
		s.post("/failover", map[string]any{}, http.StatusBadRequest, "")
		if now, err := s.Get(s.ctx, "pgha/epoch"); err != nil || now != epoch {
			s.Errorf("a rejected request started a new leader epoch: %s → %s (%v)", epoch, now, err)
		}
	})
	s.step("manual failover with a leader", func(s *scenario) {
		old := s.waitStable()
		candidate := s.Others(old)[0]
		s.post("/failover", map[string]any{"candidate": candidate.Name}, http.StatusOK, candidate.Name)
		s.must(s.WaitRole(s.ctx, candidate, "primary", promoteTimeout))
	})
	s.step("the former primary streams after a switchover while paused", func(s *scenario) {
		old := s.waitStable()
		candidate := s.Others(old)[0]
		s.patch(map[string]any{"pause": true})
		s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
		s.post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, http.StatusOK,
			candidate.Name)
		s.must(s.WaitRole(s.ctx, candidate, "primary", promoteTimeout))
		s.must(s.WaitFor(s.ctx, recoveryTimeout, old.Name+" to stream", func(ctx context.Context) (bool, string) {
			state, err := candidate.SQL(ctx,
				"SELECT state FROM pg_stat_replication WHERE application_name = '"+old.Name+"'")
			return state == "streaming", fmt.Sprint(state, err)
		}))
		s.patchVia(candidate, map[string]any{"pause": nil})
		s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be resumed", s.paused(false)))
	})
	s.step("manual failover without a leader", func(s *scenario) {
		old := s.waitStable()
		s.patch(map[string]any{"pause": true})
		s.must(s.WaitFor(s.ctx, shortTimeout, "all members to be paused", s.paused(true)))
		s.must(old.Crash(s.ctx))
		candidate := s.Others(old)[0]
		// There is no automatic failover while paused, even after the lease has expired.
		expiry := s.Options.TTL + shortTimeout
		s.must(s.WaitFor(s.ctx, expiry, "the leader key to disappear", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err == nil && leader == "", leader
		}))
		s.must(s.Holds(s.ctx, 2*s.Options.LoopWait, "there is no primary", func(ctx context.Context) (bool, string) {
			p := s.Primary(ctx)
			return p == nil, fmt.Sprint(p)
		}))
		resp, err := candidate.HTTP(s.ctx, http.MethodPost, "/failover", map[string]any{"candidate": candidate.Name})
		s.must(err)
		s.Log(resp)
		s.must(s.WaitRole(s.ctx, candidate, "primary", promoteTimeout))
		s.patchVia(candidate, map[string]any{"pause": nil})
		s.must(old.PowerOn(s.ctx))
	})
	s.step("asynchronous switchovers lose nothing either", func(s *scenario) {
		s.disableSynchronousMode(s.waitStable())
		switchOverTwiceUnderLoad(s)
	})
}

func switchOverTwiceUnderLoad(s *scenario) {
	w := s.startWriter(cluster.WriterOptions{})
	witness := s.startWitness()
	start := cluster.Mono()
	for range 2 {
		old := s.waitStable()
		candidate := s.Others(old)[0]
		fault := cluster.Mono()
		s.post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, http.StatusOK,
			candidate.Name)
		s.must(s.WaitRole(s.ctx, candidate, "primary", promoteTimeout))
		s.waitWritesOn(w, candidate)
		s.checkShortOutage(w, fault)
	}
	s.verify(noLoss, start, w, witness)
}

// checkQuery runs `pghactl query` against the leader and a replica. An SQL error is printed as a row, with exit status
// 0.
func (s *scenario) checkQuery(leader, replica *cluster.Member) {
	s.Helper()
	const sql = "SELECT pg_is_in_recovery() AS standby, host(inet_server_addr()) AS at, 7 AS n, NULL AS none"
	login, err := url.Parse(leader.DSN())
	s.must(err)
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

// post sends a request to the primary's agent and checks the status code and body of the response.
func (s *scenario) post(path string, body map[string]any, code int, text string) {
	s.Helper()
	var primary *cluster.Member
	s.must(s.WaitFor(s.ctx, shortTimeout, "a primary", func(ctx context.Context) (bool, string) {
		primary = s.Primary(ctx)
		return primary != nil, "none"
	}))
	resp, err := primary.HTTP(s.ctx, http.MethodPost, path, body)
	s.must(err)
	if resp.Code != code || !strings.Contains(resp.Body, text) {
		s.Errorf("POST %s %v: got %d %q, want %d with %q", path, body, resp.Code, resp.Body, code, text)
	}
}

// paused returns a condition that holds when every running member reports the wanted pause state.
func (s *scenario) paused(want bool) func(context.Context) (bool, string) {
	return func(ctx context.Context) (bool, string) {
		for _, m := range s.Members {
			if !m.Running() {
				continue
			}
			status, err := m.Status(ctx)
			if err != nil || status.Pause != want {
				return false, fmt.Sprintf("%s: pause %t, %v", m.Name, status.Pause, err)
			}
		}
		return true, ""
	}
}
