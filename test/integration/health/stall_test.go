//go:build integration

package health

import (
	"context"
	"errors"
	"net/http"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// stallDisks stalls the members' disks until the returned function is called or the test ends.
func stallDisks(s *harness.Scenario, members ...*cluster.Member) (resume func()) {
	s.Helper()
	var stalled []*cluster.Member
	resume = func() {
		for _, m := range stalled {
			if err := m.ResumeDisk(); err != nil {
				s.Error(err)
			}
		}
		stalled = nil
	}
	s.T.Cleanup(resume)
	for _, m := range members {
		s.Must(m.StallDisk())
		stalled = append(stalled, m)
	}
	return resume
}

// replacesStalledPrimary returns a step in which a fault stalls the primary. A standby must accept writes while the fault
// lasts. After it, the old primary must acknowledge nothing, and rejoin.
func replacesStalledPrimary(p harness.LossPolicy, inject func(s *harness.Scenario, primary *cluster.Member) (repair func())) func(*harness.Scenario) {
	return func(s *harness.Scenario) {
		old := s.WaitStable()
		w, witness := s.NewWriter(cluster.WriterOptions{}), s.NewWitness()
		fault := cluster.Mono()
		repair := inject(s, old)
		var successor *cluster.Member
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a standby to take over", func(ctx context.Context) (bool, string) {
			for _, m := range s.Others(old) {
				if m.Code(ctx, "/primary") == http.StatusOK {
					successor = m
				}
			}
			return successor != nil, old.Why(ctx)
		}))
		s.Logf("%s took over %s after the fault", successor.Name, (cluster.Mono() - fault).Round(100*time.Millisecond))
		s.WaitWritesOn(w, successor)
		if code := old.Code(s.Ctx, "/primary"); code == http.StatusOK {
			s.Errorf("/primary of the stalled member returned %d", code)
		}
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the history to name the cause", func(context.Context) (bool, string) {
			out, _ := s.Pghactl("history", "-o", "json")
			return strings.Contains(out, "server stalled"), out
		}))
		repair()
		s.CheckLedger(p, fault, w, witness)
	}
}

func freezes(kinds cluster.Kind) func(*harness.Scenario, *cluster.Member) func() {
	return func(s *harness.Scenario, m *cluster.Member) func() {
		s.Must(m.Freeze(s.Ctx, kinds))
		return func() { s.Must(m.Thaw(s.Ctx)) }
	}
}

func stallsDisk(s *harness.Scenario, m *cluster.Member) func() { return stallDisks(s, m) }

// A frozen file system still serves reads, which must not count as progress.
func stallsDiskExceptReads(s *harness.Scenario, m *cluster.Member) func() {
	resume, stopReading := stallDisks(s, m), m.KeepReadingDisk()
	return func() { resume(); s.Must(stopReading()) }
}

func TestStall_HungServerIsReplaced(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewStallScenario(t, cluster.Options{})
	s.Step("all processes", replacesStalledPrimary(harness.NoLoss, freezes(cluster.Server)))
	s.Step("postmaster", replacesStalledPrimary(harness.NoLoss, freezes(cluster.Postmaster)))
	s.WaitOutput("2 times in a row", "list")
}

// stallSharedStorage stalls the primary's disk and the standbys, repairs the standbys, and checks that the primary stays the
// leader until shortly afterwards. The returned function resumes its disk.
func stallSharedStorage(s *harness.Scenario, primary *cluster.Member, stallStandby func(*harness.Scenario, *cluster.Member) func()) func() {
	s.Helper()
	resume := stallDisks(s, primary)
	var repairs []func()
	for _, m := range s.Others(primary) {
		repairs = append(repairs, stallStandby(s, m))
	}
	s.WaitRule(primary, "leader.stalled")
	leads := func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return err != nil || strings.TrimSpace(leader) == primary.Name, leader
	}
	s.Must(s.Holds(s.Ctx, 2*harness.StallTimeout, primary.Name+" stays the leader", leads))
	for _, repair := range repairs { // the volumes on shared storage do not recover at the same instant
		repair()
	}
	s.Must(s.Holds(s.Ctx, 3*time.Second, primary.Name+" has time to recover too", leads))
	return resume
}

// etcd's data, the state directories and the fencers' logs are on the stalled disks too.
func TestStall_DiskInQuorumMode(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewStallScenario(t, cluster.Options{Disks: []string{"a", "b", "c"}})
	s.Step("primary", replacesStalledPrimary(harness.NoLoss, stallsDiskExceptReads))
	s.Step("only the standbys recover", func(s *harness.Scenario) {
		primary, w := s.WaitStable(), s.NewWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		// Depending on timing, a stalled disk makes a standby unresponsive before it can start a test. This forces that case.
		resume := stallSharedStorage(s, primary, freezes(cluster.Server))
		next, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, primary)
		s.Must(err)
		s.WaitWritesOn(w, next)
		resume()
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.SetStallTimeout(0)
	for name, noticed := range map[string]bool{"manual failover": true, "manual failover before the stall is noticed": false} {
		s.Step(name, replacesStalledPrimary(harness.NoLoss, func(s *harness.Scenario, primary *cluster.Member) func() {
			resume := stallDisks(s, primary)
			if noticed {
				s.WaitRule(primary, "leader.stalled")
			}
			out, err := s.Pghactl("failover", "--candidate", s.MostAdvanced(s.Others(primary)).Name, "--force")
			s.Log(out)
			s.Must(err)
			return resume
		}))
	}
}

// An etcd member with a stalled disk keeps its watches open, but has no events for them. Any member may serve a watch,
// so each disk stalls in turn.
func TestStall_WatchLeavesStalledEtcd(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Disks: []string{"a", "b", "c"}})
	s.SetStallTimeout(0)
	for _, m := range s.Members {
		resume := stallDisks(s, m)
		s.MarkLogs()
		for _, pause := range []bool{true, false} { // the member may still deliver the first change
			s.PatchVia(s.Others(m)[0], map[string]any{"pause": pause})
			// The REST API shows a pause only once the fencer has saved it, which needs the disk.
			message := map[bool]string{true: "cluster paused", false: "cluster resumed"}[pause]
			for _, agent := range s.Members {
				s.Must(s.WaitLog(s.Ctx, agent, harness.PromoteTimeout, message))
			}
		}
		resume()
		s.WaitStable()
	}
}

func TestStall_AllDisks(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// The embedded etcd would stall too, for longer than the lease, and no member could take over in any case.
	s := harness.NewStallScenario(t, cluster.Options{Etcd: cluster.EtcdExternal, Disks: []string{"a", "b", "c"}})
	primary, w := s.WaitStable(), s.NewWriter(cluster.WriterOptions{})
	fault, postmaster := cluster.Mono(), primary.PostmasterPID()
	resume := stallSharedStorage(s, primary, stallsDisk)
	resume()
	s.WaitWritesOn(w, primary)
	if primary.PostmasterPID() != postmaster {
		s.Error("PostgreSQL was restarted")
	}
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

func TestStall_AsynchronousMode(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewStallScenario(t, cluster.Options{Mode: cluster.Asynchronous, Disks: []string{"a", "b", "c"}})
	s.Step("disk", replacesStalledPrimary(harness.NoLoss, stallsDisk))
	s.Step("disk, and a crash", replacesStalledPrimary(harness.TailLoss, func(s *harness.Scenario, primary *cluster.Member) func() {
		resume := stallDisks(s, primary)
		s.WaitRule(primary, "leader.stalled")
		s.Must(syscall.Kill(primary.PostmasterPID(), syscall.SIGKILL))
		return resume
	}))
	s.Step("all processes", replacesStalledPrimary(harness.TailLoss, freezes(cluster.Server)))
}

// Without a standby, the remedy for a stall is a restart.
func TestStall_OnlyMember(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewStallScenario(t, cluster.Options{Names: []string{"a"}})
	s.Step("one blocked session is not a stall", blockOneSession)
	s.Step("a hung server is restarted", hangOnlyMember)
}

func hangOnlyMember(s *harness.Scenario) {
	a := s.WaitStable()
	postmaster := a.PostmasterPID()
	s.Must(a.Freeze(s.Ctx, cluster.Server))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a new postmaster", func(ctx context.Context) (bool, string) {
		return a.PostmasterPID() != postmaster && a.Code(ctx, "/primary") == http.StatusOK, a.Why(ctx)
	}))
}

// A lock on pg_authid blocks every new session, and no WAL is flushed meanwhile. That is not a stall.
func TestStall_LockWaitIsNotAStall(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewStallScenario(t, cluster.Options{})
	primary := s.WaitStable()
	postmaster := primary.PostmasterPID()
	s.HoldSnapshot(primary, "LOCK pg_authid")
	// The agent's next test session, which is due within 30 s, starts its check of new sessions.
	s.Must(s.Holds(s.Ctx, 30*time.Second+3*harness.StallTimeout, "no stall", func(ctx context.Context) (bool, string) {
		why := primary.Why(ctx)
		return primary.PostmasterPID() == postmaster && !strings.Contains(why, "server_stalled"), why
	}))
	ctx, cancel := context.WithTimeout(s.Ctx, 2*time.Second)
	defer cancel()
	if conn, err := s.Connect(ctx, primary.DSN(), nil); err == nil {
		_ = conn.Close(s.Ctx)
		s.Fatal("the lock did not block new sessions")
	}
}

// An ordinary role can make its session wait for a page lock that it holds itself. Other sessions can still commit.
func blockOneSession(s *harness.Scenario) {
	a := s.WaitStable()
	postmaster := a.PostmasterPID()
	conn, err := s.Connect(s.Ctx, a.DSN(), nil)
	s.Must(err)
	_, err = conn.Exec(s.Ctx, `
		CREATE FUNCTION diff(float8, float8) RETURNS float8 IMMUTABLE LANGUAGE plpgsql AS
			$$ BEGIN PERFORM count(*) FROM public.spans WHERE r @> 1::float8; RETURN $1 - $2; END $$;
		CREATE TYPE span AS RANGE (subtype = float8, subtype_diff = diff);
		CREATE TABLE spans (r span);
		CREATE INDEX ON spans USING gist (r);
		SET enable_seqscan = off`)
	s.Must(err)
	blocked := conn.PgConn()
	defer blocked.Conn().Close()
	blocked.Exec(context.Background(), "INSERT INTO spans SELECT span(i, i + 50) FROM generate_series(1, 1000) i")
	s.WaitProblem(a, "process "+strconv.Itoa(int(blocked.PID()))+" of role")
	s.Must(s.Holds(s.Ctx, 2*harness.StallTimeout, "PostgreSQL keeps running", func(ctx context.Context) (bool, string) {
		return a.PostmasterPID() == postmaster, a.Why(ctx)
	}))
	s.Must(a.Kill9(s.Ctx, cluster.Server)) // a shutdown would wait for the session
}

// walSenders returns the PIDs of the primary's two WAL senders, once commits wait for them.
func walSenders(s *harness.Scenario, primary *cluster.Member) (pids []int) {
	s.Helper()
	s.WaitForVoters(2)
	text, err := primary.SQLOnce(s.Ctx, "SELECT string_agg(pid::text, ' ') FROM pg_stat_replication")
	s.Must(err)
	for field := range strings.FieldsSeq(text) {
		pid, err := strconv.Atoi(field)
		s.Must(err)
		pids = append(pids, pid)
	}
	return pids
}

func TestStall_HungWALSenders(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewStallScenario(t, cluster.Options{})
	s.Step("stopped by a signal", func(s *harness.Scenario) {
		primary := s.WaitStable()
		conn, err := s.Connect(s.Ctx, primary.DSN(), nil)
		s.Must(err)
		defer conn.Close(s.Ctx)
		for _, pid := range walSenders(s, primary) {
			s.Must(unix.Kill(pid, unix.SIGSTOP))
		}
		ctx, cancel := context.WithTimeout(s.Ctx, harness.RecoveryTimeout)
		defer cancel()
		_, err = conn.Exec(ctx, "CREATE TABLE resumed ()")
		s.Must(err)
		var names string
		s.Must(conn.QueryRow(ctx, "SHOW synchronous_standby_names").Scan(&names))
		if names == "" {
			s.Error("quorum commit was turned off")
		}
	})
	s.Step("held by a debugger", func(s *harness.Scenario) {
		primary := s.WaitStable()
		conn, err := s.Connect(s.Ctx, primary.DSN(), nil)
		s.Must(err)
		defer conn.Close(s.Ctx)
		for _, pid := range walSenders(s, primary) {
			s.Must(trace(pid))
		}
		ctx, cancel := context.WithTimeout(s.Ctx, harness.RecoveryTimeout)
		defer cancel()
		if _, err := conn.Exec(ctx, "CREATE TABLE unconfirmed ()"); err == nil {
			s.Fatal("a commit was acknowledged without a standby")
		}
		_, err = s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, primary)
		s.Must(err)
		s.WaitStable()
	})
}

// trace stops a process as a debugger does, until it is killed.
func trace(pid int) error {
	attached := make(chan error)
	go func() {
		runtime.LockOSThread() // the tracer is a thread
		defer runtime.UnlockOSThread()
		err := unix.PtraceAttach(pid)
		attached <- err
		for err == nil || errors.Is(err, unix.EINTR) {
			_, err = unix.Wait4(pid, nil, unix.WALL, nil)
		}
	}()
	return <-attached
}
