package server

import (
	"context"
	"errors"
	"testing"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// writtenFiles records the last ConfigSpec.
type writtenFiles struct {
	configFiles
	postgres.ConfigSpec
}

func (w *writtenFiles) HeldBack() []problem.Problem { return nil }

func (w *writtenFiles) WriteConfig(spec postgres.ConfigSpec) (postgres.Changed, error) {
	w.ConfigSpec = spec
	return postgres.Changed{}, nil
}

// A standby streams through its slot unless it only reads the archive, and sends feedback if a logical slot needs it. A
// leader has no upstream and does not wait for its own slot.
func TestConfigure_SpecByRole(t *testing.T) {
	c := &config.Config{Name: "a", Scope: "main"}
	d, _, err := config.ParseDynamic([]byte(`{"postgresql": {"use_slots": true, "parameters": {"synchronized_standby_slots": "a,b"}}}`))
	if err != nil {
		t.Fatal(err)
	}
	set, wrote := &Settings{Config: c, Dynamic: d, Effective: config.Effective(c, d)}, &writtenFiles{}
	s := &serverFiles{Tracker: agenttest.Tracker(), pg: wrote, settings: func() *Settings { return set }, feedback: func() bool { return true }, sync: new(serverSync)}
	source := member.Upstream{Name: "b", ConnURL: "postgres://10.0.0.2:5432/postgres", StreamName: "a (10.0.0.1:5432)"}
	for name, r := range map[string]struct {
		standby, fromArchive bool
		up                   member.Upstream
		source, slot, waits  string
	}{
		"a standby":                {standby: true, up: source, source: "b", slot: "a", waits: "b"},
		"archive-only standby":     {standby: true, fromArchive: true, up: source, waits: "b"},
		"standby without upstream": {standby: true, waits: "b"},
		"a leader":                 {waits: "b"},
	} {
		v := &election.View{Self: election.Self{Name: "a", Tags: election.Tags{NoStream: r.fromArchive}}, Policy: election.Policy{UseSlots: true}}
		if _, err := s.Configure(v, r.standby, r.up); err != nil {
			t.Fatal(err)
		}
		var up postgres.Source
		if wrote.Upstream != nil {
			up = *wrote.Upstream
		}
		if up.Name != r.source || up.Slot != r.slot || r.source != "" && up.StreamName != source.StreamName {
			t.Errorf("%s: follows %+v", name, up)
		}
		if p := wrote.Parameters; p["synchronized_standby_slots"] != r.waits || (p["hot_standby_feedback"] == "on") != r.standby {
			t.Errorf("%s: parameters %v", name, p)
		}
	}
}

// archive records the restore command that it was given.
type archive struct {
	timelineReserver
	restore string
}

func (a *archive) ArchiveReserved(_ context.Context, restore string) error {
	a.restore = restore
	return errBroken
}

// The archive may contain a real timeline with that number, so it is checked first. `pghactl why` shows a failure.
func TestReservedWork_UsesRestoreCommand(t *testing.T) {
	pg, set := new(archive), new(Settings)
	set.Effective.RecoveryConf = map[string]string{"restore_command": "fetch %f %p"}
	s := &serverFiles{timelines: pg, settings: func() *Settings { return set }}
	if err := s.reservedWork(&election.View{})(t.Context()); !errors.Is(err, errBroken) || pg.restore != "fetch %f %p" {
		t.Errorf("error %v, restore command %q", err, pg.restore)
	}
}
