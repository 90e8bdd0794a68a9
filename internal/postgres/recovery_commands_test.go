package postgres

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func (n *node) postmasterPID() int {
	n.t.Helper()
	pm, err := n.Data.ReadPIDFile()
	n.must(err)
	return pm.PID
}

func (n *node) waitCommand(c ArchiveCommand) {
	n.t.Helper()
	pgtest.Wait(n.t, string(c)+" is running", func() (bool, string) { return n.RecoveryCommands.RunningCommand(n.postmasterPID(), c) != 0, n.pm.Log() })
}

// All three commands hang. One is set only in a file that the original postgresql.conf includes.
func TestInterruptCommand_PromotionDoesNotWaitForArchive(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	ended := filepath.Join(pgtest.Dir(t), "ended")
	b.must(b.Data.EnsureDir(b.Data.Path("conf.d")))
	b.must(b.Data.WriteFile(b.Data.Path("conf.d", "x.conf"), []byte("restore_command = 'sleep 600 | cat # %f'\n"), 0o600))
	b.must(b.Data.WriteFile(b.Data.Path("postgresql.base.conf"), []byte("include_dir 'conf.d'\n"), 0o600))
	src := a.source()
	b.standby(ConfigSpec{Upstream: &src, RecoveryConf: map[string]string{
		"archive_cleanup_command": "sleep 600",
		"recovery_end_command":    "touch " + ended + "; while test -e " + ended + "; do sleep 0.1; done",
	}})
	b.pm.Reload()
	a.sql("CREATE TABLE t ()")
	a.sql("CHECKPOINT")
	b.waitStreaming(a)
	restartpoint := make(chan error, 1)
	go func() { _, err := pgtest.Query(t.Context(), b.dsn(), "CHECKPOINT"); restartpoint <- err }()
	b.waitCommand(CleanupCommand)
	a.pm.Stop()
	b.waitCommand(RestoreCommand)
	started := b.observe().StartTime

	b.must(b.RecoveryCommands.BypassArchive(true))
	b.RecoveryCommands.InterruptCommand(b.postmasterPID(), RestoreCommand)
	b.RecoveryCommands.InterruptCommand(b.postmasterPID(), CleanupCommand)
	b.must(<-restartpoint)
	b.must(b.Timelines.ReserveTimeline(t.Context(), 1, 3))
	b.promote()
	if o := b.observe(); o.Timeline != 3 || !o.StartTime.Equal(started) {
		t.Errorf("timeline %d, started at %s instead of %s", o.Timeline, o.StartTime, started)
	}
	pgtest.Wait(t, "recovery_end_command has run", func() (bool, string) { return os.Remove(ended) == nil, b.pm.Log() })
}

func TestWrapArchiveCommands_KeepsExitStatus(t *testing.T) {
	s := newNode(t, "n").Server
	for command, want := range map[string]int{"true": 0, "exit 3": 3, "(false);": 1, "true # it's": 0, "missing-program": 127} {
		line := s.RecoveryCommands.wrapPrefix(RestoreCommand) + embeddable(command) + wrapClose
		cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", line)
		if out, _ := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != want {
			t.Errorf("%s: exit status %d, want %d: %s", command, cmd.ProcessState.ExitCode(), want, out)
		}
	}
}

func TestBypassArchive_EndsWhenAgentExits(t *testing.T) {
	const variable = "PGHA_TEST_GATE"
	if path := os.Getenv(variable); path != "" { // the agent, which exits during a bypass
		if err := createBypassFile(path); err != nil {
			t.Fatal(err)
		}
		return
	}
	n := newNode(t, "n")
	n.must(n.Data.EnsureDir(n.opt.StateDir))
	restores := func() bool {
		return exec.CommandContext(t.Context(), "/bin/sh", "-c", n.RecoveryCommands.wrapPrefix(RestoreCommand)+"true"+wrapClose).Run() == nil
	}
	agent := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$")
	agent.Env = append(os.Environ(), variable+"="+n.Data.StatePath(bypassFile))
	n.must(agent.Run())
	if _, err := os.Lstat(n.Data.StatePath(bypassFile)); err != nil || !restores() {
		t.Errorf("the bypass did not begin, or outlived its agent: %v", err)
	}
	for _, bypass := range []bool{true, true, false} {
		if n.must(n.RecoveryCommands.BypassArchive(bypass)); restores() == bypass {
			t.Errorf("BypassArchive(%t) had no effect", bypass)
		}
	}
}

// pg_rewind needs a segment that was removed from pg_wal.
func TestRewind_FailsIfRestoreCommandHangs(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newStandby(t, "b", a)
	b.waitStreaming(a)
	b.promote()
	b.must(b.Checkpoint(t.Context()))
	fork := a.observe().FlushLSN
	a.sql("SELECT pg_switch_wal()")
	a.sql("CREATE TABLE diverged ()")
	a.pm.Stop()
	a.must(os.RemoveAll(a.walFile(1, fork-1)))
	a.configure(ConfigSpec{Standby: true, RecoveryConf: map[string]string{"restore_command": "sleep 600"}})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go a.RecoveryCommands.limitRewindRestores(ctx, 200*time.Millisecond)
	if _, err := a.Rewinder.Rewind(ctx, b.source(), RewindOptions{}, nil); err == nil || !strings.Contains(err.Error(), "could not restore file") {
		t.Errorf("got %v", err)
	}
}

func TestArchivedTimeline_FindsConsecutiveHistories(t *testing.T) {
	t.Parallel()
	n, archive := newNode(t, "n"), pgtest.Dir(t)
	n.initDB()
	pgtest.Run(t, "touch", archive+"/00000003.history", archive+"/00000004.history")
	for after, want := range map[pgstate.Timeline]pgstate.Timeline{1: 0, 2: 4, 4: 0} {
		if got := n.Archive.ArchivedTimeline(t.Context(), "cp "+archive+"/%f %p", after); got != want {
			t.Errorf("after timeline %d: got %d, want %d", after, got, want)
		}
	}
	if got := n.Archive.ArchivedTimeline(t.Context(), "true", 1); got != 0 {
		t.Errorf("a command that fetches nothing found timeline %d", got)
	}
}
