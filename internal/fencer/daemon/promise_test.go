package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// killAndReconnect kills a fencer, and optionally its backup, and connects to the next one.
func (b *fixture) killAndReconnect(c *fencer.Client, st fencer.State, backup bool) (*fencer.Client, fencer.State) {
	b.t.Helper()
	if backup && st.BackupPID != 0 {
		signalPid(b.t, st.BackupPID, syscall.SIGKILL)
	}
	signalPid(b.t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	next, fresh := b.connect()
	if fresh.PID == st.PID {
		b.t.Fatal("the killed fencer still responds")
	}
	return next, fresh
}

func TestPromise_SurvivesCrashAndNeverShrinks(t *testing.T) {
	b := newFixture(t, "--no-backup")
	c, st := b.connect()
	until := fencer.Now() + time.Minute
	must(t, c.Promise(b.ctx(), until))
	must(t, c.Promise(b.ctx(), until-time.Second))
	signalPid(t, st.PID, syscall.SIGKILL)
	b.expect(c, fencer.EventClosed)
	wantErr(t, c.Promise(b.ctx(), until), fencer.ErrClosed)
	_, st = b.connect()
	if st.PromiseUntil != until || st.StateLost {
		t.Fatalf("promise forgotten: %+v", st)
	}
}

// The fencer, and sometimes its backup, is killed right after it acknowledges a promise. The next fencer must have the
// promise, and a shorter one must not replace it.
func TestPromise_PersistedBeforeAck(t *testing.T) {
	b := newFixture(t)
	c, st := b.connect()
	for i := range 6 {
		until := fencer.Now() + time.Minute + time.Duration(i)*time.Second
		must(t, c.Promise(b.ctx(), until))
		c, st = b.killAndReconnect(c, st, i%2 == 1)
		if st.PromiseUntil != until {
			t.Fatalf("kill %d: promised until %s, the next fencer has %s", i, until, st.PromiseUntil)
		}
		must(t, c.Promise(b.ctx(), fencer.Now()))
		if st := b.state(c); st.PromiseUntil != until {
			t.Fatalf("kill %d: a shorter promise replaced %s by %s", i, until, st.PromiseUntil)
		}
	}
}

// The fencer is killed during concurrent promises and renewals. The last acknowledged promise must survive, regardless
// of which request wrote the file last.
func TestPromise_SurvivesConcurrentRenewals(t *testing.T) {
	t.Parallel()
	b := newFixture(t, "--no-backup")
	c, st := b.connect()
	b.arm(c, 1, time.Minute)
	for round := range 3 {
		old, base := c, fencer.Now()+time.Minute
		var last atomic.Int64 // the latest acknowledged promise, relative to base
		var ended sync.WaitGroup
		ended.Go(func() {
			for i := time.Duration(1); old.Promise(b.ctx(), base+i) == nil; i++ {
				last.Store(int64(i))
			}
		})
		var renewed atomic.Int64
		ended.Go(func() {
			for old.Renew(b.ctx(), 1, 1, fencer.Now()+time.Minute) == nil {
				renewed.Add(1)
			}
		})
		b.wait("promises and renewals are acknowledged", func() (bool, string) {
			seen := min(last.Load(), renewed.Load())
			return seen > 20, fmt.Sprint(seen)
		})
		c, st = b.killAndReconnect(c, st, false)
		must(t, old.Close())
		ended.Wait()
		if given := base + time.Duration(last.Load()); st.PromiseUntil < given {
			t.Fatalf("round %d: %s was acknowledged, the next fencer has %s", round, given, st.PromiseUntil)
		}
		t.Logf("round %d: killed after %d promises", round, last.Load())
	}
}

func TestPromise_FailsIfNotPersisted(t *testing.T) {
	b := newFixture(t, "--no-backup")
	c, _ := b.connect()
	// A directory at the path of the temporary file makes the write fail even for root.
	spare := filepath.Join(b.run, sys.StateName+".tmp")
	must(t, os.RemoveAll(spare))
	must(t, os.MkdirAll(filepath.Join(spare, "x"), 0o700))
	until := fencer.Now() + time.Minute
	if err := c.Promise(b.ctx(), until); err == nil || !strings.Contains(err.Error(), "write fencer state") {
		t.Fatalf("got %v, want the failed write", err)
	}
	st := b.state(c)
	if st.PromiseUntil != until || !strings.Contains(strings.Join(st.Problems, " "), "write fencer state") {
		t.Errorf("want the promise kept anyway and a problem: %+v", st)
	}
	must(t, os.RemoveAll(spare))
	must(t, c.Promise(b.ctx(), until))
	if st := b.state(c); len(st.Problems) > 0 && strings.Contains(strings.Join(st.Problems, " "), "write fencer state") {
		t.Errorf("the problem was not cleared: %v", st.Problems)
	}
	if err := c.Promise(b.ctx(), fencer.Now()+maxDeadline+time.Minute); err == nil {
		t.Error("a promise beyond the maximum was accepted")
	}
}

// The promise and the token must reach the next fencer even if the disk is full.
func TestSaveState_FullDisk(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, "size=64k,mode=0700"))
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	path := filepath.Join(dir, sys.StateName)
	must(t, saveState(dir, savedState{LastArm: 1}))
	filler, err := os.Create(filepath.Join(dir, "filler"))
	must(t, err)
	for err == nil {
		_, err = filler.Write(make([]byte, 4096))
	}
	must(t, filler.Close())
	if err := os.WriteFile(filepath.Join(dir, "more"), []byte("x"), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("the disk is not full: %v", err)
	}
	for arm := uint64(2); arm < 5; arm++ {
		must(t, saveState(dir, savedState{Version: stateVersion, LastArm: arm}))
		content, err := os.ReadFile(path)
		must(t, err)
		if d, err := decodeState(content); err != nil || d.LastArm != arm {
			t.Fatalf("epoch %d: %+v, %v", arm, d, err)
		}
	}
}

// A fencer that finds no state cannot determine earlier promises. That fact must survive another crash, and a new
// promise must not hide it.
func TestLostAt_SurvivesRestarts(t *testing.T) {
	b := newFixture(t, "--no-backup")
	began := fencer.Now()
	c, st := b.connect()
	lost := st.LostAt
	if !st.StateLost || lost < began || lost > fencer.Now() {
		t.Fatalf("state of a fencer without a state file: %+v", st)
	}
	must(t, c.Promise(b.ctx(), lost+time.Second))
	for range 2 {
		c, st = b.killAndReconnect(c, st, false)
		if st.StateLost || st.LostAt != lost {
			t.Fatalf("lost at %s, state of the next fencer: %+v", lost, st)
		}
	}
	// State from another boot also counts as lost.
	boot, err := bootID()
	must(t, err)
	d, found, err := loadState(b.run, boot)
	if err != nil || !found {
		t.Fatal(found, err)
	}
	must(t, c.Shutdown(b.ctx()))
	b.expect(c, fencer.EventClosed)
	b.wait("the fencer has exited", func() (bool, string) { return !alive(st.PID), "alive" })
	d.BootID, d.PromiseUntil = "another", fencer.Now()+time.Hour
	must(t, saveState(b.run, d))
	_, st = b.connect()
	if !st.StateLost || st.LostAt <= lost || st.PromiseUntil != 0 {
		t.Errorf("with a file of another boot: %+v", st)
	}
}
