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
	s := &server{sh: sh, watch: w, srv: &running{since: time.Now()}, opts: ServerOptions{DataDir: data, UnarmedGrace: time.Second}}
	s.log = slog.New(slog.DiscardHandler)
	look := func(state string, watched bool, want time.Duration) {
		t.Helper()
		if got := s.patrolOnce(watched); got != want {
			t.Errorf("%s, watched %v: next check after %s, want %s", state, watched, got, want)
		}
	}
	look("a standby", true, patrolWatched)
	look("a standby", false, patrolEvery)
	sh.arm(fencer.Now()+time.Hour, sys.RawNow()+time.Hour)
	look("armed", true, patrolAway)
	w.active.Store(1)
	look("armed and being killed", true, patrolEvery)
	w.active.Store(0)
	sh.disarm()
	head[controlStateOffset] = controlInProduction
	must(t, os.WriteFile(filepath.Join(data, "global", "pg_control"), head, 0o600))
	if got := s.patrolOnce(true); got > time.Second {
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
	told := func() {
		t.Helper()
		must(t, os.WriteFile(filepath.Join(data, "global", "pg_control"), nil, 0o600))
		select {
		case <-w.changed():
		case <-time.After(10 * time.Second):
			t.Fatal("a change of pg_control was not reported")
		}
	}
	first := &running{}
	w.follow(first, data)
	told()
	must(t, os.Rename(data, data+".old"))
	must(t, os.MkdirAll(filepath.Join(data, "global"), 0o700))
	w.follow(&running{}, data)
	told()
	_ = w.events.file.Close()
	<-w.events.done
	if w.works() {
		t.Error("a closed watch is reported as active")
	}
	w.follow(w.of, data)
	told()
	if w.follow(nil, data); w.works() || w.changed() != nil {
		t.Error("a watch exists without a server")
	}
}

// The idle time restarts whenever the fencer has been in use.
func TestIdleFor_ResetsAfterUse(t *testing.T) {
	sh := newTestShared(t)
	w, err := newWatcher(sh)
	must(t, err)
	s := &server{sh: sh, watch: w, dog: &watchdog{}, opts: ServerOptions{IdleExit: time.Minute}, idleSince: fencer.Now() - time.Hour}
	if s.idleFor() < time.Hour || s.lookAfter() != time.Second {
		t.Errorf("idle: for %s, checks every %s", s.idleFor(), s.lookAfter())
	}
	s.d.Armed = true
	if s.idleFor() != 0 || s.lookAfter() != lookBusy {
		t.Errorf("in use: idle for %s, checks every %s", s.idleFor(), s.lookAfter())
	}
	s.d.Armed = false
	if got := s.idleFor(); got > time.Minute {
		t.Errorf("idle again: for %s", got)
	}
}
