//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/test/cluster"
)

// stallTimeout is the pgha.stall_timeout of these tests.
const stallTimeout = 8 * time.Second

func (s *scenario) setStallTimeout(d time.Duration) {
	s.Helper()
	s.patch(map[string]any{"pgha": map[string]any{"stall_timeout": int(d.Seconds())}})
}

// newStallScenario starts a cluster with a proxy and with stallTimeout.
func newStallScenario(t *testing.T, o cluster.Options) *scenario {
	t.Helper()
	o.HAProxy = true
	s := newScenario(t, o)
	s.setStallTimeout(stallTimeout)
	return s
}

// stallDisks stalls the members' disks until the returned function is called or the test ends.
func (s *scenario) stallDisks(members ...*cluster.Member) (resume func()) {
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
		s.must(m.StallDisk())
		stalled = append(stalled, m)
	}
	return resume
}

// waitRule waits until the current decision of m is the given rule.
func (s *scenario) waitRule(m *cluster.Member, rule string) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the rule "+rule, func(ctx context.Context) (bool, string) {
		var why struct{ Now restapi.CurrentRule }
		text := m.Why(ctx)
		return json.Unmarshal([]byte(text), &why) == nil && why.Now.Rule == rule, text
	}))
}

// replacesStalledPrimary returns a step in which a fault stalls the primary. A standby must accept writes while the fault
// lasts. After it, the old primary must acknowledge nothing, and rejoin.
func replacesStalledPrimary(p lossPolicy, inject func(s *scenario, primary *cluster.Member) (repair func())) func(*scenario) {
	return func(s *scenario) {
		old := s.waitStable()
		w, witness := s.startWriter(cluster.WriterOptions{}), s.startWitness()
		fault := cluster.Mono()
		repair := inject(s, old)
		var successor *cluster.Member
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "a standby to take over", func(ctx context.Context) (bool, string) {
			for _, m := range s.Others(old) {
				if m.Code(ctx, "/primary") == http.StatusOK {
					successor = m
				}
			}
			return successor != nil, old.Why(ctx)
		}))
		s.Logf("%s took over %s after the fault", successor.Name, (cluster.Mono() - fault).Round(100*time.Millisecond))
		s.waitWritesOn(w, successor)
		if code := old.Code(s.ctx, "/primary"); code == http.StatusOK {
			s.Errorf("/primary of the stalled member returned %d", code)
		}
		s.must(s.WaitFor(s.ctx, shortTimeout, "the history to name the cause", func(context.Context) (bool, string) {
			out, _ := s.Pghactl("history", "-o", "json")
			return strings.Contains(out, "server stalled"), out
		}))
		repair()
		s.verify(p, fault, w, witness)
	}
}

func freezes(kinds cluster.Kind) func(*scenario, *cluster.Member) func() {
	return func(s *scenario, m *cluster.Member) func() {
		s.must(m.Freeze(s.ctx, kinds))
		return func() { s.must(m.Thaw(s.ctx)) }
	}
}

func stallsDisk(s *scenario, m *cluster.Member) func() { return s.stallDisks(m) }

// A frozen file system still serves reads, which must not count as progress.
func stallsDiskExceptReads(s *scenario, m *cluster.Member) func() {
	resume, stopReading := s.stallDisks(m), m.KeepReadingDisk()
	return func() { resume(); s.must(stopReading()) }
}

func TestStall_HungServerIsReplaced(t *testing.T) {
	t.Parallel()
	s := newStallScenario(t, cluster.Options{})
	s.step("all processes", replacesStalledPrimary(noLoss, freezes(cluster.Server)))
	s.step("postmaster", replacesStalledPrimary(noLoss, freezes(cluster.Postmaster)))
	s.waitOutput("2 times in a row", "list")
}

// stallSharedStorage stalls the primary's disk and the standbys, repairs the standbys, and checks that the primary stays the
// leader until shortly afterwards. The returned function resumes its disk.
func (s *scenario) stallSharedStorage(primary *cluster.Member, stallStandby func(*scenario, *cluster.Member) func()) func() {
	s.Helper()
	resume := s.stallDisks(primary)
	var repairs []func()
	for _, m := range s.Others(primary) {
		repairs = append(repairs, stallStandby(s, m))
	}
	s.waitRule(primary, "leader.stalled")
	leads := func(ctx context.Context) (bool, string) {
		leader, err := s.Get(ctx, "leader")
		return err != nil || strings.TrimSpace(leader) == primary.Name, leader
	}
	s.must(s.Holds(s.ctx, 2*stallTimeout, primary.Name+" stays the leader", leads))
	for _, repair := range repairs { // the volumes on shared storage do not recover at the same instant
		repair()
	}
	s.must(s.Holds(s.ctx, 3*time.Second, primary.Name+" has time to recover too", leads))
	return resume
}

// etcd's data, the state directories and the fencers' logs are on the stalled disks too.
func TestStall_DiskInQuorumMode(t *testing.T) {
	t.Parallel()
	s := newStallScenario(t, cluster.Options{Disks: []string{"a", "b", "c"}})
	s.step("primary", replacesStalledPrimary(noLoss, stallsDiskExceptReads))
	s.step("only the standbys recover", func(s *scenario) {
		primary, w := s.waitStable(), s.startWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		// Depending on timing, a stalled disk makes a standby unresponsive before it can start a test. This forces that case.
		resume := s.stallSharedStorage(primary, freezes(cluster.Server))
		next, err := s.WaitPrimary(s.ctx, recoveryTimeout, primary)
		s.must(err)
		s.waitWritesOn(w, next)
		resume()
		s.verify(noLoss, fault, w, nil)
	})
	s.setStallTimeout(0)
	for name, noticed := range map[string]bool{"manual failover": true, "manual failover before the stall is noticed": false} {
		s.step(name, replacesStalledPrimary(noLoss, func(s *scenario, primary *cluster.Member) func() {
			resume := s.stallDisks(primary)
			if noticed {
				s.waitRule(primary, "leader.stalled")
			}
			out, err := s.Pghactl("failover", "--candidate", s.mostAdvanced(s.Others(primary)).Name, "--force")
			s.Log(out)
			s.must(err)
			return resume
		}))
	}
}

// An etcd member with a stalled disk keeps its watches open, but has no events for them. Any member may serve a watch,
// so each disk stalls in turn.
func TestStall_WatchLeavesStalledEtcd(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Disks: []string{"a", "b", "c"}})
	s.setStallTimeout(0)
	for _, m := range s.Members {
		resume := s.stallDisks(m)
		s.MarkLogs()
		for _, pause := range []bool{true, false} { // the member may still deliver the first change
			s.patchVia(s.Others(m)[0], map[string]any{"pause": pause})
			// The REST API shows a pause only once the fencer has saved it, which needs the disk.
			message := map[bool]string{true: "cluster paused", false: "cluster resumed"}[pause]
			for _, agent := range s.Members {
				s.must(s.WaitLog(s.ctx, agent, promoteTimeout, message))
			}
		}
		resume()
		s.waitStable()
	}
}

func TestStall_AllDisks(t *testing.T) {
	t.Parallel()
	// The embedded etcd would stall too, for longer than the lease, and no member could take over in any case.
	s := newStallScenario(t, cluster.Options{Etcd: cluster.EtcdExternal, Disks: []string{"a", "b", "c"}})
	primary, w := s.waitStable(), s.startWriter(cluster.WriterOptions{})
	fault, postmaster := cluster.Mono(), primary.PostmasterPID()
	resume := s.stallSharedStorage(primary, stallsDisk)
	resume()
	s.waitWritesOn(w, primary)
	if primary.PostmasterPID() != postmaster {
		s.Error("PostgreSQL was restarted")
	}
	s.verify(noLoss, fault, w, nil)
}

func TestStall_AsynchronousMode(t *testing.T) {
	t.Parallel()
	s := newStallScenario(t, cluster.Options{Mode: cluster.Asynchronous, Disks: []string{"a", "b", "c"}})
	s.step("disk", replacesStalledPrimary(noLoss, stallsDisk))
	s.step("disk, and a crash", replacesStalledPrimary(tailLoss, func(s *scenario, primary *cluster.Member) func() {
		resume := s.stallDisks(primary)
		s.waitRule(primary, "leader.stalled")
		s.must(syscall.Kill(primary.PostmasterPID(), syscall.SIGKILL))
		return resume
	}))
	s.step("all processes", replacesStalledPrimary(tailLoss, freezes(cluster.Server)))
}

// Without a standby, the remedy for a stall is a restart.
func TestStall_OnlyMember(t *testing.T) {
	t.Parallel()
	s := newStallScenario(t, cluster.Options{Names: []string{"a"}})
	s.step("one blocked session is not a stall", blockOneSession)
	s.step("a hung server is restarted", hangOnlyMember)
}

func hangOnlyMember(s *scenario) {
	a := s.waitStable()
	postmaster := a.PostmasterPID()
	s.must(a.Freeze(s.ctx, cluster.Server))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a new postmaster", func(ctx context.Context) (bool, string) {
		return a.PostmasterPID() != postmaster && a.Code(ctx, "/primary") == http.StatusOK, a.Why(ctx)
	}))
}

// A lock on pg_authid blocks every new session, and no WAL is flushed meanwhile. That is not a stall.
func TestStall_LockWaitIsNotAStall(t *testing.T) {
	t.Parallel()
	s := newStallScenario(t, cluster.Options{})
	primary := s.waitStable()
	postmaster := primary.PostmasterPID()
	s.holdSnapshot(primary, "LOCK pg_authid")
	// The agent's next test session, which is due within 30 s, starts its check of new sessions.
	s.must(s.Holds(s.ctx, 30*time.Second+3*stallTimeout, "no stall", func(ctx context.Context) (bool, string) {
		why := primary.Why(ctx)
		return primary.PostmasterPID() == postmaster && !strings.Contains(why, "server_stalled"), why
	}))
	ctx, cancel := context.WithTimeout(s.ctx, 2*time.Second)
	defer cancel()
	if conn, err := s.Connect(ctx, primary.DSN(), nil); err == nil {
		_ = conn.Close(s.ctx)
		s.Fatal("the lock did not block new sessions")
	}
}

// An ordinary role can make its session wait for a page lock that it holds itself. Other sessions can still commit.
func blockOneSession(s *scenario) {
	a := s.waitStable()
	postmaster := a.PostmasterPID()
	conn, err := s.Connect(s.ctx, a.DSN(), nil)
	s.must(err)
	_, err = conn.Exec(s.ctx, `
		CREATE FUNCTION diff(float8, float8) RETURNS float8 IMMUTABLE LANGUAGE plpgsql AS
			$$ BEGIN PERFORM count(*) FROM public.spans WHERE r @> 1::float8; RETURN $1 - $2; END $$;
		CREATE TYPE span AS RANGE (subtype = float8, subtype_diff = diff);
		CREATE TABLE spans (r span);
		CREATE INDEX ON spans USING gist (r);
		SET enable_seqscan = off`)
	s.must(err)
	blocked := conn.PgConn()
	defer blocked.Conn().Close()
	blocked.Exec(context.Background(), "INSERT INTO spans SELECT span(i, i + 50) FROM generate_series(1, 1000) i")
	s.waitProblem(a, "process "+strconv.Itoa(int(blocked.PID()))+" of role")
	s.must(s.Holds(s.ctx, 2*stallTimeout, "PostgreSQL keeps running", func(ctx context.Context) (bool, string) {
		return a.PostmasterPID() == postmaster, a.Why(ctx)
	}))
	s.must(a.Kill9(s.ctx, cluster.Server)) // a shutdown would wait for the session
}

// walSenders returns the PIDs of the primary's two WAL senders, once commits wait for them.
func (s *scenario) walSenders(primary *cluster.Member) (pids []int) {
	s.Helper()
	s.waitVoters(2)
	text, err := primary.SQLOnce(s.ctx, "SELECT string_agg(pid::text, ' ') FROM pg_stat_replication")
	s.must(err)
	for field := range strings.FieldsSeq(text) {
		pid, err := strconv.Atoi(field)
		s.must(err)
		pids = append(pids, pid)
	}
	return pids
}

func TestStall_HungWALSenders(t *testing.T) {
	t.Parallel()
	s := newStallScenario(t, cluster.Options{})
	s.step("stopped by a signal", func(s *scenario) {
		primary := s.waitStable()
		conn, err := s.Connect(s.ctx, primary.DSN(), nil)
		s.must(err)
		defer conn.Close(s.ctx)
		for _, pid := range s.walSenders(primary) {
			s.must(unix.Kill(pid, unix.SIGSTOP))
		}
		ctx, cancel := context.WithTimeout(s.ctx, recoveryTimeout)
		defer cancel()
		_, err = conn.Exec(ctx, "CREATE TABLE resumed ()")
		s.must(err)
		var names string
		s.must(conn.QueryRow(ctx, "SHOW synchronous_standby_names").Scan(&names))
		if names == "" {
			s.Error("quorum commit was turned off")
		}
	})
	s.step("held by a debugger", func(s *scenario) {
		primary := s.waitStable()
		conn, err := s.Connect(s.ctx, primary.DSN(), nil)
		s.must(err)
		defer conn.Close(s.ctx)
		for _, pid := range s.walSenders(primary) {
			s.must(trace(pid))
		}
		ctx, cancel := context.WithTimeout(s.ctx, recoveryTimeout)
		defer cancel()
		if _, err := conn.Exec(ctx, "CREATE TABLE unconfirmed ()"); err == nil {
			s.Fatal("a commit was acknowledged without a standby")
		}
		_, err = s.WaitPrimary(s.ctx, recoveryTimeout, primary)
		s.must(err)
		s.waitStable()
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
