//go:build integration

package health

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// quickAgent builds an agent in which a minute lasts three seconds, so that its long timeouts expire within a test.
func quickAgent(t *testing.T) string {
	t.Helper()
	dir := pgtest.Dir(t)
	if out, err := exec.Command("go", "build", "-tags", "quickminutes", "-o", dir+"/",
		"../../../cmd/pgha-agent", "../../../cmd/pgha-fencer").CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	if err := harness.BuildModule(dir); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "pgha-agent")
}

// hangScripts creates wrapper scripts in dir. A script hangs when it finds a trigger file with its name.
type hangScripts struct{ dir string }

// script writes a wrapper and returns its path. After a call to hang, the wrapper blocks once, on the first invocation
// whose arguments match the pattern args. All other invocations run the shell code in otherwise.
func (h hangScripts) script(s *harness.Scenario, name, args, otherwise string) string {
	s.Helper()
	path := filepath.Join(h.dir, name)
	s.Must(pgtest.WriteProgram(path, fmt.Appendf(nil, "#!/bin/sh\ncase \"$*\" in %s) if rm %s.hangs 2>/dev/null; then echo $$ >%[2]s.pid; exec sleep 1000; fi;; esac\n%s\n",
		args, path, otherwise)))
	return path
}

func (h hangScripts) hang(s *harness.Scenario, name string) {
	s.Helper()
	s.Must(os.WriteFile(filepath.Join(h.dir, name+".hangs"), nil, 0o666))
}

// waitKilled waits until the named script has started to hang and has been terminated.
func (h hangScripts) waitKilled(s *harness.Scenario, name string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, name+" to be terminated", func(context.Context) (bool, string) {
		pid, err := os.ReadFile(filepath.Join(h.dir, name+".pid"))
		if err != nil {
			return false, "not started yet"
		}
		_, err = os.Stat("/proc/" + strings.TrimSpace(string(pid)))
		return os.IsNotExist(err), "still running"
	}))
}

// TestTimeouts_HungPrograms makes each external program with a long timeout hang. The agent must terminate the program
// when the timeout expires and continue, and `pghactl list` must show the wait in the meantime.
func TestTimeouts_HungPrograms(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Idle: true, Agent: quickAgent(t)})
	h := hangScripts{filepath.Join(s.Dir, "hung")}
	s.Must(errors.Join(os.Mkdir(h.dir, 0o777), os.Chmod(h.dir, 0o777)))
	// The agent first validates the options with a trial run of pg_basebackup as user nobody, which must not hang.
	copies := h.script(s, "pg_basebackup", "*user=nobody*) ;; *--no-clean*",
		"exec "+filepath.Join(s.Options.PostgresBin, "pg_basebackup")+` "$@"`)
	initdb := h.script(s, "initdb", "*/data*", "exec "+filepath.Join(s.Options.PostgresBin, "initdb")+` "$@"`)
	for _, m := range s.Members {
		s.Must(m.Reconfigure(func(config map[string]any) {
			pg, first := config["postgresql"].(map[string]any), config["bootstrap"].(map[string]any)
			pg["pg_ctl_timeout"] = 8
			pg["pre_promote"], pg["before_stop"] = h.script(s, "pre_promote", "*", ""), h.script(s, "before_stop", "*", "")
			pg["callbacks"] = map[string]any{"on_restart": h.script(s, "on_restart", "*", "")}
			first["post_bootstrap"] = h.script(s, "post_bootstrap", "*", "")
			names := map[string]any{"pg_basebackup": copies}
			if m.Name == "b" {
				names["initdb"] = initdb
			}
			pg["bin_name"] = names
		}))
	}
	a, b, c := s.Members[0], s.Members[1], s.Members[2]
	hangDuringBootstrap(s, h, a, b, c)
	s.Step("callback", func(s *harness.Scenario) {
		h.hang(s, "on_restart")
		_, err := s.Pghactl("restart", s.Options.Scope, b.Name, "--force")
		s.Must(err)
		s.WaitOutput("callback on_restart has been running", "list")
		h.waitKilled(s, "on_restart")
		s.WaitOutput("the callback for on_restart", "list")
	})
	s.Step("base backup that makes no progress", func(s *harness.Scenario) {
		standby := s.Others(s.WaitStable())[0]
		h.hang(s, "pg_basebackup")
		_, err := s.Pghactl("reinit", s.Options.Scope, standby.Name, "--force")
		s.Must(err)
		s.WaitOutput("wait for the checkpoint on the source", "list")
		h.waitKilled(s, "pg_basebackup")
		s.WaitStable()
		if !standby.Reported(cluster.JobFailed("clone").With("no progress for")) || !standby.Reported(cluster.JobCompleted("clone")) {
			s.Errorf("%s did not retry the base backup\n%s", standby.Name, s.Dump(s.Ctx))
		}
	})
	s.Step("restart that outlasts the timeout of pghactl", func(s *harness.Scenario) {
		standby := s.Others(s.WaitStable())[0]
		h.hang(s, "before_stop")
		out, err := s.Pghactl("restart", s.Options.Scope, standby.Name, "--timeout", "2", "--force")
		if standby.Reported(cluster.JobCompleted("restart")) {
			s.Errorf("the command waited for the restart: %v\n%s", err, out)
		}
		s.Must(s.WaitEvent(s.Ctx, standby, harness.RecoveryTimeout, cluster.JobCompleted("restart")))
	})
	s.Step("checkpoint before a switchover", func(s *harness.Scenario) {
		leader := s.WaitStable()
		writer := s.ServerProcess(leader, "checkpointer")
		s.Must(writer.Signal(unix.SIGSTOP))
		out, err := s.Pghactl("switchover", s.Options.Scope, "--leader", leader.Name, "--force")
		s.Must(writer.Signal(unix.SIGCONT))
		if err == nil || !strings.Contains(out+err.Error(), "the preceding checkpoint did not finish") {
			s.Errorf("the switchover was not rejected because of the slow checkpoint: %v\n%s", err, out)
		}
		if now := s.WaitStable(); now != leader {
			s.Errorf("leader is %s, want %s", now.Name, leader.Name)
		}
	})
	s.Step("before_stop, then pre_promote on the first candidate", func(s *harness.Scenario) {
		leader := s.WaitStable()
		h.hang(s, "before_stop")
		h.hang(s, "pre_promote")
		s.Must(unix.Kill(leader.AgentPID(), unix.SIGTERM))
		s.WaitOutput("before_stop has been running", "list")
		h.waitKilled(s, "before_stop")
		s.WaitOutput("pre_promote has been running", "list")
		h.waitKilled(s, "pre_promote")
		_, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, leader)
		s.Must(err)
		refused := 0
		for _, m := range s.Others(leader) {
			if m.Reported(cluster.JobFailed("promote").With("pre_promote timed out after")) {
				refused++
			}
		}
		if refused != 1 {
			s.Errorf("%d members abandoned the promotion because pre_promote timed out, want 1\n%s", refused, s.Dump(s.Ctx))
		}
	})
}

// hangDuringBootstrap makes the first member hang in post_bootstrap, which is terminated only when the agent stops, and
// the second member hang in initdb.
func hangDuringBootstrap(s *harness.Scenario, h hangScripts, a, b, c *cluster.Member) {
	s.Helper()
	h.hang(s, "post_bootstrap")
	s.Must(a.Start())
	s.WaitOutput("check initdb and bootstrap.post_bootstrap", "list")
	s.Must(a.Stop(s.Ctx))
	h.waitKilled(s, "post_bootstrap")
	h.hang(s, "initdb")
	s.Must(b.Start())
	s.WaitOutput("check initdb and bootstrap.post_bootstrap", "list")
	s.Must(c.Start())
	h.waitKilled(s, "initdb")
	primary, err := s.WaitPrimary(s.Ctx, harness.BootTimeout)
	s.Must(err)
	if !b.Reported(cluster.JobFailed("bootstrap").With("initdb timed out")) || primary == a {
		s.Errorf("primary is %s; want b's initdb to time out and a not to be the primary\n%s", primary.Name, s.Dump(s.Ctx))
	}
	s.Must(a.Start())
	s.WaitStable()
}

// TestTimeouts_StalledReplayAndArchiver stalls WAL replay on the promotion candidates and the archiver on the former
// primary.
func TestTimeouts_StalledReplayAndArchiver(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Mode: cluster.Asynchronous, TTL: 6 * time.Second, // a stalled standby wins without a vote, after the lease
		Agent: quickAgent(t),
		Parameters: map[string]any{
			// relative to the data directory
			"archive_mode": "on", "archive_command": "while test -e ../hold; do sleep 0.1; done",
		},
		Config: func(_ string, config map[string]any) {
			pg, _ := config["postgresql"].(map[string]any)
			pg["pg_ctl_timeout"] = 90 // the failover must not wait for a clean shutdown of the failed candidate
		},
	})
	leader := s.WaitStable()
	hold := filepath.Join(leader.Volume(), "hold")
	s.Must(os.WriteFile(hold, nil, 0o600))
	segment := s.SQL(leader, "SELECT pg_walfile_name(pg_switch_wal()) FROM pg_create_restore_point('to archive')")
	s.SQL(leader, "CHECKPOINT")
	end := s.SQL(leader, "SELECT pg_current_wal_flush_lsn()")
	for _, m := range s.Others(leader) { // no successor can archive the segment
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the checkpoint to reach "+m.Name, func(ctx context.Context) (bool, string) {
			reached, err := m.SQL(ctx, "SELECT count(*) WHERE pg_last_wal_replay_lsn() >= '"+end+"'")
			return reached == "1", fmt.Sprint(reached, err)
		}))
		s.SQL(m, "CHECKPOINT")
		s.Must(os.RemoveAll(filepath.Join(m.DataDir(), "pg_wal", segment)))
	}
	stalled := map[*cluster.Member]cluster.Process{}
	for _, m := range s.Others(leader) {
		stalled[m] = s.ServerProcess(m, "startup")
		s.Must(stalled[m].Signal(unix.SIGSTOP))
	}
	s.Must(leader.Crash(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a candidate to abandon its promotion", func(context.Context) (bool, string) {
		for m := range stalled {
			if m.Logged("promotion failed", "WAL replay is stalled") {
				delete(stalled, m)
				return true, m.Name
			}
		}
		return false, "no promotion has failed"
	}))
	for m, p := range stalled {
		s.Must(p.Signal(unix.SIGCONT))
		s.Must(s.WaitRole(s.Ctx, m, "primary", harness.PromoteTimeout))
	}
	// Crash recovery writes a checkpoint, so the former primary has diverged and its WAL will be removed.
	pgtest.Run(t, filepath.Join(pgtest.BinDir(t), "postgres"), "--single", "-D", leader.DataDir(), "postgres")
	s.Must(leader.PowerOn(s.Ctx))
	s.WaitOutput("has been running for", "list")
	s.WaitOutput("[archive_gap]", "list")
	s.Must(os.Remove(hold))
	s.WaitStable()
}
