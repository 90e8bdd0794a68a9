//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pgha/pgha/test/cluster"
)

var failsafeOff = regexp.MustCompile(`(?m)^patroni_failsafe_mode_enabled\{.*\} 0$`)

// TestEtcd_Outages checks etcd outages of increasing severity.
func TestEtcd_Outages(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{HAProxy: true, EtcdMembers: 3, TTL: 7 * time.Second})
	s.chapter("etcd leader is killed", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		old := s.settle()
		fault := cluster.Mono()
		_, err := s.Etcd.KillLeader(s.ctx)
		s.ok(err)
		s.undisturbed(w, old, fault, s.Options.TTL)
		s.ok(s.Etcd.Restore(s.ctx))
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("quorum is lost for less than the TTL", func(s *story) {
		w := s.load(cluster.WriterOptions{})
		old := s.settle()
		fault := cluster.Mono()
		_, err := s.Etcd.FreezeMajority(s.ctx)
		s.ok(err)
		// Up to a third of the TTL may already have elapsed, and the lease keeps aging while etcd is frozen.
		s.undisturbed(w, old, fault, s.Options.TTL/2)
		s.ok(s.Etcd.Restore(s.ctx))
		s.undisturbed(w, old, fault, s.Options.TTL)
		s.judge(nothingLost, fault, w, nil)
	})
	s.chapter("quorum is lost for longer without failsafe mode: read-only until it returns", func(s *story) {
		s.failsafeOff()
		w := s.load(cluster.WriterOptions{})
		witness := s.witness()
		fault := cluster.Mono()
		_, err := s.Etcd.KillMajority(s.ctx)
		s.ok(err)
		gone := cluster.Mono()
		s.ok(s.WaitFor(s.ctx, s.Options.TTL+noticeTime, "no member to report itself as primary", func(ctx context.Context) (bool, string) {
			p := s.Primary(ctx)
			return p == nil, fmt.Sprint("primary: ", p)
		}))
		s.nobodyWrites(gone+s.Options.TTL, w.Ledger, witness.Ledger)
		s.ok(s.Etcd.Restore(s.ctx))
		s.settle()
		s.ok(w.WaitAcks(s.ctx, 25, promoteTime))
		s.outage(w, fault)
		s.judge(nothingLost, fault, w, witness)
	})
}

// TestEtcd_AgentRestartWithQuotaExceeded restarts the primary's agent while etcd has exceeded its quota and serves
// reads but rejects writes. No other member could take over in that state, so the primary must keep running.
func TestEtcd_AgentRestartWithQuotaExceeded(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{HAProxy: true, TTL: 5 * time.Second})
	s.chapter("the primary's agent is killed and restarted", func(s *story) {
		primary := s.settle()
		alarm := func(action pb.AlarmRequest_AlarmAction) {
			_, err := pb.NewMaintenanceClient(s.Etcd.Client().ActiveConnection()).Alarm(s.ctx, &pb.AlarmRequest{Action: action, Alarm: pb.AlarmType_NOSPACE})
			s.ok(err)
		}
		alarm(pb.AlarmRequest_ACTIVATE)
		if _, err := s.Etcd.Client().Put(s.ctx, "/full", ""); err == nil {
			s.Fatalf("etcd accepts writes despite the NOSPACE alarm")
		}
		w := s.load(cluster.WriterOptions{})
		fault := cluster.Mono()
		server := primary.PostmasterPID()
		s.ok(primary.Kill9(s.ctx, cluster.Agent))
		s.ok(primary.Start())
		s.ok(s.Holds(s.ctx, 3*s.Options.TTL, "PostgreSQL keeps running", func(context.Context) (bool, string) {
			now := primary.PostmasterPID()
			return server != 0 && now == server, fmt.Sprintf("postmaster PID is %d, was %d", now, server)
		}))
		s.ok(s.WaitRole(s.ctx, primary, "primary", noticeTime))
		s.ok(w.WaitAcks(s.ctx, 20, noticeTime))
		alarm(pb.AlarmRequest_DEACTIVATE)
		s.settle()
		s.judge(nothingLost, fault, w, nil)
	})
}

// disableFailsafe turns failsafe mode off and waits until every member has applied the change.
func (s *story) failsafeOff() {
	s.Helper()
	s.patch(map[string]any{"failsafe_mode": false})
	s.ok(s.WaitFor(s.ctx, noticeTime, "failsafe mode to be off on all members", func(ctx context.Context) (bool, string) {
		for _, m := range s.Members {
			answer, err := m.HTTP(ctx, "GET", "/metrics", nil)
			if err != nil || !failsafeOff.MatchString(answer.Body) {
				return false, fmt.Sprint(m.Name, err)
			}
		}
		return true, ""
	}))
}

// checkUndisturbed checks that the primary keeps its role for d and continues to accept writes.
func (s *story) undisturbed(w *cluster.Writer, primary *cluster.Member, fault, d time.Duration) {
	s.Helper()
	s.staysPrimary(primary, d)
	s.ok(w.WaitAcks(s.ctx, 20, noticeTime))
	s.steady(w, fault)
}

// patch changes the cluster's dynamic configuration through the first member.
func (s *story) patch(change map[string]any) {
	s.Helper()
	s.patchBy(s.Members[0], change)
}

func (s *story) patchBy(m *cluster.Member, change map[string]any) {
	s.Helper()
	s.ok(s.WaitFor(s.ctx, noticeTime, "PATCH /config", func(ctx context.Context) (bool, string) {
		answer, err := m.HTTP(ctx, "PATCH", "/config", change)
		return err == nil && answer.Code == 200, fmt.Sprint(answer, err)
	}))
}

// TestEtcd_DataLossDoesNotBootstrap checks that a member without data does not bootstrap a new cluster in an empty etcd
// while another member still has the data.
func TestEtcd_DataLossDoesNotBootstrap(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 4 * time.Second})
	s.chapter("a surviving standby is promoted by a manual failover", func(s *story) {
		primary := s.settle()
		survivor, empty := s.Others(primary)[0], s.Others(primary)[1]
		_, err := primary.SQL(s.ctx, "CREATE TABLE precious AS SELECT 1 AS id")
		s.ok(err)
		s.ok(s.WaitFor(s.ctx, noticeTime, "the table on "+survivor.Name, func(ctx context.Context) (bool, string) {
			n, err := survivor.SQL(ctx, "SELECT count(*) FROM precious")
			return n == "1", fmt.Sprint(n, err)
		}))
		for _, m := range s.Members {
			s.ok(m.PowerOff(s.ctx))
		}
		_, err = s.Etcd.Client().Delete(s.ctx, s.Key(""), clientv3.WithPrefix())
		s.ok(err)
		s.ok(os.RemoveAll(empty.DataDir()))
		s.ok(survivor.PowerOn(s.ctx))
		s.ok(s.WaitFor(s.ctx, noticeTime, survivor.Name+" to register in etcd", func(ctx context.Context) (bool, string) {
			value, err := s.Get(ctx, "members/"+survivor.Name)
			return value != "", fmt.Sprint(value, err)
		}))
		s.ok(empty.PowerOn(s.ctx))
		s.ok(s.WaitLog(s.ctx, empty, noticeTime, "make a new cluster", survivor.Name+" has data"))
		if value, err := s.Get(s.ctx, "leader"); err != nil || value != "" {
			s.Errorf("leader key = %q, %v; want none", value, err)
		}
		out, err := s.Pghactl("failover", s.Options.Scope, "--candidate", survivor.Name, "--force")
		s.Log(out)
		s.ok(err)
		leader, err := s.WaitHealthy(s.ctx, 1, healTime)
		s.ok(err)
		if n, err := leader.SQL(s.ctx, "SELECT count(*) FROM precious"); err != nil || leader != survivor || n != "1" {
			s.Errorf("leader is %s with %s rows, error %v; want the survivor with 1 row", leader.Name, n, err)
		}
		s.ok(primary.PowerOn(s.ctx))
		s.settle()
	})
	s.chapter("a former primary that returns first waits for the other members", func(s *story) {
		old := s.settle()
		s.ok(old.PowerOff(s.ctx))
		primary, err := s.WaitPrimary(s.ctx, promoteTime, old)
		s.ok(err)
		_, err = primary.SQL(s.ctx, "INSERT INTO precious VALUES (2)")
		s.ok(err)
		for _, m := range s.Others(old) {
			s.ok(m.PowerOff(s.ctx))
		}
		_, err = s.Etcd.Client().Delete(s.ctx, s.Key(""), clientv3.WithPrefix())
		s.ok(err)
		s.ok(old.PowerOn(s.ctx))
		s.ok(s.WaitFor(s.ctx, noticeTime, old.Name+" to wait for the other members", func(ctx context.Context) (bool, string) {
			why := old.Why(ctx)
			return strings.Contains(why, "may have led after this member"), why
		}))
		for _, m := range s.Others(old) {
			s.ok(m.PowerOn(s.ctx))
		}
		if n, err := s.settle().SQL(s.ctx, "SELECT count(*) FROM precious"); err != nil || n != "2" {
			s.Errorf("got %s rows, error %v; want the 2 rows of the last primary", n, err)
		}
	})
}
