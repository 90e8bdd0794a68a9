package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// Two containers may share a volume without seeing each other's processes or run directory.
func TestDataDirLock_ExcludesOtherFencers(t *testing.T) {
	b := newFixture(t)
	c, st := b.connect()
	b.waitForBackup(c) // it starts the new fencer
	must(t, os.WriteFile(filepath.Join(b.data, "global", "pg_control"), make([]byte, controlHead), 0o600))
	other := b.opts
	other.Dir = filepath.Join(b.root, "other")
	if err := fencer.CheckUnlocked(other); err != nil {
		t.Errorf("data directory created after the fencer started, before any server start: %v", err)
	}
	must(t, unix.Kill(st.PID, unix.SIGKILL))
	b.wait("the new fencer locks the data directory",
		func() (bool, string) { return errors.Is(fencer.CheckUnlocked(other), fencer.ErrDataDirLocked), "" })
	if _, _, err := fencer.Connect(b.ctx(), other, fencer.Hello{}); !errors.Is(err, fencer.ErrDataDirLocked) {
		t.Errorf("another fencer on the same data directory: %v", err)
	}
}

func TestStart_FailsOnLockedDataDir(t *testing.T) {
	b := newFixture(t)
	c, _ := b.connect()
	must(t, os.WriteFile(filepath.Join(b.data, "global", "pg_control"), make([]byte, controlHead), 0o600))
	f, err := sys.OpenControlFile(b.data)
	must(t, err)
	must(t, sys.LockFile(f, 0))
	if _, err := c.Start(b.ctx(), fencer.StartSpec{
		Bin:  b.fakePostgres(),
		Args: []string{"postgres", "fake-postmaster", b.data, "1"},
	}); err == nil ||
		!strings.Contains(err.Error(), fencer.ErrDataDirLocked.Error()) {
		t.Errorf("got %v", err)
	}
	must(t, f.Close())
	b.startFake(c, 1, false, 0)
	if err := fencer.CheckUnlocked(fencer.Options{Dir: b.root, DataDir: b.data}); !errors.Is(err, fencer.ErrDataDirLocked) {
		t.Errorf("data directory of a running server: %v", err)
	}
}

// Two configurations share a data_dir. If the newest agent won, each restart would take the server from the other.
func TestConnect_RejectsOtherMemberName(t *testing.T) {
	b := newFixture(t)
	c, st := b.connect()
	_, _, err := fencer.Connect(b.ctx(), b.opts, fencer.Hello{Name: "other"})
	if err == nil || !strings.Contains(err.Error(), fencer.ErrDataDirLocked.Error()+" (held by member test, process") {
		t.Errorf("got %v", err)
	}
	if now := b.state(c); now.PID != st.PID {
		t.Errorf("the first agent lost its fencer: %+v", now)
	}
	must(t, c.Close())
	b.wait("a renamed member can connect", func() (bool, string) {
		c, _, err := fencer.Connect(b.ctx(), b.opts, fencer.Hello{Name: "other"})
		if err != nil {
			return false, err.Error()
		}
		return true, fmt.Sprint(c.Close())
	})
}
