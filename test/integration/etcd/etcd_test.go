//go:build integration

package etcd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestEtcd_Outages checks outages of an external etcd, in order of severity.
func TestEtcd_Outages(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	s := harness.New(t, cluster.Options{
		HAProxy: true, Etcd: cluster.EtcdExternal, EtcdMembers: 3,
		TTL: 7 * time.Second, // every step lasts for at least one lease
	})
	s.Step("etcd leader is killed", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		old := s.WaitStable()
		fault := cluster.Mono()
		_, err := s.Etcd.KillLeader(s.Ctx)
		s.Must(err)
		s.CheckUndisturbed(w, old, fault, s.Options.TTL)
		s.Must(s.Etcd.Restore(s.Ctx))
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("quorum is lost for less than the TTL", func(s *harness.Scenario) {
		w := s.NewWriter(cluster.WriterOptions{})
		old := s.WaitStable()
		fault := cluster.Mono()
		_, err := s.Etcd.FreezeMajority(s.Ctx)
		s.Must(err)
		// Up to a third of the TTL may already have elapsed, and the lease keeps aging while etcd is frozen.
		s.CheckUndisturbed(w, old, fault, s.Options.TTL/2)
		s.Must(s.Etcd.Restore(s.Ctx))
		s.CheckUndisturbed(w, old, fault, s.Options.TTL)
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	// etcd serves reads but rejects writes. No other member could take over, so the primary must keep running.
	s.Step("the primary's agent is restarted while etcd has exceeded its quota", func(s *harness.Scenario) {
		primary := s.WaitStable()
		alarm := func(action pb.AlarmRequest_AlarmAction) {
			_, err := pb.NewMaintenanceClient(s.Etcd.Client().ActiveConnection()).Alarm(s.Ctx,
				&pb.AlarmRequest{Action: action, Alarm: pb.AlarmType_NOSPACE})
			s.Must(err)
		}
		alarm(pb.AlarmRequest_ACTIVATE)
		if _, err := s.Etcd.Client().Put(s.Ctx, "/full", ""); err == nil {
			s.Fatalf("etcd accepts writes despite the NOSPACE alarm")
		}
		w := s.NewWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		server := primary.PostmasterPID()
		s.Must(primary.Kill9(s.Ctx, cluster.Agent))
		s.Must(primary.Start())
		s.Must(s.Holds(s.Ctx, 3*s.Options.TTL, "PostgreSQL keeps running", func(context.Context) (bool, string) {
			now := primary.PostmasterPID()
			return server != 0 && now == server, fmt.Sprintf("postmaster PID is %d, was %d", now, server)
		}))
		s.Must(s.WaitRole(s.Ctx, primary, "primary", harness.ShortTimeout))
		s.Must(w.WaitAcks(s.Ctx, 20, harness.ShortTimeout))
		alarm(pb.AlarmRequest_DEACTIVATE)
		s.WaitStable()
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("quorum is lost for longer without failsafe mode: read-only until it returns", func(s *harness.Scenario) {
		s.DisableFailsafe()
		w := s.NewWriter(cluster.WriterOptions{})
		witness := s.NewWitness()
		fault := cluster.Mono()
		_, err := s.Etcd.KillMajority(s.Ctx)
		s.Must(err)
		gone := cluster.Mono()
		s.Must(s.WaitFor(s.Ctx, s.Options.TTL+harness.ShortTimeout, "no member to report itself as primary",
			func(ctx context.Context) (bool, string) {
				p := s.Primary(ctx)
				return p == nil, fmt.Sprint("primary: ", p)
			}))
		s.CheckNoWritesAfter(gone+s.Options.TTL, w.Ledger, witness.Ledger)
		s.Must(s.Etcd.Restore(s.Ctx))
		s.WaitStable()
		s.Must(w.WaitAcks(s.Ctx, 25, harness.PromoteTimeout))
		s.Outage(w, fault)
		s.CheckLedger(harness.NoLoss, fault, w, witness)
	})
}

// TestEtcd_EmbeddedRecoversFromFullDatabase fills the real quota with the keys of another program, and deletes them.
func TestEtcd_EmbeddedRecoversFromFullDatabase(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	s := harness.New(t, cluster.Options{})
	primary, etcd := s.WaitStable(), s.Etcd.Client()
	w := s.NewWriter(cluster.WriterOptions{})
	fault, value := cluster.Mono(), strings.Repeat("x", 1<<20)
	for i, err := 0, error(nil); !errors.Is(err, rpctypes.ErrNoSpace); i++ {
		s.Must(s.Ctx.Err())
		_, err = etcd.Put(s.Ctx, fmt.Sprint("/filler/", i), value)
	}
	waitReported := func(want bool) {
		s.Must(s.WaitFor(s.Ctx, 2*time.Minute, fmt.Sprint("etcd_full: ", want), func(ctx context.Context) (bool, string) {
			r, err := primary.HTTP(ctx, "GET", "/metrics", nil)
			return err == nil && strings.Contains(r.Body, `pgha_problem{code="etcd_full"`) == want, fmt.Sprint(err)
		}))
	}
	waitReported(true)
	_, err := etcd.Delete(s.Ctx, "/filler/", clientv3.WithPrefix())
	s.Must(err)
	for _, endpoint := range s.Etcd.Endpoints() {
		s.Must(s.WaitFor(s.Ctx, 3*time.Minute, "a small file and no alarm", func(ctx context.Context) (bool, string) {
			st, err := etcd.Status(ctx, endpoint)
			return err == nil && st.DbSize < 32<<20 && len(st.Errors) == 0, fmt.Sprint(st, err)
		}))
	}
	waitReported(false)
	s.CheckUndisturbed(w, primary, fault, time.Second)
	s.Must(primary.Kill9(s.Ctx, cluster.Node))
	s.Must(s.WaitFor(s.Ctx, harness.PromoteTimeout, "a failover", func(ctx context.Context) (bool, string) {
		p := s.Primary(ctx)
		return p != nil && p != primary, fmt.Sprint("primary: ", p)
	}))
	s.Must(primary.PowerOn(s.Ctx))
	s.WaitStable()
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// TestEtcd_DataLossDoesNotBootstrap checks that a member without data does not bootstrap a new cluster in an empty etcd
// while another member still has the data.
func TestEtcd_DataLossDoesNotBootstrap(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Step("a surviving standby is promoted by a manual failover", func(s *harness.Scenario) {
		primary := s.WaitStable()
		survivor, empty := s.Others(primary)[0], s.Others(primary)[1]
		_, err := primary.SQLOnce(s.Ctx, "CREATE TABLE precious AS SELECT 1 AS id")
		s.Must(err)
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the table on "+survivor.Name, func(ctx context.Context) (bool, string) {
			n, err := survivor.SQL(ctx, "SELECT count(*) FROM precious")
			return n == "1", fmt.Sprint(n, err)
		}))
		s.KillAllButEtcd(s.Members...)
		_, err = s.Etcd.Client().Delete(s.Ctx, s.Key(""), clientv3.WithPrefix())
		s.Must(err)
		s.Must(os.RemoveAll(empty.DataDir()))
		s.Must(survivor.PowerOn(s.Ctx))
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, survivor.Name+" to register in etcd", func(ctx context.Context) (bool, string) {
			value, err := s.Get(ctx, "members/"+survivor.Name)
			return value != "", fmt.Sprint(value, err)
		}))
		s.Must(empty.PowerOn(s.Ctx))
		s.Must(s.WaitLog(s.Ctx, empty, harness.ShortTimeout, "refusing to bootstrap a new cluster",
			survivor.Name+" already has data"))
		if value, err := s.Get(s.Ctx, "leader"); err != nil || value != "" {
			s.Errorf("leader key = %q, %v; want none", value, err)
		}
		out, err := s.Pghactl("failover", s.Options.Scope, "--candidate", survivor.Name, "--force")
		s.Log(out)
		s.Must(err)
		leader, err := s.WaitHealthy(s.Ctx, 1, harness.RecoveryTimeout)
		s.Must(err)
		if n, err := leader.SQLOnce(s.Ctx, "SELECT count(*) FROM precious"); err != nil || leader != survivor || n != "1" {
			s.Errorf("leader is %s with %s rows, error %v; want the survivor with 1 row", leader.Name, n, err)
		}
		s.Must(primary.PowerOn(s.Ctx))
		s.WaitStable()
	})
	s.Step("a former primary that returns first waits for the other members", func(s *harness.Scenario) {
		old := s.WaitStable()
		s.Must(old.Crash(s.Ctx))
		primary, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
		s.Must(err)
		_, err = primary.SQLOnce(s.Ctx, "INSERT INTO precious VALUES (2)")
		s.Must(err)
		s.KillAllButEtcd(s.Others(old)...)
		_, err = s.Etcd.Client().Delete(s.Ctx, s.Key(""), clientv3.WithPrefix())
		s.Must(err)
		s.Must(old.PowerOn(s.Ctx))
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, old.Name+" to wait for the other members", func(ctx context.Context) (bool, string) {
			why := old.Why(ctx)
			return strings.Contains(why, "may have been the leader after this member"), why
		}))
		for _, m := range s.Others(old) {
			s.Must(m.PowerOn(s.Ctx))
		}
		if n, err := s.WaitStable().SQLOnce(s.Ctx, "SELECT count(*) FROM precious"); err != nil || n != "2" {
			s.Errorf("got %s rows, error %v; want the 2 rows of the last primary", n, err)
		}
	})
}
