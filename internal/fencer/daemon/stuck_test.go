package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/fencer"
)

// The test freezes one backend with the cgroup v1 freezer, which keeps a process in uninterruptible sleep until it is
// thawed.
func TestKill_StuckProcessIsDownButBlocksStart(t *testing.T) {
	freezer := "/sys/fs/cgroup/freezer/pgha-test-" + strconv.Itoa(os.Getpid())
	must(t, os.Mkdir(freezer, 0o755)) // needs cgroup v1
	t.Cleanup(func() {
		waitFor(t, 10*time.Second, "freezer is removed", func() (bool, string) {
			err := os.Remove(freezer)
			return err == nil || os.IsNotExist(err), fmt.Sprint(err)
		})
	})
	b := newFixture(t)
	thaw := func() {
		_ = os.WriteFile(filepath.Join(freezer, "freezer.state"), []byte("THAWED"), 0)
	}
	t.Cleanup(thaw)
	c, _ := b.connect()
	b.arm(c, 1, time.Minute)
	pid := b.startFake(c, 2, true, 1)
	backend := 0
	for _, p := range cwdProcesses(b.data) {
		// A backend's child is briefly in the data directory too.
		if st, ok := statOf(p); ok && st.PPID == pid {
			backend = p
		}
	}
	must(t, os.WriteFile(filepath.Join(freezer, "cgroup.procs"), []byte(strconv.Itoa(backend)), 0))
	must(t, os.WriteFile(filepath.Join(freezer, "freezer.state"), []byte("FROZEN"), 0))
	b.wait("backend is frozen", func() (bool, string) {
		// Read the freezer's state, because a page fault also shows as state D.
		state, err := os.ReadFile(filepath.Join(freezer, "freezer.state"))
		return strings.TrimSpace(string(state)) == "FROZEN", fmt.Sprint(string(state), err)
	})
	must(t, c.Kill(b.ctx()))
	down := b.expect(c, fencer.EventDown)
	if !slices.Contains(down.Lingering, backend) {
		t.Errorf("lingering %v, want %d among them", down.Lingering, backend)
	}
	_, err := c.Start(b.ctx(), fencer.StartSpec{Bin: "/bin/true", Args: []string{"true"}, Primary: true, Arm: 1})
	wantErr(t, err, fencer.ErrOrphans)
	thaw()
	b.wait("backend dies when it is thawed", func() (bool, string) { return !alive(backend), "alive" })
	b.startFake(c, 1, true, 1)
}

// A killed process needs CPU time to exit, and the killing thread has priority over it. On a single CPU, killing a
// server with fifteen sessions used to take seconds, more than the safety margin.
func TestKillAll_YieldsCPU(t *testing.T) {
	sh, _, err := newShared()
	must(t, err)
	k, err := newKiller(sh)
	must(t, err)
	const busy = 20 * time.Millisecond
	rounds, ended := 0, time.Duration(0)
	k.killAll(-1, func() {
		began := fencer.Now()
		if rest := began - ended; rounds > 0 && rest < busy {
			t.Errorf("a round of %s was followed by a pause of only %s", busy, rest)
		}
		for ended = began; ended-began < busy; {
			ended = fencer.Now()
		}
		rounds++
	})
	if rounds < 2 {
		t.Errorf("%d rounds", rounds)
	}
}
