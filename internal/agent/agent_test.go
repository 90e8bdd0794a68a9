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

// idle is member a, of which nothing runs. It has no store, no server and no fencer, and no peers unless the options say so.
func idle(t *testing.T, o Options) *Agent {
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

// Whoever started the agent ends it if it shows no sign of life: within 8 s where the ttl is 3 s.
func TestAnAgentThatWaitsForScriptsShowsThatItLives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := idle(t, Options{})
		a.scripts.Commands = func() config.Callbacks { return config.Callbacks{OnStop: "hang"} }
		a.scripts.Run = func(ctx context.Context, _, _ string, _ ...string) error { <-ctx.Done(); return ctx.Err() }
		a.scripts.Notify(a.scripts.ShutDown()...)
		a.Journal.Alive(a.Now() - time.Hour)
		begun := time.Now()
		a.scripts.Await(t.Context(), a.alive)
		if took := time.Since(begun); took != callback.ShutdownTimeout || a.State().NextLoop < a.Now() {
			t.Errorf("waited for %s, want %s; its loop seems to live: %t", took, callback.ShutdownTimeout, a.State().NextLoop >= a.Now())
		}
	})
}

// silentFencer answers nothing.
type silentFencer struct{ member.FencerClient }

func (silentFencer) State(context.Context) (fencer.State, error) {
	return fencer.State{}, errors.New("no response")
}

// A voter without a known copy of the data is none: the leader would do without it from one moment to the next.
func TestAServerOnItsWayDownHasTheSameData(t *testing.T) {
	dir := t.TempDir()
	pg, err := postgres.New(postgres.Options{DataDir: filepath.Join(dir, "data"), StateDir: dir}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	a := idle(t, Options{Postgres: pg})
	a.m.Fencer.Connected(silentFencer{}, fencer.State{Postmaster: 7})
	a.m.Fencer.Event(fencer.Event{Kind: fencer.EventExited, Pid: 7})
	look := func() election.Local {
		a.facts.Local.DataID = "copy"
		a.m.LookAgain(t.Context())
		return a.facts.Local
	}
	if l := look(); l.Server != election.ServerDying || l.DataID != "" {
		t.Errorf("without data: %v, data %q", l.Server, l.DataID)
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
	if l := look(); l.DataID != "copy" {
		t.Errorf("data %q", l.DataID)
	}
}
