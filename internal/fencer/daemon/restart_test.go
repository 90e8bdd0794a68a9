package daemon

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// pg_ctl can start the next postmaster before the fencer has finished scanning for the backends of the previous one.
// The test starts it first, so that every scan finds it.
func TestPostmasterExit_SparesNewServerOnlyInPause(t *testing.T) {
	for policy, survivors := range map[fencer.Policy]int{fencer.PolicyObserve: 3, fencer.PolicyKill: 0} {
		t.Run(string(policy), func(t *testing.T) {
			b := newFixture(t, "--scan-only")
			// Unlike the fake postmaster, a shell forks without exec, as PostgreSQL does.
			shell, err := os.ReadFile("/bin/sh")
			must(t, err)
			bin := filepath.Join(b.root, "postgres")
			must(t, pgtest.WriteProgram(bin, shell))
			args := []string{"sh", "-c", `cd "$0"; (sleep 1000; :) & wait`, b.data}
			waitProcesses := func(n int) (pids []int) {
				b.wait(fmt.Sprintf("%d processes are running", n), func() (bool, string) {
					pids = cwdProcesses(b.data)
					return len(pids) == n, join(pids)
				})
				return pids
			}
			c, _ := b.connect()
			must(t, c.SetPolicy(b.ctx(), policy))
			b.arm(c, 1, time.Minute)
			pid, err := c.Start(b.ctx(), fencer.StartSpec{Bin: bin, Args: args, Primary: true, Arm: 1})
			must(t, err)
			old := waitProcesses(3)
			next := exec.CommandContext(t.Context(), bin)
			next.Args = args
			must(t, next.Start())
			t.Cleanup(func() { _ = next.Wait() })
			waitProcesses(6)

			signalPid(t, pid, syscall.SIGKILL)
			b.expect(c, fencer.EventDown)
			if left := cwdProcesses(b.data); len(left) != survivors || slices.ContainsFunc(old, alive) {
				t.Errorf("alive after Down: %v, want %d processes and none of %v", left, survivors, old)
			}
			must(t, c.Kill(b.ctx()))
			if left := cwdProcesses(b.data); len(left) > 0 {
				t.Errorf("alive after Kill: %v", left)
			}
		})
	}
}

// Scans that spared a new server do not prove that it is down.
func TestKillAll_RescansWhenSparingEnds(t *testing.T) {
	k, err := newKiller(newTestShared(t))
	must(t, err)
	k.spareNew = true
	rounds := 0
	k.killAll(-1, func() {
		rounds++
		k.spareNew = rounds < 2
	})
	if rounds != 4 {
		t.Errorf("got %d rounds, want 4", rounds)
	}
}
