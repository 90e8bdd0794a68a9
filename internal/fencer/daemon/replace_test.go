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

// otherFile makes the fencers of a bench start from a program file of their own, as an installed one, and
// returns how to install another in its place.
func (b *bench) otherFile() (install func()) {
	b.t.Helper()
	self, err := os.Executable()
	must(b.t, err)
	content, err := os.ReadFile(self)
	must(b.t, err)
	path := filepath.Join(b.root, "pgha-agent")
	install = func() {
		b.t.Helper()
		must(b.t, pgtest.WriteProgram(path+".new", content))
		must(b.t, os.Rename(path+".new", path))
	}
	install()
	b.opts.Binary = path
	return install
}

func TestAFencerMakesWayForAnotherBuild(t *testing.T) {
	b := newBench(t)
	install := b.otherFile()
	c, old := b.connect()
	if !old.Outdated() || !old.Replaceable() || old.Version != "test" {
		t.Fatalf("a fencer of another file: %+v", old)
	}
	until := fencer.Now() + time.Minute
	must(t, c.Promise(b.ctx(), until))
	b.arm(c, 1, time.Minute)
	b.startStandin(c, 2, true, 1)
	install()
	wantErr(t, c.Replace(b.ctx()), fencer.ErrRunning) // never beside a server
	must(t, c.Kill(b.ctx()))
	b.expect(c, fencer.EventDown)
	must(t, c.Replace(b.ctx()))
	if _, err := c.Start(b.ctx(), fencer.StartSpec{Bin: b.standin(), Args: []string{"postgres", "standin"}}); err == nil {
		t.Fatal("a fencer that leaves started a server")
	}
	b.expect(c, fencer.EventClosed)
	b.opts.Patience = 10 * time.Second // whoever comes is not of our starting
	c, st := b.connect()
	if st.PID == old.PID || st.Program == old.Program || !st.Armed || st.Token.Arm != 1 || st.PromiseUntil != until {
		t.Fatalf("the next fencer: %+v", st)
	}
	b.wait("both old processes are gone, and both new ones there", func() (bool, string) {
		st := b.state(c)
		return !alive(old.PID) && !alive(old.SecondPID) && st.SecondPID != 0 && alive(st.SecondPID),
			fmt.Sprintf("old %d, %d; new %+v", old.PID, old.SecondPID, st)
	})
	b.startStandin(c, 2, true, 1) // the leader lease outlives the change
}

func TestAFencerStaysIfThereIsNoOther(t *testing.T) {
	b := newBench(t)
	b.otherFile()
	c, st := b.connect()
	must(t, os.Remove(b.opts.Binary))
	if err := c.Replace(b.ctx()); err == nil {
		t.Fatal("left without a successor")
	}
	b.startStandin(c, 1, false, 0)
	if now := b.state(c); now.PID != st.PID || now.Postmaster == 0 {
		t.Errorf("unexpected state %+v", now)
	}
}

// One of the two dies at each moment of the change. The token must survive, and whoever connects must find
// a fencer that starts a server.
func TestAFencersDeathWhileItMakesWay(t *testing.T) {
	t.Parallel()
	hits := map[string]int{}
	for i := range 10 {
		victim := []string{"old", "next"}[i%2]
		t.Run(fmt.Sprint(victim, i/2), func(t *testing.T) {
			b := newBench(t)
			install := b.otherFile()
			c, old := b.connect()
			b.arm(c, 1, time.Minute)
			install()
			ctx, answer := b.ctx(), make(chan error, 1)
			go func() { answer <- c.Replace(ctx) }()
			if victim == "old" { // by its number, without a look at /proc: it is gone in a few milliseconds
				sys.Sleep(time.Duration(i/2) * 300 * time.Microsecond)
				if syscall.Kill(old.PID, syscall.SIGKILL) == nil {
					hits[victim]++
				}
			} else {
				must(t, <-answer)
				sys.Sleep(time.Duration(i/2) * 15 * time.Millisecond)
				for _, pid := range b.processes() {
					if pid != old.PID && pid != old.SecondPID && syscall.Kill(pid, syscall.SIGKILL) == nil {
						hits[victim]++
					}
				}
			}
			b.expect(c, fencer.EventClosed)
			c, st := b.connect()
			if !st.Armed || st.Token.Arm != 1 {
				t.Fatalf("the token is lost: %+v", st)
			}
			b.startStandin(c, 1, true, 1)
		})
	}
	if hits["old"] == 0 || hits["next"] == 0 {
		t.Errorf("killed %v: not every fault happened", hits)
	}
}

func TestAnOperationOfANewerAgentIsAnswered(t *testing.T) {
	b := newBench(t)
	c, st := b.connect()
	wantErr(t, c.Do(b.ctx(), fencer.Request{Op: "of a newer agent"}), fencer.ErrUnsupported)
	if again := b.state(c); again.PID != st.PID {
		t.Errorf("unexpected state %+v", again)
	}
}
