package server

import (
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// unfinishedDir is a data directory that is marked unfinished.
type unfinishedDir struct {
	dataDirectory
	initializer
	mark              datadir.Marker
	control           wal.ControlData
	signal, finished  bool
	unread, unwritten error
}

func (*unfinishedDir) State() (datadir.State, error)          { return datadir.Partial, nil }
func (h *unfinishedDir) Unfinished() (*datadir.Marker, error) { return &h.mark, nil }
func (h *unfinishedDir) Control() (wal.ControlData, error)    { return h.control, h.unread }
func (h *unfinishedDir) HasStandbySignal() bool               { return h.signal }
func (h *unfinishedDir) FinishInit() error                    { h.finished = h.unwritten == nil; return h.unwritten }

// An unfinished directory is normally removed, but one whose cluster is published is the only copy of that cluster.
func TestDataState_FinishesOnlyPublishedBootstrap(t *testing.T) {
	recovers := func(h *unfinishedDir) { h.control.State, h.signal = wal.InArchiveRecovery, true }
	for name, r := range map[string]struct {
		change   func(*unfinishedDir, *Facts)
		finished bool
	}{
		"agent died after publishing":                      {func(*unfinishedDir, *Facts) {}, true},
		"agent of a standby cluster died after publishing": {func(h *unfinishedDir, _ *Facts) { recovers(h) }, true},
		"incomplete base backup":                           {func(h *unfinishedDir, _ *Facts) { recovers(h); h.mark.SystemID = 0 }, false},
		"the bootstrap still runs":                         {func(_ *unfinishedDir, f *Facts) { f.Job.Kind = election.JobBootstrap }, false},
		"nothing is published":                             {func(_ *unfinishedDir, f *Facts) { f.Known.Cluster.Initialize = election.Initialize{SystemID: "42"} }, false},
		"another member's cluster is published":            {func(_ *unfinishedDir, f *Facts) { f.Known.Cluster.Initialize.SystemID = "43" }, false},
		"partial clone of that cluster":                    {func(h *unfinishedDir, _ *Facts) { h.mark.Operation = "clone" }, false},
		"its server was not shut down":                     {func(h *unfinishedDir, _ *Facts) { h.control.State = wal.InProduction }, false},
		"pg_control cannot be read":                        {func(h *unfinishedDir, _ *Facts) { h.unread = errBroken }, false},
		"the mark cannot be removed":                       {func(h *unfinishedDir, _ *Facts) { h.unwritten = errBroken }, false},
	} {
		pg := &unfinishedDir{mark: datadir.Marker{Operation: "initdb", SystemID: 42}, control: wal.ControlData{SystemID: 42, State: wal.ShutDown}}
		f := &Facts{Facts: new(member.Facts)}
		f.Known.Cluster.Initialize = election.Initialize{State: election.BootstrapDone, SystemID: "42"}
		r.change(pg, f)
		if state, _ := (&directoryObserver{pg, pg, pg.HasStandbySignal, f}).dataState(); pg.finished != r.finished || (state == election.DataCluster) != r.finished {
			t.Errorf("%s: %v, finished: %t", name, state, pg.finished)
		}
	}
}
