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
	s := begin(t, cluster.Options{HAProxy: true, TTL: 12 * time.Second})
	s.chapter("two switchovers under load lose nothing", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		start := cluster.Mono()
		for range 2 {
			old := s.settle()
			candidate := s.Others(old)[0]
			fault := cluster.Mono()
			s.post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, http.StatusOK, candidate.Name)
			s.ok(s.WaitRole(s.ctx, candidate, "primary", promoteTime))
			s.resumed(w, candidate)
			s.soon(w, fault)
		}
		s.judge(nothingLost, start, w, witness)
	})
	s.chapter("without a named candidate", func(s *story) {
		old := s.settle()
		out, err := s.Pghactl("switchover", s.Options.Scope, "--leader", old.Name, "--force")
		s.ok(err)
		s.Log(out)
		now := s.settle()
		if now == old {
			s.Errorf("%s is still the primary", old.Name)
		}
		s.queries(now, old)
	})
	s.chapter("scheduled", func(s *story) {
		old := s.settle()
		candidate := s.Others(old)[1]
		at := time.Now().Add(3 * time.Second)
		s.post("/switchover", map[string]any{
			"leader": old.Name, "candidate": candidate.Name, "scheduled_at": at.Format(time.RFC3339Nano),
		}, http.StatusAccepted, "scheduled")
		s.ok(s.WaitRole(s.ctx, candidate, "primary", promoteTime))
		if early := time.Until(at); early > 0 {
			s.Errorf("the scheduled action ran %s too early", early)
		}
	})
	s.chapter("a scheduled switchover can be canceled", func(s *story) {
		old := s.settle()
		s.post("/switchover", map[string]any{
			"leader": old.Name, "scheduled_at": time.Now().Add(time.Hour).Format(time.RFC3339Nano),
		}, http.StatusAccepted, "scheduled")
		answer, err := old.HTTP(s.ctx, http.MethodDelete, "/switchover", nil)
		s.ok(err)
		if answer.Code != http.StatusOK {
			s.Errorf("DELETE /switchover: got %v, want 200", answer)
		}
	})
	s.chapter("invalid requests are rejected without side effects", func(s *story) {
		old := s.settle()
		other := s.Others(old)[0]
		epoch, err := s.Get(s.ctx, "pgha/epoch")
		s.ok(err)
		s.post("/switchover", map[string]any{"leader": other.Name}, http.StatusPreconditionFailed, "leader name does not match")
		s.post("/switchover", map[string]any{"leader": old.Name, "candidate": "nobody"}, http.StatusPreconditionFailed, "candidate does not exist")
		s.post("/switchover", map[string]any{"leader": old.Name, "candidate": old.Name}, http.StatusBadRequest, "same")
		s.post("/switchover", map[string]any{"candidate": other.Name}, http.StatusBadRequest, "leader")
		s.post("/failover", map[string]any{}, http.StatusBadRequest, "")
		if now, err := s.Get(s.ctx, "pgha/epoch"); err != nil || now != epoch {
			s.Errorf("a rejected request started a new leader epoch: %s → %s (%v)", epoch, now, err)
		}
	})
	s.chapter("manual failover with a leader", func(s *story) {
		old := s.settle()
		candidate := s.Others(old)[0]
		s.post("/failover", map[string]any{"candidate": candidate.Name}, http.StatusOK, candidate.Name)
		s.ok(s.WaitRole(s.ctx, candidate, "primary", promoteTime))
	})
	s.chapter("the former primary streams after a switchover while paused", func(s *story) {
		old := s.settle()
		candidate := s.Others(old)[0]
		s.patch(map[string]any{"pause": true})
		s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be paused", s.paused(true)))
		s.post("/switchover", map[string]any{"leader": old.Name, "candidate": candidate.Name}, http.StatusOK, candidate.Name)
		s.ok(s.WaitRole(s.ctx, candidate, "primary", promoteTime))
		s.ok(s.WaitFor(s.ctx, healTime, old.Name+" to stream", func(ctx context.Context) (bool, string) {
			state, err := candidate.SQL(ctx, "SELECT state FROM pg_stat_replication WHERE application_name = '"+old.Name+"'")
			return state == "streaming", fmt.Sprint(state, err)
		}))
		s.patchBy(candidate, map[string]any{"pause": nil})
		s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be resumed", s.paused(false)))
	})
	s.chapter("manual failover without a leader", func(s *story) {
		old := s.settle()
		s.patch(map[string]any{"pause": true})
		s.ok(s.WaitFor(s.ctx, noticeTime, "all members to be paused", s.paused(true)))
		s.ok(old.PowerOff(s.ctx))
		candidate := s.Others(old)[0]
		// There is no automatic failover while paused, even after the lease has expired.
		s.ok(s.WaitFor(s.ctx, noticeTime, "the leader key to disappear", func(ctx context.Context) (bool, string) {
			leader, err := s.Get(ctx, "leader")
			return err == nil && leader == "", leader
		}))
		s.ok(s.Holds(s.ctx, s.Options.TTL, "no primary while paused", func(ctx context.Context) (bool, string) {
			p := s.Primary(ctx)
			return p == nil, fmt.Sprint(p)
		}))
		answer, err := candidate.HTTP(s.ctx, http.MethodPost, "/failover", map[string]any{"candidate": candidate.Name})
		s.ok(err)
		s.Log(answer)
		s.ok(s.WaitRole(s.ctx, candidate, "primary", promoteTime))
		s.patchBy(candidate, map[string]any{"pause": nil})
		s.ok(old.Start())
		s.settle()
	})
}

// checkQuery runs `pghactl query` against the leader and a replica. An SQL error is printed as a row, with exit status
// 0.
func (s *story) queries(leader, replica *cluster.Member) {
	s.Helper()
	const sql = "SELECT pg_is_in_recovery() AS standby, host(inet_server_addr()) AS at, 7 AS n, NULL AS none"
	login, err := url.Parse(leader.DSN())
	s.ok(err)
	password, _ := login.User.Password()
	for _, c := range []struct {
		flags []string
		want  string
	}{
		{[]string{"-c", sql}, "standby\tat\tn\tnone\nFalse\t" + leader.Address + "\t7\tNone\n"},
		{[]string{"-c", sql, "-m", replica.Name, "--format", "json"}, `[{"standby": true, "at": "` + replica.Address + `", "n": 7, "none": null}]`},
		{[]string{"-c", "SELECT nothing"}, "ERROR, SQLSTATE: 42703"},
	} {
		out, err := s.Cluster.Run("env", append([]string{"PGPASSWORD=" + password, s.Options.Ctl, "-c", s.CtlConfig(), "query", "-U", login.User.Username()}, c.flags...)...)
		if err != nil || !strings.Contains(out, c.want) {
			s.Errorf("pghactl query %q: %q, %v, want %q", c.flags, out, err, c.want)
		}
	}
}

// post sends a request to the primary's agent and checks the status code and body of the response.
func (s *story) post(path string, body map[string]any, code int, text string) {
	s.Helper()
	var primary *cluster.Member
	s.ok(s.WaitFor(s.ctx, noticeTime, "a primary", func(ctx context.Context) (bool, string) {
		primary = s.Primary(ctx)
		return primary != nil, "none"
	}))
	answer, err := primary.HTTP(s.ctx, http.MethodPost, path, body)
	s.ok(err)
	if answer.Code != code || !strings.Contains(answer.Body, text) {
		s.Errorf("POST %s %v: got %d %q, want %d with %q", path, body, answer.Code, answer.Body, code, text)
	}
}

// paused returns a condition that holds when every running member reports the wanted pause state.
func (s *story) paused(want bool) func(context.Context) (bool, string) {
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
