package agent

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// newIdleAgent returns an agent named "a" that is not running. It has no store, server, fencer or peers unless o
// provides them.
func newIdleAgent(t *testing.T, o Options) *Agent {
	t.Helper()
	if o.Config == nil {
		o.Config = &config.Config{Name: "a"}
	}
	if o.Log == nil {
		o.Log = zap.NewNop()
	}
	if o.Clock == nil {
		o.Clock = agenttest.Clock()
	}
	if o.Postgres == nil {
		o.Postgres, _ = agenttest.OnDisk(t, nil)
	}
	a := assemble(t.Context(), o)
	a.facts.SetConfig(o.Config, config.DefaultDynamic())
	return a
}

// The supervisor kills an agent whose loop appears to hang: within 8 s if ttl is 3 s.
func TestLiveness_ReportedWhileWaitingForCallbacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newIdleAgent(t, Options{})
		a.scripts.Commands = func() config.Callbacks { return config.Callbacks{OnStop: "hang"} }
		a.scripts.Run = func(ctx context.Context, _, _ string, _ ...string) error { <-ctx.Done(); return ctx.Err() }
		a.scripts.Notify(a.scripts.ShutDown()...)
		a.Journal.Alive(a.Now() - time.Hour)
		start := time.Now()
		a.scripts.Await(t.Context(), a.markAlive)
		if took := time.Since(start); took != callback.ShutdownTimeout || a.State().NextLoop < a.Now() {
			t.Errorf("waited for %s, want %s; loop reported as alive: %t, want true", took, callback.ShutdownTimeout,
				a.State().NextLoop >= a.Now())
		}
	})
}

// unresponsiveFencer fails every state request.
type unresponsiveFencer struct{ member.FencerClient }

func (unresponsiveFencer) State(context.Context) (fencer.State, error) {
	return fencer.State{}, errors.New("no response")
}

// A voter must have a known data ID. If the ID disappeared during a shutdown, the leader would drop the voter
// immediately.
func TestObserve_ExitingServerKeepsDataID(t *testing.T) {
	dir := t.TempDir()
	pg, err := postgres.New(postgres.Options{DataDir: filepath.Join(dir, "data"), StateDir: dir}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	a := newIdleAgent(t, Options{Postgres: pg})
	a.m.Fencer.Connected(unresponsiveFencer{}, fencer.State{Postmaster: 7})
	a.m.Fencer.Event(fencer.Event{Kind: fencer.EventExited, Pid: 7})
	observe := func() election.Local {
		a.facts.Local.DataID = "copy"
		a.m.ObserveNow(t.Context())
		return a.facts.Local
	}
	if l := observe(); l.Server != election.ServerDying || l.DataID != "" {
		t.Errorf("empty data directory: got state %v and data ID %q, want a dying server without a data ID", l.Server,
			l.DataID)
	}
	for _, name := range []string{"PG_VERSION", "global/pg_control", "base/1", "pg_wal/1"} {
		path := filepath.Join(dir, "data", name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if l := observe(); l.DataID != "copy" {
		t.Errorf("got data ID %q, want it unchanged", l.DataID)
	}
}
