package setup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/command/roothelper"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/hostfile"
)

// The order decides what a second run finds after an interruption.
func TestApply_StoresNewHostFirstAndConfiguredHostLast(t *testing.T) {
	token := firstHost(t, func(first *Options) { first.Witness = true }).Token()
	// A witness needs no programs, and a host that is no voter needs no port.
	p, err := planNew(t, Options{Token: token, Config: filepath.Join(t.TempDir(), "pgha.yml")}, testMachine(t, "w", "10.0.0.3"))
	if err != nil {
		t.Fatal(err)
	}
	p.Voter = false
	p.config.Pgha.Etcd.DataDir = t.TempDir()
	stored := "Wrote " + p.Path(hostfile.Name) + "."
	configuration := "Wrote " + p.ConfigFile + "."

	var steps []string
	step := func(name string) func(command) []change {
		return func(command) []change {
			return []change{{name, func(context.Context) error {
				steps = append(steps, fmt.Sprint(name, " ", hostdir.Exists(p.ConfigFile)))
				return nil
			}}}
		}
	}
	p.before = step("before")
	p.after = step("after")
	p.confirm = func(context.Context, command) error { return io.EOF }
	if _, err := p.command(io.Discard).apply(t.Context(), nil, p.transition); !errors.Is(err, io.EOF) ||
		len(steps) > 0 || hostdir.Exists(p.Path(hostfile.Name)) {
		t.Fatalf("a refused plan has the error %v, and has made changes: %q", err, steps)
	}
	p.confirm = nil
	changes, err := p.command(io.Discard).apply(t.Context(), nil, p.transition)
	if got := texts(changes); err != nil || slices.Index(got, stored) != 1 || slices.Index(got, configuration) < 2 ||
		!slices.Equal(steps, []string{"before false", "after true"}) {
		t.Fatalf("a new host has the changes %q, the steps %q and the error %v", got, steps, err)
	}

	moved := mustPlanAgain(t, p, Options{Address: "10.0.0.23", Force: true})
	changes, err = moved.command(io.Discard).apply(t.Context(), moved.old, moved.transition)
	if got := texts(changes); err != nil || !slices.Equal(got, []string{configuration, stored}) {
		t.Errorf("a configured host has the changes %q and the error %v", got, err)
	}
}

func TestCommit_RefusesAfterAnotherCommand(t *testing.T) {
	first := firstHost(t, func(*Options) {})
	writeFiles(t, first)
	p := mustPlanAgain(t, first, Options{})
	request := fmt.Sprintf(`{"step": "trust", "secret": %q}`, hostfile.NewSecret())
	if err := roothelper.Serve(p.ConfigFile, strings.NewReader(request), io.Discard); err != nil {
		t.Fatal(err)
	}
	save := change{apply: func(context.Context) error { return p.save() }}
	if err := p.command(io.Discard).commit(t.Context(), []change{save}); err == nil {
		t.Error("init has undone a step of a rotation")
	}
}

func TestPatchSettings_AddsAddressOnceAndRecordsIt(t *testing.T) {
	store := memory.NewServer(func() time.Duration { return 0 }).Store("/service/main/")
	if _, err := store.Apply(t.Context(), dcs.ReplaceConfig(0, []byte(`{"ttl":40,"pgha":{"proxy":true}}`))); err != nil {
		t.Fatal(err)
	}
	c := admin.New(admin.Options{Scope: "main", Store: store})
	patch := func(vip string) (*cluster.State, error) {
		failure := patchSettings(t.Context(), c, map[string]any{"pgha": map[string]any{"vip": vip}})
		state, err := c.Load(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return state, failure
	}
	first, err := patch("10.0.0.9")
	if got, want := string(first.Config.Raw), `{"pgha":{"proxy":true,"vip":"10.0.0.9"},"ttl":40}`; err != nil || got != want {
		t.Fatalf("got %s and the error %v, want %s", got, err, want)
	}
	if trail, _ := first.Snapshot.Get(string(history.Key)); !bytes.Contains(trail.Value, []byte("pgha-agent init")) {
		t.Errorf("the audit trail lacks the change: %s", trail.Value)
	}
	if state, err := patch("10.0.0.9"); err != nil || state.Config.ModRevision != first.Config.ModRevision {
		t.Errorf("the same address was written again, or refused: %v", err)
	}
	if state, err := patch("db"); err == nil || state.Config.ModRevision != first.Config.ModRevision {
		t.Errorf("an invalid address was accepted: %s", state.Config.Raw)
	}
}
