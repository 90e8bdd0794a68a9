package daemon

import (
	"fmt"
	"math/bits"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

func TestParseStat_ParenthesesInName(t *testing.T) {
	line := "4711 (a (b) c) D 815 4711 4711 34816 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 987654 1 2"
	got, ok := sys.ParseStat([]byte(line))
	if want := (sys.ProcStat{State: 'D', PPID: 815, TTY: true, Start: 987654}); !ok || got != want {
		t.Errorf("got %+v %v, want %+v", got, ok, want)
	}
	for _, bad := range []string{"", "1 (x", "1 (x) ", "1 (x) SS 1", "1 (x) S 1 2 3"} {
		if _, ok := sys.ParseStat([]byte(bad)); ok {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func TestCgroupDir(t *testing.T) {
	const v1 = "30 23 0:25 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n"
	for name, tt := range map[string]struct{ mounts, membership, want string }{
		"unified": {
			"31 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "0::/system.slice/x.service\n",
			"/sys/fs/cgroup/system.slice/x.service",
		},
		"hybrid": {
			v1 + "41 31 0:38 / /sys/fs/cgroup/unified rw,relatime shared:9 - cgroup2 cgroup2 rw\n",
			"9:name=systemd:/\n0::/\n", "/sys/fs/cgroup/unified",
		},
		"part of the tree": {
			"31 23 0:26 /pod/c1 /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "0::/pod/c1/x\n",
			"/sys/fs/cgroup/x",
		},
		"no v2 mount":       {v1, "0::/\n", ""},
		"no v2 path":        {"31 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "4:cpu:/\n", ""},
		"another container": {"31 23 0:26 /pod/c1 /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n", "0::/other\n", ""},
	} {
		if got := cgroupDir(tt.mounts, tt.membership); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func newTestShared(t *testing.T) *shared {
	t.Helper()
	sh, fd, err := newShared()
	must(t, err)
	t.Cleanup(func() { _ = unix.Close(fd) })
	return sh
}

func TestShared_RenewAndFenceAreExclusive(t *testing.T) {
	sh := newTestShared(t)
	sh.arm(1, 1)
	word := sh.word.Load()
	if !sh.fence(word) || sh.fence(word) || sh.renew(10, 10) || sh.state() != stateFenced {
		t.Fatalf("state %d", sh.state())
	}
	sh.disarm()
	sh.arm(20, 20)
	if sh.fence(word) {
		t.Error("fencing an earlier generation affected the current one")
	}
	if !sh.renew(30, 30) || sh.until.Load() != 30 {
		t.Error("renewal was lost")
	}
	sh.disarm()
	if sh.renew(40, 40) {
		t.Error("renewed while disarmed")
	}
}

func TestRemaining_UsesFasterClock(t *testing.T) {
	sh := newTestShared(t)
	sh.arm(fencer.Now()+time.Hour, sys.RawNow()+time.Minute)
	if left := sh.remaining(); left > time.Minute {
		t.Errorf("%s left by the slower clock", left)
	}
	sh.arm(fencer.Now()+time.Minute, sys.RawNow()+time.Hour)
	if left := sh.remaining(); left > time.Minute {
		t.Errorf("%s left by the slower clock", left)
	}
}

func TestWakeAt_ConvergesQuickly(t *testing.T) {
	for _, left := range []time.Duration{-time.Second, 0, time.Millisecond, time.Second, time.Hour} {
		now, end, steps := time.Duration(0), left, 0
		for ; now < end; steps++ {
			next := wakeAt(now, end-now)
			if next <= now || next > max(end, now+1) {
				t.Fatalf("%s: wake at %s of %s", left, next, end)
			}
			now = next
		}
		if steps > 12 {
			t.Errorf("%s: %d steps", left, steps)
		}
	}
}

func TestWritableSince_IgnoresPreviousServer(t *testing.T) {
	start := time.Now()
	for name, tt := range map[string]struct {
		c        control
		baseline string
		want     bool
	}{
		"unchanged since the start": {control{production: true, digest: "a", modified: start.Add(time.Hour)}, "a", false},
		"written since the start":   {control{production: true, digest: "b"}, "a", true},
		"recovery":                  {control{digest: "b"}, "a", false},
		"foreign server, old file":  {control{production: true, modified: start.Add(-time.Second)}, "", false},
		"foreign server, new file":  {control{production: true, modified: start.Add(time.Second)}, "", true},
	} {
		if got := tt.c.writableSince(tt.baseline, start); got != tt.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestLoadState_OtherBootKeepsOnlyArms(t *testing.T) {
	dir := t.TempDir()
	d := savedState{Version: stateVersion, BootID: "a", Armed: true, LastArm: 5, EndedArm: 4, PromiseUntil: 99}
	must(t, saveState(dir, d))
	got, found, err := loadState(dir, "a")
	if err != nil || !found || !got.Armed || got.PromiseUntil != 99 {
		t.Errorf("same boot: %+v %v %v", got, found, err)
	}
	got, found, err = loadState(dir, "b")
	if err != nil || found || got.Armed || got.PromiseUntil != 0 || got.LastArm != 5 || got.EndedArm != 4 {
		t.Errorf("other boot: %+v %v %v", got, found, err)
	}
	must(t, os.WriteFile(filepath.Join(dir, sys.StateName), []byte("{"), 0o600))
	if _, found, err := loadState(dir, "a"); err == nil || found {
		t.Errorf("torn file: %v %v", found, err)
	}
}

// A copy of a node's directories on the same machine is a different node. The token, the promise and the server in the
// file do not belong to it.
func TestLoadState_CopiedDirKeepsOnlyArms(t *testing.T) {
	top := t.TempDir()
	dir, twin, moved := filepath.Join(top, "a"), filepath.Join(top, "twin"), filepath.Join(top, "moved")
	must(t, os.Mkdir(dir, 0o700))
	must(t, saveState(dir, savedState{
		Version: stateVersion, BootID: "a", Armed: true, LastArm: 5,
		Server: &savedServer{Pid: 7},
	}))
	must(t, os.CopyFS(twin, os.DirFS(dir)))
	if got, found, err := loadState(twin, "a"); err != nil || found || got.Armed || got.Server != nil || got.LastArm != 5 {
		t.Errorf("copy: %+v %v %v", got, found, err)
	}
	must(t, os.Rename(dir, moved))
	if got, found, err := loadState(moved, "a"); err != nil || !found || !got.Armed {
		t.Errorf("moved: %+v %v %v", got, found, err)
	}
}

func TestScan_SparesAdministrator(t *testing.T) {
	b := newFixture(t)
	sh := newTestShared(t)
	dev, ino, err := dataDirID(b.data)
	must(t, err)
	sh.dataDev.Store(dev)
	sh.dataIno.Store(ino)
	sh.uid.Store(65534) // an unprivileged UID, so root's processes belong to another user
	scan, err := newScanner(sh)
	must(t, err)
	pid := startForeign(t, b, "hog")
	if found, err := scan.scan(); err != nil || len(found) != 0 {
		t.Errorf("process of another user: found %v, %v", found, err)
	}
	var st unix.Stat_t
	must(t, unix.Stat(fmt.Sprintf("/proc/%d/exe", pid), &st))
	sh.exeDev.Store(st.Dev)
	sh.exeIno.Store(st.Ino)
	if found, err := scan.scan(); err != nil || len(found) != 1 || found[0].pid != pid {
		t.Errorf("the server's program: found %v, %v", found, err)
	}
	sh.spare[spareAgent].Store(int64(pid))
	if found, err := scan.scan(); err != nil || len(found) != 0 {
		t.Errorf("spared process: found %v, %v", found, err)
	}
}

func TestWatcher_DoesNotAllocate(t *testing.T) {
	sh := newTestShared(t)
	w, err := newWatcher(sh)
	must(t, err)
	t.Cleanup(func() { _ = unix.Close(w.timer); _ = unix.Close(w.kickFD) })
	sh.arm(fencer.Now()+time.Hour, sys.RawNow()+time.Hour)
	fds := make([]unix.PollFd, 3)
	if n := testing.AllocsPerRun(50, func() {
		w.kick()
		w.step(fds)
	}); n != 0 && !raceDetector {
		t.Errorf("the loop allocates %v times per iteration", n)
	}
	dev, ino, err := dataDirID(t.TempDir())
	must(t, err)
	sh.dataDev.Store(dev)
	sh.dataIno.Store(ino)
	if n := testing.AllocsPerRun(5, func() { _, _ = w.kill.scan.scan() }); n != 0 && !raceDetector {
		t.Errorf("a scan allocates %v times", n)
	}
}

func TestParseCommand_AcceptsCommandLine(t *testing.T) {
	args := fencer.CommandLine(fencer.Options{Dir: "/r", DataDir: "/d", ExtraArgs: []string{"--scan-only"}})
	got, err := parseCommand(args)
	must(t, err)
	if got.opts.Dir != "/r" || got.opts.DataDir != "/d" || !got.opts.ScanOnly {
		t.Errorf("got %+v", got)
	}
	for _, bad := range [][]string{nil, {"--dir", "x"}, {"--dir", "x", "--data-dir", "y", "z"}, {"--what"}} {
		if _, err := parseCommand(bad); err == nil {
			t.Errorf("%v was accepted", bad)
		}
	}
}

// A start counts as in progress once it has been read, even if a later request is handled first.
func TestState_ReportsStartInProgress(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c, _ := b.connect()
	overtook := 0
	for range 50 {
		var pid int
		var startErr error
		done := make(chan struct{})
		started := make(chan struct{})
		go func() {
			defer close(done)
			close(started)
			pid, startErr = c.Start(b.ctx(), fencer.StartSpec{Bin: "/bin/sh", Args: []string{"sh", "-c", "exec sleep 60"}})
		}()
		<-started
		for {
			st := b.state(c)
			select {
			case <-done:
			default:
				if st.Busy && st.Postmaster == 0 {
					overtook++
				}
				continue
			}
			break
		}
		must(t, startErr)
		if st := b.state(c); st.Busy || st.Postmaster != pid {
			t.Fatalf("after the start: %+v", st)
		}
		must(t, c.Kill(b.ctx()))
	}
	if overtook == 0 {
		t.Fatal("no State request overlapped with a start")
	}
}

// Under a CPU limit, a scan can take most of the safety margin, and busy backends would keep responding until it ends.
func TestKillRound_StopsChildrenBeforeScan(t *testing.T) {
	b := newFixture(t)
	pm := exec.CommandContext(t.Context(), "sh", "-c", "setsid sleep 1000 & setsid sleep 1000 & setsid sleep 1000 & wait")
	pm.Env = append(os.Environ(), "PGHA_TEST_ROOT="+b.root)
	must(t, pm.Start())
	t.Cleanup(func() { _ = pm.Process.Kill(); _ = pm.Wait() })
	var backends []int
	b.wait("children are running", func() (bool, string) {
		backends = slices.DeleteFunc(b.processes(),
			func(pid int) bool { st, ok := statOf(pid); return !ok || st.PPID != pm.Process.Pid })
		return len(backends) == 3, join(backends)
	})
	sh := newTestShared(t) // no data directory is set, so the scan finds nothing
	sh.postmaster.Store(int64(pm.Process.Pid))
	k, err := newKiller(sh)
	must(t, err)
	pidfd, err := unix.PidfdOpen(pm.Process.Pid, 0)
	must(t, err)
	defer func() { _ = unix.Close(pidfd) }()
	k.killRound(pidfd, 0)
	for _, pid := range backends {
		b.wait("backend is stopped", func() (bool, string) { return isStopped(pid), strconv.Itoa(pid) })
	}
}

// FuzzParsers covers the parsers of files that the fencer does not control.
func FuzzParsers(f *testing.F) {
	f.Add([]byte("12 (a) b) S 1 2 3 0 -1 4 5 6 7 8 9 10 11 12 13 14 15 16 777 18\n"))
	f.Add([]byte("123\n/data\n1700000000\n5432\n"))
	f.Add([]byte(`{"version":1,"boot_id":"x","armed":true,"token":{"epoch":1}}`))
	f.Add([]byte("0::/a/b\n31 23 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n"))
	f.Add(make([]byte, 600))
	f.Fuzz(func(_ *testing.T, content []byte) {
		_, _ = sys.ParseStat(content)
		_, _ = parsePidFile(content)
		_, _ = decodeState(content)
		_, _ = parseControl(content)
		_ = cgroupDir(string(content), string(content))
		_ = statusField(content, "\nUid:")
		_ = isPostgresName(content)
	})
}

func TestClockOffset_IgnoresPreemption(t *testing.T) {
	const offset, readings = -time.Hour, 6
	// Bit i of pauses preempts the thread after reading i.
	for pauses := range uint(1 << readings) {
		now, left := 2*time.Hour, pauses
		boot := func() time.Duration {
			reading := now
			now += time.Duration(left&1) * time.Second
			left >>= 1
			return reading
		}
		got := clockOffset(func() time.Duration { return boot() + offset }, boot)
		if got > offset || got < offset && bits.OnesCount(pauses) <= 2 {
			t.Errorf("pauses %06b: got %s, want %s", pauses, got, offset)
		}
	}
}

func TestTimerValue_PreemptionDoesNotDelay(t *testing.T) {
	const until, pause = 10 * time.Second, 3 * time.Second
	var clock time.Duration
	now := func() time.Duration { clock += pause; return clock }
	value := timerValue(now, func() time.Duration { return until - now() })
	if at := time.Duration(value.Nano()); at <= 0 || at > until { // zero disarms the timer
		t.Errorf("wakes up at %s for a deadline at %s", at, until)
	}
}

func TestUntilDue_DeadlinePassesAfterCheck(t *testing.T) {
	backup := backupFencer{sh: new(shared)}
	backup.sh.arm(fencer.Now()-backupDelay, sys.RawNow()-backupDelay)
	if wait := backup.untilDue(false, false); wait > 0 {
		t.Errorf("waits %s before the first attempt to kill the server", wait)
	}
	if wait := backup.untilDue(false, true); wait != backupPollInterval {
		t.Errorf("waits %s after an attempt, want %s", wait, backupPollInterval)
	}
}

// The backup fencer has real-time priority, so a loop that never waits would occupy a CPU.
func TestUntilDue_WaitsInEveryState(t *testing.T) {
	for _, left := range []time.Duration{time.Minute, 0, -backupDelay, -backupAssistDelay} {
		for flags := range 8 {
			orphaned, observeOnly, fenced := flags&1 != 0, flags&2 != 0, flags&4 != 0
			backup := backupFencer{sh: new(shared)}
			backup.sh.arm(fencer.Now()+left, sys.RawNow()+left)
			backup.sh.observeOnly.Store(observeOnly)
			if fenced {
				backup.sh.fence(backup.sh.word.Load())
			}
			wait := backup.untilDue(orphaned, true)
			if exits := orphaned && backup.due(orphaned); wait <= 0 && !exits {
				t.Errorf("%s left, orphaned %t, observing %t, fenced %t: waits %s", left, orphaned, observeOnly, fenced, wait)
			}
		}
	}
}
