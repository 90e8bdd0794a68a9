//go:build integration

package health

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// removeSharedMemory deletes the files in /dev/shm of m's server, as systemd-logind does with RemoveIPC, and checks that
// the server then refuses a new session.
func removeSharedMemory(s *harness.Scenario, m *cluster.Member) {
	s.Helper()
	removed := 0
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, m.Name+" to refuse a session", func(ctx context.Context) (bool, string) {
		// The statistics of many tables need a segment that each new backend must open.
		_, _ = m.SQL(ctx, `DO $$ BEGIN FOR i IN 1..300 LOOP EXECUTE format('SELECT FROM t%s WHERE i = 1', i); END LOOP; END $$`)
		mapped := s.SQL(m, "SELECT pg_read_file('/proc/self/maps')")
		for _, file := range regexp.MustCompile(`/dev/shm/PostgreSQL\.\d+`).FindAllString(mapped, -1) {
			if os.Remove(file) == nil {
				removed++
			}
		}
		conn, err := s.Connect(ctx, m.DSN(), nil)
		if err == nil {
			_ = conn.Close(ctx)
		}
		return err != nil && strings.Contains(err.Error(), "shared memory"), fmt.Sprint(removed, " files removed: ", err)
	}))
}

// Servers that refuse new sessions fail their health checks, and are restarted unless the cluster is paused.
func TestHealth_SharedMemoryRemoved(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Parameters: map[string]any{"dynamic_shared_memory_type": "posix"},
	})
	primary := s.WaitStable()
	standby := s.Others(primary)[0]
	s.SQL(primary, `DO $$ BEGIN FOR i IN 1..300 LOOP EXECUTE format('CREATE TABLE t%s (i int PRIMARY KEY)', i); END LOOP; END $$`)
	s.Pause(true)
	before := map[*cluster.Member]int{}
	for m, check := range map[*cluster.Member]string{primary: "/primary", standby: "/replica"} {
		before[m] = m.PostmasterPID()
		removeSharedMemory(s, m)
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, check+" to fail on "+m.Name, func(ctx context.Context) (bool, string) {
			code := m.Code(ctx, check)
			return code == 503, fmt.Sprint(code)
		}))
	}
	s.WaitOutput("could not open shared memory segment", "list")
	s.WaitOutput("removeipc=no", "list")
	s.Pause(false)
	for m, old := range before {
		s.WaitNewPostmaster(m, old)
	}
	if now := s.WaitStable(); now != primary {
		t.Errorf("%s is the primary, want a restart in place", now.Name)
	}
	s.SQL(primary, "INSERT INTO t1 VALUES (1)")
	s.WaitOutput("refused new sessions", "why")
	for _, m := range append(s.Others(primary), primary) {
		s.Must(m.Stop(s.Ctx)) // a killed server would leave its files in /dev/shm
	}
}

// waitCrashes crashes m until its agent reports want. It leaves the agent time to observe each crash.
func waitCrashes(s *harness.Scenario, m *cluster.Member, want string) {
	s.Helper()
	var crashed time.Duration
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, want, func(ctx context.Context) (bool, string) {
		why := m.Why(ctx)
		if strings.Contains(why, want) {
			return true, ""
		}
		if cluster.Mono()-crashed > 3*s.Options.LoopWait/2 && s.CrashBackend(m) {
			crashed = cluster.Mono()
		}
		return false, why
	}))
}

// A primary that keeps crashing hands over without losing commits. Its successor does not hand back.
func TestHealth_CrashLoopMovesLeadershipOnce(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	// With quorum commit, the first crash already causes a failover.
	s := harness.New(t, cluster.Options{Mode: cluster.Asynchronous})
	first := s.WaitStable()
	w := s.NewWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	waitCrashes(s, first, "crashed at least 5 times")
	second, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, first)
	s.Must(err)
	s.WaitWritesOn(w, second)
	s.WaitStable()
	waitCrashes(s, second, "an earlier leader crashed repeatedly too")
	s.Must(s.WaitRole(s.Ctx, second, "primary", harness.ShortTimeout))
	s.CheckStaysPrimary(second, 3*s.Options.LoopWait)
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// Each crash of the primary causes a failover. A member that crashes whenever it leads is reported and passed over.
func TestHealth_CrashLoopAcrossFailovers(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	faulty := s.WaitStable()
	w := s.NewWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	for crashes := range 3 {
		if s.WaitStable() != faulty {
			s.CtlSucceeds("switchover", "--candidate", faulty.Name, "--force")
			s.WaitStable()
		}
		if why := faulty.Why(s.Ctx); strings.Contains(why, "crashed repeatedly") || !s.CrashBackend(faulty) {
			t.Fatalf("after %d crashes, %s is not a healthy primary: %s", crashes, faulty.Name, why)
		}
		next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, faulty)
		s.Must(err)
		s.WaitWritesOn(w, next)
	}
	s.WaitOutput("crash_loop", "list")
	s.WaitStable()
	s.CtlSucceeds("switchover", "--force")
	if s.WaitStable() == faulty {
		t.Errorf("%s was chosen although another standby is healthy", faulty.Name)
	}
	s.CheckLedger(harness.NoLoss, fault, w, nil)
}

// A plain kill of the postmaster would otherwise refuse new connections forever.
func TestHealth_SmartShutdownIsCompleted(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	for _, m := range []*cluster.Member{s.Others(primary)[0], primary} {
		old := m.PostmasterPID()
		s.Must(syscall.Kill(old, syscall.SIGTERM))
		s.Must(s.WaitEvent(s.Ctx, m, harness.RecoveryTimeout, cluster.Rule("server.smart_shutdown")))
		s.Must(s.WaitEvent(s.Ctx, m, harness.ShortTimeout, cluster.JournalEvent("server.stopped_externally")))
		s.WaitNewPostmaster(m, old)
		s.WaitStable()
	}
}

// A standby that starts without a library loses the election despite its priority, and keeps the other new settings.
func TestHealth_DegradedMemberRanksLast(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	degraded, complete := s.Others(primary)[0], s.Others(primary)[1]
	out, err := exec.Command(filepath.Join(s.Options.PostgresBin, "pg_config"), "--pkglibdir").Output()
	s.Must(err)
	library, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(out)), "passwordcheck.so"))
	s.Must(err)
	s.Must(os.Mkdir(filepath.Join(complete.DataDir(), "lib"), 0o755)) // a relative path is resolved in the data directory
	s.Must(os.WriteFile(filepath.Join(complete.DataDir(), "lib", "policy.so"), library, 0o644))
	s.Patch(harness.Parameters(map[string]any{"shared_preload_libraries": "auto_explain,lib/policy", "shared_buffers": "24MB"}))
	s.Options.Config = func(_ string, c map[string]any) { c["tags"] = map[string]any{"failover_priority": 5} }
	s.Must(degraded.WriteConfig())
	for _, m := range []*cluster.Member{degraded, complete} {
		s.Must(m.Stop(s.Ctx))
		s.Must(m.Start())
		s.WaitSetting(m, "shared_buffers", "24MB")
	}
	s.WaitSetting(degraded, "shared_preload_libraries", "auto_explain,pg_stat_statements")
	s.WaitSetting(complete, "shared_preload_libraries", "auto_explain,lib/policy,pg_stat_statements")
	s.WaitStable()
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the member key to show the problem", func(ctx context.Context) (bool, string) {
		key, err := s.Get(ctx, "members/"+degraded.Name)
		return strings.Contains(key, `"degraded":"parameter_rejected"`) && strings.Contains(key, `"failover_priority":5`),
			fmt.Sprint(key, err)
	}))
	s.Must(primary.Stop(s.Ctx)) // both standbys receive all WAL, so only their rank differs
	next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary)
	s.Must(err)
	if next != complete {
		t.Fatalf("%s was promoted without the library", next.Name)
	}
	s.WaitStable()
	s.Must(complete.Stop(s.Ctx))
	s.WaitLonePrimary(degraded)
}
