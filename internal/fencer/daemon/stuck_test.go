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

// TestKilledProcessThatCannotDieIsSilentButBlocksAStart freezes one backend with the freezer of
// cgroup v1, whose victims sit in uninterruptible sleep and die only when they are thawed.
func TestKilledProcessThatCannotDieIsSilentButBlocksAStart(t *testing.T) {
	freezer := "/sys/fs/cgroup/freezer/pgha-test-" + strconv.Itoa(os.Getpid())
	must(t, os.Mkdir(freezer, 0o755)) // needs cgroup v1; see the list of what CI provides
	t.Cleanup(func() {
		waitFor(t, 10*time.Second, "freezer is removed", func() (bool, string) {
			err := os.Remove(freezer)
			return err == nil || os.IsNotExist(err), fmt.Sprint(err)
		})
	})
	b := newBench(t)
	thaw := func() {
		_ = os.WriteFile(filepath.Join(freezer, "freezer.state"), []byte("THAWED"), 0)
	}
	t.Cleanup(thaw)
	c, _ := b.connect()
	b.arm(c, 1, time.Minute)
	pid := b.startStandin(c, 2, true, 1)
	backend := 0
	for _, p := range cwdProcesses(b.data) {
		// A backend's own child stands here too, until it has left for another directory.
		if st, ok := statOf(p); ok && st.PPID == pid {
			backend = p
		}
	}
	must(t, os.WriteFile(filepath.Join(freezer, "cgroup.procs"), []byte(strconv.Itoa(backend)), 0))
	must(t, os.WriteFile(filepath.Join(freezer, "freezer.state"), []byte("FROZEN"), 0))
	b.wait("backend is frozen", func() (bool, string) {
		// Its own word, since a page fault looks the same in the process's state.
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
	b.startStandin(c, 1, true, 1)
}

// A killed process needs the processor to die, and the thread that kills it goes before it: on a machine with one processor the end of a server
// with fifteen sessions took seconds, more than the margin.
func TestTheStrikeLeavesTheProcessorToThoseWhoDie(t *testing.T) {
	sh, _, err := newShared()
	must(t, err)
	k, err := newSilencer(sh)
	must(t, err)
	const busy = 20 * time.Millisecond
	blows, ended := 0, time.Duration(0)
	k.untilSilent(-1, func() {
		began := fencer.Now()
		if rest := began - ended; blows > 0 && rest < busy {
			t.Errorf("a blow of %s, and a rest of %s after it", busy, rest)
		}
		for ended = began; ended-began < busy; {
			ended = fencer.Now()
		}
		blows++
	})
	if blows < 2 {
		t.Errorf("%d blows", blows)
	}
}
