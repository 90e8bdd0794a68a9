package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

func TestConnect_LaunchesFencer(t *testing.T) {
	b := newFixture(t)
	c, st := b.connect()
	if st.PID == 0 || st.PID == os.Getpid() || st.Postmaster != 0 || st.Armed || !st.StateLost {
		t.Fatalf("unexpected state %+v", st)
	}
	t.Logf("priority %s, kill method %s, problems %q", st.Priority, st.KillMethod, st.Problems)
	info, err := os.Stat(filepath.Join(b.run, sys.SocketName))
	must(t, err)
	if got := info.Mode().Perm(); got != 0o600 {
		t.Errorf("socket mode is %o", got)
	}
	must(t, c.Shutdown(b.ctx()))
	b.expect(c, fencer.EventClosed)
	b.wait("fencer and backup fencer have exited", func() (bool, string) {
		pids := b.processes()
		return len(pids) == 0, "alive: " + join(pids)
	})
}

// A caller that polls the fencer eventually times out just as it sends a request.
func TestClient_ExpiredContextKeepsConnection(t *testing.T) {
	b := newFixture(t)
	c, _ := b.connect()
	late, cancel := context.WithDeadline(b.ctx(), time.Now().Add(-time.Second))
	defer cancel()
	if _, err := c.State(late); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want %v", err, context.DeadlineExceeded)
	}
	_, err := c.State(b.ctx())
	must(t, err)
}

func TestDeadline_KillsAllServerProcesses(t *testing.T) {
	t.Parallel()
	for _, mode := range [][]string{nil, {"--scan-only"}} {
		t.Run("extra "+joinStrings(mode), func(t *testing.T) {
			b := newFixture(t, mode...)
			c, _ := b.connect()
			b.arm(c, 1, time.Minute)
			pid := b.startFake(c, 20, true, 1)
			st := b.state(c)
			until := b.arm(c, 2, 300*time.Millisecond)
			if st.Postmaster != pid || !st.Primary || !st.Armed {
				t.Fatalf("unexpected state %+v", st)
			}
			fenced := b.expect(c, fencer.EventFenced)
			b.expect(c, fencer.EventExited)
			down := b.expect(c, fencer.EventDown)
			if left := b.serverProcesses(); len(left) > 0 {
				t.Errorf("alive after Down: %v", left)
			}
			t.Logf("%s: fenced %s after the deadline, down after %s", st.KillMethod, fenced.At-until, down.At-until)
			if fenced.At < b.earliest(until) {
				t.Errorf("fenced %s too early", until-fenced.At)
			}
			wantErr(t, c.Renew(b.ctx(), 2, 11, fencer.Now()+time.Minute), fencer.ErrDeadlinePassed)
			wantErr(t, c.Promote(b.ctx(), 2), fencer.ErrDeadlinePassed)
			wantErr(t, c.Arm(b.ctx(), fencer.Token{Arm: 2, Until: fencer.Now() + time.Minute}), fencer.ErrArmMismatch)
			if st := b.state(c); st.Armed || st.FencedAt != fenced.At || st.Postmaster != 0 {
				t.Errorf("unexpected state %+v", st)
			}
		})
	}
}

func TestRenew_KeepsServerAndNeverShortens(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c, _ := b.connect()
	pid, _ := b.primary(c, 1, 2*time.Second)
	last := fencer.Now()
	for end := fencer.Now() + 4*time.Second; fencer.Now() < end; sys.Sleep(50 * time.Millisecond) {
		last = fencer.Now() + 2*time.Second
		must(t, c.Renew(b.ctx(), 2, 12, last))
		// An earlier deadline has no effect. It may have passed by the time the fencer reads it.
		if err := c.Renew(b.ctx(), 2, 12, fencer.Now()+10*time.Millisecond); err != nil {
			wantErr(t, err, fencer.ErrDeadlinePassed)
		}
	}
	if !alive(pid) {
		t.Fatal("killed despite renewals")
	}
	if st := b.state(c); st.Token.LeaderRevision != 12 || st.Token.Arm != 2 || st.Token.Until != last {
		t.Errorf("unexpected token %+v", st.Token)
	}
	must(t, c.Kill(b.ctx()))
	if left := b.serverProcesses(); len(left) > 0 {
		t.Errorf("alive after Kill: %v", left)
	}
	must(t, c.Disarm(b.ctx(), 2))
}

func TestArm_RejectsOtherArmNumbers(t *testing.T) {
	b := newFixture(t)
	c, _ := b.connect()
	ctx := b.ctx()
	wantErr(t, c.Renew(ctx, 3, 1, fencer.Now()+time.Minute), fencer.ErrArmMismatch)
	wantErr(t, c.Promote(ctx, 3), fencer.ErrArmMismatch)
	wantErr(t, c.Arm(ctx, fencer.Token{Arm: 3, Until: fencer.Now() - time.Millisecond}), fencer.ErrDeadlinePassed)
	b.arm(c, 3, time.Minute)
	wantErr(t, c.Renew(ctx, 2, 1, fencer.Now()+time.Minute), fencer.ErrArmMismatch)
	wantErr(t, c.Renew(ctx, 4, 1, fencer.Now()+time.Minute), fencer.ErrArmMismatch)
	wantErr(t, c.Disarm(ctx, 2), fencer.ErrArmMismatch)
	wantErr(t, c.Promote(ctx, 2), fencer.ErrArmMismatch)
	wantErr(t, c.Arm(ctx, fencer.Token{Arm: 2, Until: fencer.Now() + time.Minute}), fencer.ErrArmMismatch)
	_, err := c.Start(ctx, fencer.StartSpec{Bin: "/bin/true", Args: []string{"true"}, Primary: true, Arm: 2})
	wantErr(t, err, fencer.ErrArmMismatch)
	wantErr(t, c.Renew(ctx, 3, 1, fencer.Now()-time.Second), fencer.ErrDeadlinePassed)
	if err := c.Renew(ctx, 3, 1, fencer.Now()+24*time.Hour); err == nil {
		t.Error("a deadline a day away was accepted")
	}
	b.arm(c, 4, time.Minute) // a newer arm replaces it
	wantErr(t, c.Disarm(ctx, 3), fencer.ErrArmMismatch)
	must(t, c.Disarm(ctx, 4))
	must(t, c.Disarm(ctx, 4))
}

func TestDisarm_RejectedWhileWritable(t *testing.T) {
	b := newFixture(t)
	c, _ := b.connect()
	b.arm(c, 1, time.Minute)
	b.startFake(c, 1, false, 0)
	must(t, c.Disarm(b.ctx(), 1)) // a standby
	b.arm(c, 2, time.Minute)
	must(t, c.Promote(b.ctx(), 2))
	wantErr(t, c.Disarm(b.ctx(), 2), fencer.ErrWritable)
	b.wait("promotion", func() (bool, string) {
		ctl, err := readControl(b.data)
		return err == nil && ctl.production, "not in production"
	})
	wantErr(t, c.Disarm(b.ctx(), 2), fencer.ErrWritable)
	wantErr(t, c.Shutdown(b.ctx()), fencer.ErrRunning)
	must(t, c.Kill(b.ctx()))
	must(t, c.Disarm(b.ctx(), 2))
}

func TestPostmasterExit_KillsRemainingBackends(t *testing.T) {
	for _, mode := range [][]string{nil, {"--scan-only"}} {
		t.Run("extra "+joinStrings(mode), func(t *testing.T) {
			b := newFixture(t, mode...)
			c, _ := b.connect()
			b.arm(c, 1, time.Minute)
			pid := b.startFake(c, 5, true, 1)
			signalPid(t, pid, syscall.SIGKILL)
			e := b.expect(c, fencer.EventExited)
			if e.Pid != pid || !e.Status.Known || e.Status.Signal != int(syscall.SIGKILL) {
				t.Errorf("unexpected event %+v", e)
			}
			b.expect(c, fencer.EventDown)
			if left := cwdProcesses(b.data); len(left) > 0 {
				t.Errorf("alive after Down: %v", left)
			}
			if st := b.state(c); !st.Armed {
				t.Error("the server's exit disarmed the token")
			}
			b.startFake(c, 1, true, 1) // restart in place under the same token
		})
	}
}

func TestEventExited_ReportsStatus(t *testing.T) {
	b := newFixture(t)
	c, _ := b.connect()
	for range 20 {
		_, err := c.Start(b.ctx(), fencer.StartSpec{Bin: "/bin/sh", Args: []string{"sh", "-c", "exit 3"}})
		must(t, err)
		if e := b.expect(c, fencer.EventExited); !e.Status.Known || e.Status.Code != 3 {
			t.Fatalf("unexpected event %+v", e)
		}
		b.expect(c, fencer.EventDown)
	}
	if _, err := c.Start(b.ctx(), fencer.StartSpec{Bin: "/nowhere", Args: []string{"x"}}); err == nil {
		t.Fatal("starting a missing program succeeded")
	}
	if st := b.state(c); st.Postmaster != 0 || st.Busy {
		t.Fatalf("unexpected state %+v", st)
	}
}

func TestStart_RejectedWhileOrphansExist(t *testing.T) {
	b := newFixture(t)
	c, _ := b.connect()
	orphan := startForeign(t, b, "fake-backend", "far")
	_, err := c.Start(b.ctx(), fencer.StartSpec{Bin: "/bin/true", Args: []string{"true"}})
	wantErr(t, err, fencer.ErrOrphans)
	if !alive(orphan) {
		t.Fatal("a rejected start killed a process")
	}
	must(t, c.Kill(b.ctx()))
	if alive(orphan) {
		t.Fatal("alive after Kill")
	}
	b.startFake(c, 1, false, 0)
	_, err = c.Start(b.ctx(), fencer.StartSpec{Bin: "/bin/true", Args: []string{"true"}})
	wantErr(t, err, fencer.ErrRunning)
}

func TestStart_PreparesSignalFiles(t *testing.T) {
	b := newFixture(t)
	c, _ := b.connect()
	must(t, os.WriteFile(filepath.Join(b.data, promoteFile), nil, 0o600))
	b.startFake(c, 1, false, 0)
	if _, err := os.Stat(filepath.Join(b.data, standbySignal)); err != nil {
		t.Errorf("standby.signal: %v", err)
	}
	if _, err := os.Stat(filepath.Join(b.data, promoteFile)); err == nil {
		t.Error("stale promote file was not removed")
	}
	must(t, c.Kill(b.ctx()))
	b.arm(c, 1, time.Minute)
	b.startFake(c, 1, true, 1)
	if _, err := os.Stat(filepath.Join(b.data, standbySignal)); err == nil {
		t.Error("standby.signal exists on a primary")
	}
}

func TestConnect_NewestAgentWins(t *testing.T) {
	b := newFixture(t)
	old, _ := b.connect()
	b.arm(old, 1, time.Minute)
	fresh, st := b.connect()
	if !st.Armed || st.Token.Arm != 1 || st.Token.Lease != 7 {
		t.Errorf("the new agent did not get the token: %+v", st)
	}
	if e := b.expect(old, fencer.EventClosed); e.Reason != fencer.ErrSuperseded.Error() {
		t.Errorf("unexpected reason %q", e.Reason)
	}
	wantErr(t, old.Renew(b.ctx(), 1, 1, fencer.Now()+time.Minute), fencer.ErrSuperseded)
	must(t, fresh.Renew(b.ctx(), 1, 1, fencer.Now()+time.Minute))
	_, _, err := fencer.Connect(b.ctx(), b.opts, fencer.Hello{Name: "thawed", Started: 1})
	wantErr(t, err, fencer.ErrSuperseded)
	must(t, fresh.Renew(b.ctx(), 1, 1, fencer.Now()+time.Minute))
}

func TestUnarmed_WritableServerIsKilled(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c, _ := b.connect()
	pid := b.startFake(c, 2, false, 0)
	promoteManually := func() time.Duration {
		must(t, os.WriteFile(filepath.Join(b.data, promoteFile), nil, 0o600))
		pid := b.state(c).Postmaster
		at := fencer.Now()
		signalPid(t, pid, syscall.SIGUSR1)
		return at
	}
	at := promoteManually()
	b.expect(c, fencer.EventObserved)
	killed := b.expect(c, fencer.EventKilled)
	b.expect(c, fencer.EventDown)
	if alive(pid) {
		t.Error("alive after Down")
	}
	if took := killed.At - at; took < time.Second || took > 5*time.Second {
		t.Errorf("killed after %s, want a little more than 1 s", took)
	}
}

// In pause mode, an expired deadline only ends the token. Neither the fencer nor the backup fencer kills the server.
func TestPause_DeadlineOnlyEndsToken(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c, _ := b.connect()
	b.waitForBackup(c)
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyObserve))
	pid, until := b.primary(c, 2, 500*time.Millisecond)
	if expired := b.expect(c, fencer.EventExpired); expired.At < b.earliest(until) {
		t.Errorf("expired %s before the deadline", until-expired.At)
	}
	b.expect(c, fencer.EventObserved)
	if st := b.state(c); st.Armed || st.FencedAt != 0 || !alive(pid) {
		t.Fatalf("%+v", st)
	}
	wantErr(t, c.Renew(b.ctx(), 2, 1, fencer.Now()+time.Minute), fencer.ErrArmMismatch)
	// After the pause, the deadline of a new token is enforced again.
	until = fencer.Now() + time.Second
	must(t, c.Arm(b.ctx(), fencer.Token{Arm: 3, LeaderRevision: 8, Until: until}))
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyKill))
	if fenced := b.expect(c, fencer.EventFenced); fenced.At < b.earliest(until) {
		t.Errorf("fenced %s before the deadline", until-fenced.At)
	}
	b.expect(c, fencer.EventDown)
}

// The backup fencer must apply the policy alone, and the next fencer finds an expired deadline.
func TestPause_SurvivesFencerCrash(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	c, st := b.connect()
	b.waitForBackup(c)
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyObserve))
	pid, until := b.primary(c, 2, 500*time.Millisecond)
	signalPid(t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	b.wait("the deadline has long passed", func() (bool, string) { return fencer.Now() > until+4*backupPollInterval, "" })
	if servers := len(b.serverProcesses()); !alive(pid) || len(b.processes()) == servers {
		t.Fatal("the backup fencer killed the server, or exited without a successor")
	}
	c, _ = b.connect()
	b.wait("the next fencer ends the token", func() (bool, string) {
		st = b.state(c)
		return !st.Armed, fmt.Sprintf("%+v", st)
	})
	if st.FencedAt != 0 || !alive(pid) {
		t.Fatalf("%+v", st)
	}
}

// The agent needs time to acquire the leader lease, so the grace period starts when the pause ends.
func TestPause_GraceStartsOnResume(t *testing.T) {
	t.Parallel()
	b := newFixture(t, "--unarmed-grace", "2s")
	c, _ := b.connect()
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyObserve))
	pid, _ := b.primary(c, 2, 100*time.Millisecond)
	seen := b.expect(c, fencer.EventObserved).At
	b.wait("the server has been writable for longer than the grace period",
		func() (bool, string) { return fencer.Now() > seen+2*time.Second, "" })
	resumed := fencer.Now()
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyKill))
	killed := b.expect(c, fencer.EventKilled)
	b.expect(c, fencer.EventDown)
	if took := killed.At - resumed; alive(pid) || took < 2*time.Second {
		t.Errorf("killed %s after the end of the pause", took)
	}
}

// A slow or frozen server would complete the promotion later, without a deadline.
func TestPause_PromotionWithExpiredTokenIsKilled(t *testing.T) {
	t.Parallel()
	b := newFixture(t, "--unarmed-grace", "200ms")
	c, _ := b.connect()
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyObserve))
	b.arm(c, 1, time.Minute)
	pid := b.startFake(c, 0, false, 0)
	must(t, c.Promote(b.ctx(), 1))
	b.arm(c, 2, 300*time.Millisecond)
	b.expect(c, fencer.EventExpired)
	if !alive(pid) {
		t.Fatal("killed during the pause")
	}
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyKill))
	b.expect(c, fencer.EventKilled)
	b.expect(c, fencer.EventDown)
}

func TestUnarmed_IgnoresStaleControlFile(t *testing.T) {
	t.Parallel()
	b := newFixture(t, "--unarmed-grace", "200ms")
	c, _ := b.connect()
	must(t, writeControl(b.data, controlInProduction))
	// Imitate a standby during a long initial sync: it is running, but pg_control is still the crashed primary's.
	pid, err := c.Start(b.ctx(), fencer.StartSpec{Bin: "/bin/sleep", Args: []string{"sleep", "1000"}})
	must(t, err)
	sys.Sleep(time.Second)
	if !alive(pid) {
		t.Fatal("killed because of the previous server's pg_control")
	}
	must(t, writeControl(b.data, controlInProduction))
	b.expect(c, fencer.EventKilled)
	b.expect(c, fencer.EventDown)
}

func TestIdle_FencerExits(t *testing.T) {
	t.Parallel()
	b := newFixture(t, "--idle-exit", "1s")
	c, _ := b.connect()
	must(t, c.Close())
	b.wait("fencer and backup fencer have exited", func() (bool, string) {
		pids := b.processes()
		return len(pids) == 0, "alive: " + join(pids)
	})
}

func TestIdle_PausedFencerLeavesServerRunning(t *testing.T) {
	t.Parallel()
	b := newFixture(t, "--idle-exit", "1s")
	c, _ := b.connect()
	must(t, c.SetPolicy(b.ctx(), fencer.PolicyObserve))
	pid, _ := b.primary(c, 2, time.Minute)
	must(t, c.Disarm(b.ctx(), 2))
	must(t, c.Close())
	b.wait("fencer and backup fencer have exited", func() (bool, string) {
		pids := b.processes()
		return len(pids) == len(b.serverProcesses()), "alive: " + join(pids)
	})
	if !alive(pid) {
		t.Fatal("the server exited too")
	}
	if _, st := b.connect(); st.Postmaster != pid || !st.Primary || st.Token.Arm != 2 || st.Policy != fencer.PolicyObserve {
		t.Errorf("state of the next fencer: %+v", st)
	}
}

func signalMask(t *testing.T, status []byte, field string) uint64 {
	t.Helper()
	mask, err := strconv.ParseUint(string(statusField(status, field)), 16, 64)
	must(t, err)
	return mask
}

func TestStart_ServerInheritsNothing(t *testing.T) {
	b := newFixture(t)
	c, st := b.connect()
	if st.Priority == priorityNormal {
		t.Fatalf("invalid test: the fencer has no elevated priority: %+v", st)
	}
	pid, err := c.Start(b.ctx(), fencer.StartSpec{Bin: "/bin/sleep", Args: []string{"sleep", "1000"}})
	must(t, err)
	proc := "/proc/" + strconv.Itoa(pid)
	line, err := os.ReadFile(proc + "/stat")
	must(t, err)
	fields := strings.Fields(string(line)[strings.LastIndex(string(line), ")"):])
	if nice, policy := fields[19-2], fields[41-2]; nice != "0" || policy != "0" {
		t.Errorf("nice %s, policy %s", nice, policy)
	}
	if session := fields[6-2]; session != strconv.Itoa(pid) {
		t.Errorf("session %s, want a new one", session)
	}
	// Some test runners ignore signals for all their descendants. The fencer is not responsible for those.
	self, err := os.ReadFile("/proc/self/status")
	must(t, err)
	ours := signalMask(t, self, "\nSigIgn:")
	// The dynamic loader briefly opens additional files.
	b.wait("the server has a clean signal mask and three descriptors", func() (bool, string) {
		status, err := os.ReadFile(proc + "/status")
		must(t, err)
		fds, err := os.ReadDir(proc + "/fd")
		must(t, err)
		blocked, ignored := signalMask(t, status, "\nSigBlk:"), signalMask(t, status, "\nSigIgn:")
		seen := fmt.Sprintf("blocked %#x, ignored %#x (here %#x), descriptors %v", blocked, ignored, ours, fds)
		return blocked == 0 && ignored&^ours == 0 && len(fds) == 3, seen
	})
	want, err := os.ReadFile("/proc/self/oom_score_adj")
	must(t, err)
	if got, err := os.ReadFile(proc + "/oom_score_adj"); err != nil || string(got) != string(want) {
		t.Errorf("oom score %q, want %q, %v", got, want, err)
	}
}

func TestConnect_RejectsOtherDataDir(t *testing.T) {
	b := newFixture(t)
	b.connect()
	other := b.opts
	other.DataDir = b.root
	if c, _, err := fencer.Connect(b.ctx(), other, fencer.Hello{}); err == nil {
		_ = c.Close()
		t.Fatal("connected to the fencer of another server")
	}
}
