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

// Two containers may have one volume, and see neither the other's processes nor its run directory.
func TestNobodyElseServesTheData(t *testing.T) {
	b := newBench(t)
	_, st := b.connect()
	must(t, os.WriteFile(filepath.Join(b.data, "global", "pg_control"), make([]byte, controlHead), 0o600))
	other := b.opts
	other.Dir = filepath.Join(b.root, "other")
	if err := fencer.Free(other); err != nil {
		t.Errorf("data that came after the fencer, and had no server yet: %v", err)
	}
	must(t, unix.Kill(st.PID, unix.SIGKILL))
	b.wait("the next fencer has the data", func() (bool, string) { return errors.Is(fencer.Free(other), fencer.ErrClaimed), "" })
	if _, _, err := fencer.Connect(b.ctx(), other, fencer.Hello{}); !errors.Is(err, fencer.ErrClaimed) {
		t.Errorf("another fencer of the same data: %v", err)
	}
}

func TestNoServerStartsOnDataThatSomebodyElseHas(t *testing.T) {
	b := newBench(t)
	c, _ := b.connect()
	must(t, os.WriteFile(filepath.Join(b.data, "global", "pg_control"), make([]byte, controlHead), 0o600))
	f, err := sys.OpenControlFile(sys.Owner{}, b.data)
	must(t, err)
	must(t, sys.LockFile(f, 0))
	if _, err := c.Start(b.ctx(), fencer.StartSpec{Bin: b.standin(), Args: []string{"postgres", "standin", b.data, "1"}}); err == nil || !strings.Contains(err.Error(), fencer.ErrClaimed.Error()) {
		t.Errorf("got %v", err)
	}
	must(t, f.Close())
	b.startStandin(c, 1, false, 0)
	if err := fencer.Free(fencer.Options{Dir: b.root, DataDir: b.data}); !errors.Is(err, fencer.ErrClaimed) {
		t.Errorf("the data of a running server: %v", err)
	}
}

// Two configurations with one data_dir: if the newest won, each would take the server from the other as often as it is started.
func TestAnAgentOfAnotherNameWaitsForTheEndOfTheFirst(t *testing.T) {
	b := newBench(t)
	c, st := b.connect()
	_, _, err := fencer.Connect(b.ctx(), b.opts, fencer.Hello{Name: "other"})
	if err == nil || !strings.Contains(err.Error(), fencer.ErrClaimed.Error()+" (it is that of test, process") {
		t.Errorf("got %v", err)
	}
	if now := b.state(c); now.PID != st.PID {
		t.Errorf("the first one has lost its fencer: %+v", now)
	}
	must(t, c.Close())
	b.wait("a member that was renamed has its server", func() (bool, string) {
		c, _, err := fencer.Connect(b.ctx(), b.opts, fencer.Hello{Name: "other"})
		if err != nil {
			return false, err.Error()
		}
		return true, fmt.Sprint(c.Close())
	})
}
