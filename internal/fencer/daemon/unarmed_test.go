package daemon

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
)

// An idle fencer wakes up rarely, but never so rarely that it misses a writable server.
func TestMonitorOnce_Intervals(t *testing.T) {
	sh := newTestShared(t)
	data := t.TempDir()
	must(t, os.Mkdir(filepath.Join(data, "global"), 0o700))
	head := make([]byte, controlHead)
	must(t, os.WriteFile(filepath.Join(data, "global", "pg_control"), head, 0o600))
	w, err := newWatcher(sh)
	must(t, err)
	s := &server{
		sh: sh, watch: w, srv: &instance{since: time.Now()},
		opts: ServerOptions{DataDir: data, UnarmedGrace: time.Second},
	}
	s.log = slog.New(slog.DiscardHandler)
	check := func(state string, watched bool, want time.Duration) {
		t.Helper()
		if got := s.monitorOnce(watched); got != want {
			t.Errorf("%s, watched %v: next check after %s, want %s", state, watched, got, want)
		}
	}
	check("a standby", true, monitorWatchedInterval)
	check("a standby", false, monitorInterval)
	sh.arm(fencer.Now()+time.Hour, sys.RawNow()+time.Hour)
	check("armed", true, monitorIdleInterval)
	w.active.Store(1)
	check("armed and being killed", true, monitorInterval)
	w.active.Store(0)
	sh.disarm()
	head[controlStateOffset] = controlInProduction
	must(t, os.WriteFile(filepath.Join(data, "global", "pg_control"), head, 0o600))
	if got := s.monitorOnce(true); got > time.Second {
		t.Errorf("writable without a token: next check after %s, later than the grace period", got)
	}
}

// A watch belongs to one server, because the next server may use a different directory. A closed watch must not count
// as active.
func TestControlWatch_RecreatedPerServer(t *testing.T) {
	data := t.TempDir()
	must(t, os.Mkdir(filepath.Join(data, "global"), 0o700))
	var w controlWatch
	t.Cleanup(w.end)
	reported := func() {
		t.Helper()
		must(t, os.WriteFile(filepath.Join(data, "global", "pg_control"), nil, 0o600))
		select {
		case <-w.changed():
		case <-time.After(10 * time.Second):
			t.Fatal("a change of pg_control was not reported")
		}
	}
	first := &instance{}
	w.follow(first, data)
	reported()
	must(t, os.Rename(data, data+".old"))
	must(t, os.MkdirAll(filepath.Join(data, "global"), 0o700))
	w.follow(&instance{}, data)
	reported()
	_ = w.events.file.Close()
	<-w.events.done
	if w.active() {
		t.Error("a closed watch is reported as active")
	}
	w.follow(w.of, data)
	reported()
	if w.follow(nil, data); w.active() || w.changed() != nil {
		t.Error("a watch exists without a server")
	}
}

// The idle time restarts whenever the fencer has been in use.
func TestIdleFor_ResetsAfterUse(t *testing.T) {
	sh := newTestShared(t)
	w, err := newWatcher(sh)
	must(t, err)
	s := &server{
		sh: sh, watch: w, watchdog: &watchdog{}, opts: ServerOptions{IdleExit: time.Minute},
		idleSince: fencer.Now() - time.Hour,
	}
	if s.idleFor() < time.Hour || s.nextCheck() != time.Second {
		t.Errorf("idle: for %s, checks every %s", s.idleFor(), s.nextCheck())
	}
	s.d.Armed = true
	if s.idleFor() != 0 || s.nextCheck() != busyCheckInterval {
		t.Errorf("in use: idle for %s, checks every %s", s.idleFor(), s.nextCheck())
	}
	s.d.Armed = false
	if got := s.idleFor(); got > time.Minute {
		t.Errorf("idle again: for %s", got)
	}
}
