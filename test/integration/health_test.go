//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// removeSharedMemory deletes the files in /dev/shm of m's server, as systemd-logind does with RemoveIPC, and checks that
// the server then refuses a new session.
func (s *scenario) removeSharedMemory(m *cluster.Member) {
	s.Helper()
	removed := 0
	s.must(s.WaitFor(s.ctx, shortTimeout, m.Name+" to refuse a session", func(ctx context.Context) (bool, string) {
		// The statistics of many tables need a segment that each new backend must open.
		_, _ = m.SQL(ctx, `DO $$ BEGIN FOR i IN 1..300 LOOP EXECUTE format('SELECT FROM t%s WHERE i = 1', i); END LOOP; END $$`)
		mapped := s.sql(m, "SELECT pg_read_file('/proc/self/maps')")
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

func (s *scenario) waitNewPostmaster(m *cluster.Member, old int) {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "a restart of "+m.Name, func(context.Context) (bool, string) {
		now := m.PostmasterPID()
		return now != 0 && now != old, fmt.Sprint("postmaster ", now)
	}))
}

// Servers that refuse new sessions fail their health checks, and are restarted unless the cluster is paused.
func TestHealth_SharedMemoryRemoved(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Parameters: map[string]any{"dynamic_shared_memory_type": "posix"},
	})
	primary := s.waitStable()
	standby := s.Others(primary)[0]
	s.sql(primary, `DO $$ BEGIN FOR i IN 1..300 LOOP EXECUTE format('CREATE TABLE t%s (i int PRIMARY KEY)', i); END LOOP; END $$`)
	s.pause(true)
	before := map[*cluster.Member]int{}
	for m, check := range map[*cluster.Member]string{primary: "/primary", standby: "/replica"} {
		before[m] = m.PostmasterPID()
		s.removeSharedMemory(m)
		s.must(s.WaitFor(s.ctx, recoveryTimeout, check+" to fail on "+m.Name, func(ctx context.Context) (bool, string) {
			code := m.Code(ctx, check)
			return code == 503, fmt.Sprint(code)
		}))
	}
	s.waitOutput("could not open shared memory segment", "list")
	s.waitOutput("removeipc=no", "list")
	s.pause(false)
	for m, old := range before {
		s.waitNewPostmaster(m, old)
	}
	if now := s.waitStable(); now != primary {
		t.Errorf("%s is the primary, want a restart in place", now.Name)
	}
	s.sql(primary, "INSERT INTO t1 VALUES (1)")
	s.waitOutput("refused new sessions", "why")
	for _, m := range append(s.Others(primary), primary) {
		s.must(m.Stop(s.ctx)) // a killed server would leave its files in /dev/shm
	}
}

// crashBackend kills a backend of m, so that the postmaster restarts all others. It returns false if m is not, or no
// longer, the primary.
func (s *scenario) crashBackend(m *cluster.Member) bool {
	s.Helper()
	text, err := m.SQLOnce(s.ctx, "SELECT pg_backend_pid() WHERE NOT pg_is_in_recovery()")
	pid, _ := strconv.Atoi(text)
	return err == nil && pid > 0 && syscall.Kill(pid, syscall.SIGKILL) == nil
}

// waitCrashes crashes m until its agent reports want. It leaves the agent time to observe each crash.
func (s *scenario) waitCrashes(m *cluster.Member, want string) {
	s.Helper()
	var crashed time.Duration
	s.must(s.WaitFor(s.ctx, recoveryTimeout, want, func(ctx context.Context) (bool, string) {
		why := m.Why(ctx)
		if strings.Contains(why, want) {
			return true, ""
		}
		if cluster.Mono()-crashed > 3*s.Options.LoopWait/2 && s.crashBackend(m) {
			crashed = cluster.Mono()
		}
		return false, why
	}))
}

// A primary that keeps crashing hands over without losing commits. Its successor does not hand back.
func TestHealth_CrashLoopMovesLeadershipOnce(t *testing.T) {
	// Not parallel, because it asserts timing.
	// With quorum commit, the first crash already causes a failover.
	s := newScenario(t, cluster.Options{Mode: cluster.Asynchronous})
	first := s.waitStable()
	w := s.startWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	s.waitCrashes(first, "crashed at least 5 times")
	second, err := s.WaitPrimary(s.ctx, promoteTimeout, first)
	s.must(err)
	s.waitWritesOn(w, second)
	s.waitStable()
	s.waitCrashes(second, "an earlier leader crashed repeatedly too")
	s.must(s.WaitRole(s.ctx, second, "primary", shortTimeout))
	s.checkStaysPrimary(second, 3*s.Options.LoopWait)
	s.verify(noLoss, fault, w, nil)
}

// Each crash of the primary causes a failover. A member that crashes whenever it leads is reported and passed over.
func TestHealth_CrashLoopAcrossFailovers(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	faulty := s.waitStable()
	w := s.startWriter(cluster.WriterOptions{})
	fault := cluster.Mono()
	for crashes := range 3 {
		if s.waitStable() != faulty {
			s.ctlSucceeds("switchover", "--candidate", faulty.Name, "--force")
			s.waitStable()
		}
		if why := faulty.Why(s.ctx); strings.Contains(why, "crashed repeatedly") || !s.crashBackend(faulty) {
			t.Fatalf("after %d crashes, %s is not a healthy primary: %s", crashes, faulty.Name, why)
		}
		next, err := s.WaitPrimary(s.ctx, promoteTimeout, faulty)
		s.must(err)
		s.waitWritesOn(w, next)
	}
	s.waitOutput("crash_loop", "list")
	s.waitStable()
	s.ctlSucceeds("switchover", "--force")
	if s.waitStable() == faulty {
		t.Errorf("%s was chosen although another standby is healthy", faulty.Name)
	}
	s.verify(noLoss, fault, w, nil)
}

// A plain kill of the postmaster would otherwise refuse new connections forever.
func TestHealth_SmartShutdownIsCompleted(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	for _, m := range []*cluster.Member{s.Others(primary)[0], primary} {
		old := m.PostmasterPID()
		s.must(syscall.Kill(old, syscall.SIGTERM))
		s.must(s.WaitEvent(s.ctx, m, recoveryTimeout, cluster.Rule("server.smart_shutdown")))
		s.must(s.WaitEvent(s.ctx, m, shortTimeout, cluster.JournalEvent("server.stopped_externally")))
		s.waitNewPostmaster(m, old)
		s.waitStable()
	}
}

// A standby that starts without a library loses the election despite its priority, and keeps the other new settings.
func TestHealth_DegradedMemberRanksLast(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	degraded, complete := s.Others(primary)[0], s.Others(primary)[1]
	out, err := exec.Command(filepath.Join(s.Options.PostgresBin, "pg_config"), "--pkglibdir").Output()
	s.must(err)
	library, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(out)), "passwordcheck.so"))
	s.must(err)
	s.must(os.Mkdir(filepath.Join(complete.DataDir(), "lib"), 0o755)) // a relative path is resolved in the data directory
	s.must(os.WriteFile(filepath.Join(complete.DataDir(), "lib", "policy.so"), library, 0o644))
	s.patch(parameters(map[string]any{"shared_preload_libraries": "auto_explain,lib/policy", "shared_buffers": "24MB"}))
	s.Options.Config = func(_ string, c map[string]any) { c["tags"] = map[string]any{"failover_priority": 5} }
	s.must(degraded.WriteConfig())
	for _, m := range []*cluster.Member{degraded, complete} {
		s.must(m.Stop(s.ctx))
		s.must(m.Start())
		s.waitSetting(m, "shared_buffers", "24MB")
	}
	s.waitSetting(degraded, "shared_preload_libraries", "auto_explain,pg_stat_statements")
	s.waitSetting(complete, "shared_preload_libraries", "auto_explain,lib/policy,pg_stat_statements")
	s.waitStable()
	s.must(s.WaitFor(s.ctx, shortTimeout, "the member key to show the problem", func(ctx context.Context) (bool, string) {
		key, err := s.Get(ctx, "members/"+degraded.Name)
		return strings.Contains(key, `"degraded":"parameter_rejected"`) && strings.Contains(key, `"failover_priority":5`),
			fmt.Sprint(key, err)
	}))
	s.must(primary.Stop(s.ctx)) // both standbys receive all WAL, so only their rank differs
	next, err := s.WaitPrimary(s.ctx, promoteTimeout, primary)
	s.must(err)
	if next != complete {
		t.Fatalf("%s was promoted without the library", next.Name)
	}
	s.waitStable()
	s.must(complete.Stop(s.ctx))
	s.waitLonePrimary(degraded)
}
