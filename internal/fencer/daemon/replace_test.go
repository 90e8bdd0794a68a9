package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// useSeparateBinary makes the fixture start its fencers from a separate copy of the executable. The returned function
// replaces that copy, like a package upgrade.
func (b *fixture) useSeparateBinary() (install func()) {
	b.t.Helper()
	self, err := os.Executable()
	must(b.t, err)
	content, err := os.ReadFile(self)
	must(b.t, err)
	path := filepath.Join(b.root, fencer.ProgramName)
	install = func() {
		b.t.Helper()
		must(b.t, pgtest.WriteProgram(path+".new", content))
		must(b.t, os.Rename(path+".new", path))
	}
	install()
	b.useProgram(path)
	return install
}

func (b *fixture) useProgram(path string) {
	b.t.Helper()
	var err error
	b.opts.Program, err = fencer.OpenProgramAt(path)
	must(b.t, err)
}

func TestLaunch_UsesTheBuildOfTheAgent(t *testing.T) {
	b := newFixture(t)
	install := b.useSeparateBinary()
	install()
	c, st := b.connect()
	if b.opts.Outdated(st) {
		t.Errorf("the agent started the fencer that was installed after its own start: %+v", st)
	}
	b.startFake(c, 1, false, 0)
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", b.state(c).Postmaster))
	for _, fd := range descriptors {
		if sys.FileID(fd) == st.Program {
			t.Errorf("the server has inherited the fencer's program as %s", fd)
		}
	}
}

func TestReplace_StartsNewBuild(t *testing.T) {
	b := newFixture(t)
	install := b.useSeparateBinary()
	c, old := b.connect()
	if b.opts.Outdated(old) || !old.Replaceable() || old.Version != "test" {
		t.Fatalf("fencer running the installed executable: %+v", old)
	}
	until := fencer.Now() + time.Minute
	must(t, c.Promise(b.ctx(), until))
	b.arm(c, 1, time.Minute)
	b.startFake(c, 2, true, 1)
	install()
	if b.useProgram(filepath.Join(b.root, fencer.ProgramName)); !b.opts.Outdated(old) {
		t.Fatal("the fencer is not outdated for an agent of the new build")
	}
	wantErr(t, c.Replace(b.ctx()), fencer.ErrRunning) // never while a server is running
	must(t, c.Kill(b.ctx()))
	b.expect(c, fencer.EventDown)
	must(t, c.Replace(b.ctx()))
	if _, err := c.Start(b.ctx(), fencer.StartSpec{
		Bin:  b.fakePostgres(),
		Args: []string{"postgres", "fake-postmaster"},
	}); err == nil {
		t.Fatal("an exiting fencer started a server")
	}
	b.expect(c, fencer.EventClosed)
	b.opts.LaunchDelay = 10 * time.Second // wait for the successor instead of launching a fencer
	c, st := b.connect()
	if st.PID == old.PID || st.Program == old.Program || !st.Armed || st.Token.Arm != 1 || st.PromiseUntil != until {
		t.Fatalf("the next fencer: %+v", st)
	}
	b.wait("both old processes have exited and both new ones are running", func() (bool, string) {
		st := b.state(c)
		return !alive(old.PID) && !alive(old.BackupPID) && st.BackupPID != 0 && alive(st.BackupPID),
			fmt.Sprintf("old %d, %d; new %+v", old.PID, old.BackupPID, st)
	})
	b.startFake(c, 2, true, 1) // the token survives the replacement
}

func TestReplace_FailsWithoutSuccessor(t *testing.T) {
	b := newFixture(t)
	b.useSeparateBinary()
	c, st := b.connect()
	must(t, os.Remove(filepath.Join(b.root, fencer.ProgramName)))
	if err := c.Replace(b.ctx()); err == nil {
		t.Fatal("Replace succeeded without a successor")
	}
	b.startFake(c, 1, false, 0)
	if now := b.state(c); now.PID != st.PID || now.Postmaster == 0 {
		t.Errorf("unexpected state %+v", now)
	}
}

// The old or the new fencer is killed at various points of the replacement. The token must survive, and the next client
// must find a fencer that can start a server.
func TestReplace_SurvivesCrash(t *testing.T) {
	t.Parallel()
	hits := map[string]int{}
	for i := range 10 {
		victim := []string{"old", "next"}[i%2]
		t.Run(fmt.Sprint(victim, i/2), func(t *testing.T) {
			b := newFixture(t)
			install := b.useSeparateBinary()
			c, old := b.connect()
			b.arm(c, 1, time.Minute)
			install()
			ctx, result := b.ctx(), make(chan error, 1)
			go func() { result <- c.Replace(ctx) }()
			if victim == "old" { // kill by PID without scanning /proc, because it exits within milliseconds
				sys.Sleep(time.Duration(i/2) * 300 * time.Microsecond)
				if syscall.Kill(old.PID, syscall.SIGKILL) == nil {
					hits[victim]++
				}
			} else {
				must(t, <-result)
				sys.Sleep(time.Duration(i/2) * 15 * time.Millisecond)
				for _, pid := range b.processes() {
					if pid != old.PID && pid != old.BackupPID && syscall.Kill(pid, syscall.SIGKILL) == nil {
						hits[victim]++
					}
				}
			}
			b.expect(c, fencer.EventClosed)
			c, st := b.connect()
			if !st.Armed || st.Token.Arm != 1 {
				t.Fatalf("the token is lost: %+v", st)
			}
			b.startFake(c, 1, true, 1)
		})
	}
	if hits["old"] == 0 || hits["next"] == 0 {
		t.Errorf("killed %v: not every fault happened", hits)
	}
}

func TestRequest_UnknownOperation(t *testing.T) {
	b := newFixture(t)
	c, st := b.connect()
	wantErr(t, c.Do(b.ctx(), fencer.Request{Op: "future_op"}), fencer.ErrUnsupported)
	if again := b.state(c); again.PID != st.PID {
		t.Errorf("unexpected state %+v", again)
	}
}
