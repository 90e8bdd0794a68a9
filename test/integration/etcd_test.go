//go:build integration

package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pgha/pgha/test/cluster"
)

var failsafeOff = regexp.MustCompile(`(?m)^patroni_failsafe_mode_enabled\{.*\} 0$`)

// TestEtcd_Outages checks outages of an external etcd, in order of severity.
func TestEtcd_Outages(t *testing.T) {
	// Not parallel, because it asserts timing.
	s := newScenario(t, cluster.Options{
		HAProxy: true, Etcd: cluster.EtcdExternal, EtcdMembers: 3,
		TTL: 7 * time.Second, // every step lasts for at least one lease
	})
	s.step("etcd leader is killed", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		old := s.waitStable()
		fault := cluster.Mono()
		_, err := s.Etcd.KillLeader(s.ctx)
		s.must(err)
		s.checkUndisturbed(w, old, fault, s.Options.TTL)
		s.must(s.Etcd.Restore(s.ctx))
		s.verify(noLoss, fault, w, nil)
	})
	s.step("quorum is lost for less than the TTL", func(s *scenario) {
		w := s.startWriter(cluster.WriterOptions{})
		old := s.waitStable()
		fault := cluster.Mono()
		_, err := s.Etcd.FreezeMajority(s.ctx)
		s.must(err)
		// Up to a third of the TTL may already have elapsed, and the lease keeps aging while etcd is frozen.
		s.checkUndisturbed(w, old, fault, s.Options.TTL/2)
		s.must(s.Etcd.Restore(s.ctx))
		s.checkUndisturbed(w, old, fault, s.Options.TTL)
		s.verify(noLoss, fault, w, nil)
	})
	// etcd serves reads but rejects writes. No other member could take over, so the primary must keep running.
	s.step("the primary's agent is restarted while etcd has exceeded its quota", func(s *scenario) {
		primary := s.waitStable()
		alarm := func(action pb.AlarmRequest_AlarmAction) {
			_, err := pb.NewMaintenanceClient(s.Etcd.Client().ActiveConnection()).Alarm(s.ctx,
				&pb.AlarmRequest{Action: action, Alarm: pb.AlarmType_NOSPACE})
			s.must(err)
		}
		alarm(pb.AlarmRequest_ACTIVATE)
		if _, err := s.Etcd.Client().Put(s.ctx, "/full", ""); err == nil {
			s.Fatalf("etcd accepts writes despite the NOSPACE alarm")
		}
		w := s.startWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		server := primary.PostmasterPID()
		s.must(primary.Kill9(s.ctx, cluster.Agent))
		s.must(primary.Start())
		s.must(s.Holds(s.ctx, 3*s.Options.TTL, "PostgreSQL keeps running", func(context.Context) (bool, string) {
			now := primary.PostmasterPID()
			return server != 0 && now == server, fmt.Sprintf("postmaster PID is %d, was %d", now, server)
		}))
		s.must(s.WaitRole(s.ctx, primary, "primary", shortTimeout))
		s.must(w.WaitAcks(s.ctx, 20, shortTimeout))
		alarm(pb.AlarmRequest_DEACTIVATE)
		s.waitStable()
		s.verify(noLoss, fault, w, nil)
	})
	s.step("quorum is lost for longer without failsafe mode: read-only until it returns", func(s *scenario) {
		s.disableFailsafe()
		w := s.startWriter(cluster.WriterOptions{})
		witness := s.startWitness()
		fault := cluster.Mono()
		_, err := s.Etcd.KillMajority(s.ctx)
		s.must(err)
		gone := cluster.Mono()
		s.must(s.WaitFor(s.ctx, s.Options.TTL+shortTimeout, "no member to report itself as primary",
			func(ctx context.Context) (bool, string) {
				p := s.Primary(ctx)
				return p == nil, fmt.Sprint("primary: ", p)
			}))
		s.checkNoWritesAfter(gone+s.Options.TTL, w.Ledger, witness.Ledger)
		s.must(s.Etcd.Restore(s.ctx))
		s.waitStable()
		s.must(w.WaitAcks(s.ctx, 25, promoteTimeout))
		s.outage(w, fault)
		s.verify(noLoss, fault, w, witness)
	})
}

// TestEtcd_EmbeddedRecoversFromFullDatabase fills the real quota with the keys of another program, and deletes them.
func TestEtcd_EmbeddedRecoversFromFullDatabase(t *testing.T) {
	// Not parallel, because it asserts timing.
	s := newScenario(t, cluster.Options{})
	primary, etcd := s.waitStable(), s.Etcd.Client()
	w := s.startWriter(cluster.WriterOptions{})
	fault, value := cluster.Mono(), strings.Repeat("x", 1<<20)
	for i, err := 0, error(nil); !errors.Is(err, rpctypes.ErrNoSpace); i++ {
		s.must(s.ctx.Err())
		_, err = etcd.Put(s.ctx, fmt.Sprint("/filler/", i), value)
	}
	waitReported := func(want bool) {
		s.must(s.WaitFor(s.ctx, 2*time.Minute, fmt.Sprint("etcd_full: ", want), func(ctx context.Context) (bool, string) {
			r, err := primary.HTTP(ctx, "GET", "/metrics", nil)
			return err == nil && strings.Contains(r.Body, `pgha_problem{code="etcd_full"`) == want, fmt.Sprint(err)
		}))
	}
	waitReported(true)
	_, err := etcd.Delete(s.ctx, "/filler/", clientv3.WithPrefix())
	s.must(err)
	for _, endpoint := range s.Etcd.Endpoints() {
		s.must(s.WaitFor(s.ctx, 3*time.Minute, "a small file and no alarm", func(ctx context.Context) (bool, string) {
			st, err := etcd.Status(ctx, endpoint)
			return err == nil && st.DbSize < 32<<20 && len(st.Errors) == 0, fmt.Sprint(st, err)
		}))
	}
	waitReported(false)
	s.checkUndisturbed(w, primary, fault, time.Second)
	s.must(primary.Kill9(s.ctx, cluster.Node))
	s.must(s.WaitFor(s.ctx, promoteTimeout, "a failover", func(ctx context.Context) (bool, string) {
		p := s.Primary(ctx)
		return p != nil && p != primary, fmt.Sprint("primary: ", p)
	}))
	s.must(primary.PowerOn(s.ctx))
	s.waitStable()
	s.verify(noLoss, fault, w, nil)
}

// disableFailsafe turns failsafe mode off and waits until every member has applied the change.
func (s *scenario) disableFailsafe() {
	s.Helper()
	s.patch(map[string]any{"failsafe_mode": false})
	s.must(s.WaitFor(s.ctx, shortTimeout, "failsafe mode to be off on all members", func(ctx context.Context) (bool, string) {
		for _, m := range s.Members {
			resp, err := m.HTTP(ctx, "GET", "/metrics", nil)
			if err != nil || !failsafeOff.MatchString(resp.Body) {
				return false, fmt.Sprint(m.Name, err)
			}
		}
		return true, ""
	}))
}

// checkUndisturbed checks that the primary keeps its role for d and continues to accept writes.
func (s *scenario) checkUndisturbed(w *cluster.Writer, primary *cluster.Member, fault, d time.Duration) {
	s.Helper()
	s.checkStaysPrimary(primary, d)
	s.must(w.WaitAcks(s.ctx, 20, shortTimeout))
	s.checkSameServer(w, fault)
}

// patch changes the cluster's dynamic configuration through the first member.
func (s *scenario) patch(change map[string]any) {
	s.Helper()
	s.patchVia(s.Members[0], change)
}

func (s *scenario) patchVia(m *cluster.Member, change map[string]any) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, shortTimeout, "PATCH /config", func(ctx context.Context) (bool, string) {
		resp, err := m.HTTP(ctx, "PATCH", "/config", change)
		return err == nil && resp.Code == 200, fmt.Sprint(resp, err)
	}))
}

// TestEtcd_DataLossDoesNotBootstrap checks that a member without data does not bootstrap a new cluster in an empty etcd
// while another member still has the data.
func TestEtcd_DataLossDoesNotBootstrap(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	s.step("a surviving standby is promoted by a manual failover", func(s *scenario) {
		primary := s.waitStable()
		survivor, empty := s.Others(primary)[0], s.Others(primary)[1]
		_, err := primary.SQLOnce(s.ctx, "CREATE TABLE precious AS SELECT 1 AS id")
		s.must(err)
		s.must(s.WaitFor(s.ctx, shortTimeout, "the table on "+survivor.Name, func(ctx context.Context) (bool, string) {
			n, err := survivor.SQL(ctx, "SELECT count(*) FROM precious")
			return n == "1", fmt.Sprint(n, err)
		}))
		s.killAllButEtcd(s.Members...)
		_, err = s.Etcd.Client().Delete(s.ctx, s.Key(""), clientv3.WithPrefix())
		s.must(err)
		s.must(os.RemoveAll(empty.DataDir()))
		s.must(survivor.PowerOn(s.ctx))
		s.must(s.WaitFor(s.ctx, shortTimeout, survivor.Name+" to register in etcd", func(ctx context.Context) (bool, string) {
			value, err := s.Get(ctx, "members/"+survivor.Name)
			return value != "", fmt.Sprint(value, err)
		}))
		s.must(empty.PowerOn(s.ctx))
		s.must(s.WaitLog(s.ctx, empty, shortTimeout, "refusing to bootstrap a new cluster",
			survivor.Name+" already has data"))
		if value, err := s.Get(s.ctx, "leader"); err != nil || value != "" {
			s.Errorf("leader key = %q, %v; want none", value, err)
		}
		out, err := s.Pghactl("failover", s.Options.Scope, "--candidate", survivor.Name, "--force")
		s.Log(out)
		s.must(err)
		leader, err := s.WaitHealthy(s.ctx, 1, recoveryTimeout)
		s.must(err)
		if n, err := leader.SQLOnce(s.ctx, "SELECT count(*) FROM precious"); err != nil || leader != survivor || n != "1" {
			s.Errorf("leader is %s with %s rows, error %v; want the survivor with 1 row", leader.Name, n, err)
		}
		s.must(primary.PowerOn(s.ctx))
		s.waitStable()
	})
	s.step("a former primary that returns first waits for the other members", func(s *scenario) {
		old := s.waitStable()
		s.must(old.Crash(s.ctx))
		primary, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
		s.must(err)
		_, err = primary.SQLOnce(s.ctx, "INSERT INTO precious VALUES (2)")
		s.must(err)
		s.killAllButEtcd(s.Others(old)...)
		_, err = s.Etcd.Client().Delete(s.ctx, s.Key(""), clientv3.WithPrefix())
		s.must(err)
		s.must(old.PowerOn(s.ctx))
		s.must(s.WaitFor(s.ctx, shortTimeout, old.Name+" to wait for the other members", func(ctx context.Context) (bool, string) {
			why := old.Why(ctx)
			return strings.Contains(why, "may have been the leader after this member"), why
		}))
		for _, m := range s.Others(old) {
			s.must(m.PowerOn(s.ctx))
		}
		if n, err := s.waitStable().SQLOnce(s.ctx, "SELECT count(*) FROM precious"); err != nil || n != "2" {
			s.Errorf("got %s rows, error %v; want the 2 rows of the last primary", n, err)
		}
	})
}
