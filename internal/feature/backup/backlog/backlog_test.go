package backlog

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/memory"
	"github.com/pgha/pgha/internal/feature"
)

// fixture gives a Limiter fixed observations, and records its actions.
type fixture struct {
	Limiter
	store    *memory.Store
	snapshot func() dcs.Snapshot

	state         feature.State
	leader        bool
	free, reserve int64
	backlog       pgstate.ArchiveBacklog
	stranded      []pgstate.WaitingSegment
	archived      string      // a segment that the archiver finishes just before Drop
	backupAt      pgstate.LSN // where the last backup began
	fails         string      // the name of a method that fails

	actions  []string
	reported bool
}

// newFixture returns a primary whose archiver is stalled and whose volume is nearly full. Segments have 10 bytes.
func newFixture() *fixture {
	f := &fixture{
		store: memory.NewServer(func() time.Duration { return 0 }).Store("/service/demo"),
		state: feature.State{Joined: true, Running: true, Writable: true}, leader: true, free: 15, reserve: 20,
		backlog: pgstate.ArchiveBacklog{SegmentSize: 10, Stalled: true, RetainedFrom: 1000},
	}
	for i, name := range []string{"A", "B", "C", "D"} {
		f.backlog.Waiting = append(f.backlog.Waiting, pgstate.WaitingSegment{Name: name, End: pgstate.LSN(10 * (i + 1))})
	}
	f.Server, f.snapshot = f, f.load
	f.Reserve = func(int64) int64 { return f.reserve }
	f.RequestBackup = func(context.Context) error { return f.act("backup") }
	return f
}

func (f *fixture) env() feature.Env {
	return feature.Env{Member: f, Problems: f, Log: zap.NewNop(), Store: f.store, Snapshot: f.snapshot}
}

func (f *fixture) result(method string) error {
	if f.fails == method {
		return errors.New(method + " failed")
	}
	return nil
}

func (f *fixture) act(name string) error {
	f.actions = append(f.actions, name)
	return f.result(name)
}

func (f *fixture) State() feature.State { return f.state }
func (f *fixture) LeaderFor() time.Duration {
	return map[bool]time.Duration{true: time.Minute}[f.leader]
}
func (f *fixture) Set(_ string, problems ...problem.Problem) { f.reported = len(problems) > 0 }
func (f *fixture) Clear(string)                              { f.reported = false }
func (f *fixture) Volume() (size, free int64, err error)     { return 200, f.free, f.result("volume") }
func (f *fixture) Pending() (int, error)                     { return len(f.backlog.Waiting), nil }
func (f *fixture) Checkpoint(context.Context) error          { return f.act("checkpoint") }
func (f *fixture) BackupAfter(position pgstate.LSN) bool     { return f.backupAt >= position }

func (f *fixture) Observe(context.Context) (pgstate.ArchiveBacklog, error) {
	return f.backlog, f.result("observe")
}

func (f *fixture) Drop(names []string) (dropped []string, err error) {
	for _, name := range slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == f.archived }) {
		if err := f.result(name); err != nil {
			return dropped, err
		}
		dropped, f.actions = append(dropped, name), append(f.actions, name)
	}
	return dropped, nil
}

func (f *fixture) Stranded(string) ([]pgstate.WaitingSegment, int64, error) {
	return slices.Clone(f.stranded), f.backlog.SegmentSize, nil
}

func (f *fixture) DeleteStranded(_ string, names []string) ([]string, error) { return f.Drop(names) }

func (f *fixture) load() dcs.Snapshot {
	snapshot, _ := f.store.Load(context.Background())
	return snapshot
}

func (f *fixture) stored() Gap {
	gap, _ := Key.In(f.load())
	return gap
}

func (f *fixture) set(t *testing.T, gap Gap) {
	t.Helper()
	if _, err := Key.Update(t.Context(), f.store, func(g *Gap) { *g = gap }); err != nil {
		t.Fatal(err)
	}
}

// The conditions are those of docs/how-to/backups.md.
func TestRun_DropsWALOnlyAsLastResort(t *testing.T) {
	all := Gap{First: "A", Last: "C", End: 30, Segments: 3}
	first := Gap{First: "A", Last: "A", End: 10, Segments: 1}
	for name, tc := range map[string]struct {
		change  func(*fixture)
		actions string
		gap     Gap
	}{
		"until twice the reserve is free": {func(*fixture) {}, "A B C checkpoint", all},
		"a slot retains some":             {func(f *fixture) { f.backlog.RetainedFrom = 19 }, "A checkpoint", first},
		"a drop fails":                    {func(f *fixture) { f.fails = "B" }, "A checkpoint", first},
		"the checkpoint fails":            {func(f *fixture) { f.fails = "checkpoint" }, "A B C checkpoint", all},
		"the archiver wins a race": {
			func(f *fixture) { f.archived = "A" }, "B C checkpoint", Gap{First: "B", Last: "C", End: 30, Segments: 2},
		},
		"archiving works":               {change: func(f *fixture) { f.backlog.Stalled = false }},
		"the reserve is free":           {change: func(f *fixture) { f.free = f.reserve }},
		"drop_wal_below is never":       {change: func(f *fixture) { f.free, f.reserve = 0, 0 }},
		"the cluster is paused":         {change: func(f *fixture) { f.state.Paused = true }},
		"tables have filled the volume": {change: func(f *fixture) { f.backlog.Waiting = f.backlog.Waiting[:1] }},
		"a slot retains all":            {change: func(f *fixture) { f.backlog.RetainedFrom = 0 }},
		"the server is down":            {change: func(f *fixture) { f.state.Running = false }},
		"the free space is unknown":     {change: func(f *fixture) { f.free, f.fails = 0, "volume" }},
		"the archiver is unknown":       {change: func(f *fixture) { f.fails = "observe" }},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture()
			tc.change(f)
			ctx, cancel := context.WithTimeout(t.Context(), busyInterval/2) // one iteration
			defer cancel()
			err := f.Run(ctx, f.env())
			if got := strings.Join(f.actions, " "); got != tc.actions || f.stored() != tc.gap {
				t.Errorf("%s: got actions %q and gap %+v: %v", name, got, f.stored(), err)
			}
			if f.reported != (tc.gap != Gap{}) || f.dropped.Load() != int64(tc.gap.Segments) {
				t.Errorf("%s: reported: %t, counted: %d", name, f.reported, f.dropped.Load())
			}
		})
	}
}

func TestTrackGap_ClosesOnlyAfterNewerBackup(t *testing.T) {
	open := Gap{First: "A", Last: "C", End: 30, Segments: 3}
	requested := open
	requested.Requested = true
	for name, tc := range map[string]struct {
		before, after Gap
		change        func(*fixture)
		actions       string
	}{
		"archiving works again":   {open, requested, func(*fixture) {}, "backup"},
		"archiving is stalled":    {open, open, func(f *fixture) { f.backlog.Stalled = true }, ""},
		"the archiver is unknown": {open, open, func(f *fixture) { f.fails = "observe" }, ""},
		"the request fails":       {open, open, func(f *fixture) { f.fails = "backup" }, "backup"},
		"a backup inside the gap": {requested, requested, func(f *fixture) { f.backupAt = 29 }, ""},
		"a backup after the gap":  {requested, Gap{}, func(f *fixture) { f.backupAt = 30 }, ""},
		"a backup by hand":        {open, Gap{}, func(f *fixture) { f.backupAt = 30 }, ""},
		"not the leader":          {open, open, func(f *fixture) { f.backupAt, f.leader = 30, false }, ""},
		"a standby leader":        {open, open, func(f *fixture) { f.backupAt, f.state.Writable = 30, false }, ""},
		"dropped again after the request": {
			requested,
			Gap{First: "A", Last: "D", End: 40, Segments: 4},
			func(f *fixture) {
				f.unsaved, f.backupAt, f.backlog.Stalled = Gap{First: "D", Last: "D", End: 40, Segments: 1}, 30, true
			},
			"",
		},
		"a repeated write": {open, open, func(f *fixture) { f.unsaved, f.backlog.Stalled = open, true }, ""},
		"the snapshot has a smaller gap": {
			Gap{First: "A", Last: "A", End: 10, Segments: 1},
			open,
			func(f *fixture) {
				old := f.load()
				f.set(t, open)
				f.snapshot, f.backupAt = func() dcs.Snapshot { return old }, 10
			}, "",
		},
	} {
		f := newFixture()
		f.backlog.Stalled = false
		f.set(t, tc.before)
		tc.change(f)
		err := f.trackGap(t.Context(), f.env())
		if got := strings.Join(f.actions, " "); got != tc.actions || f.stored() != tc.after || f.reported != f.leader {
			t.Errorf("%s: got actions %q and gap %+v, reported: %t, error %v", name, got, f.stored(), f.reported, err)
		}
	}
}

func TestTrackGap_SurvivesStoreOutage(t *testing.T) {
	f, gap := newFixture(), Gap{First: "A", Last: "C", End: 30, Segments: 3}
	f.unsaved, f.leader = gap, false
	f.snapshot = func() dcs.Snapshot { return dcs.Snapshot{} }
	f.store.SetFaults(memory.Faults{Partition: true})
	if err := f.trackGap(t.Context(), f.env()); err == nil || !f.reported {
		t.Errorf("during the outage: reported: %t, error %v", f.reported, err)
	}
	f.store.SetFaults(memory.Faults{})
	if err := f.trackGap(t.Context(), f.env()); err != nil || f.stored() != gap || f.unsaved != (Gap{}) {
		t.Errorf("after the outage: got %+v, %v", f.stored(), err)
	}
}
