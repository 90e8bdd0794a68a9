package server

import (
	"os"
	"path/filepath"
	"strconv"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// directoryObserver determines the state of the data directory.
type directoryObserver struct {
	pg               initializer
	dir              dataDirectory
	hasStandbySignal func() bool
	facts            *Facts
}

// dataDirectory is the part of datadir.Dir that directoryObserver uses.
type dataDirectory interface {
	State() (datadir.State, error)
	DescribeConflict(clone bool) string
	Unfinished() (*datadir.Marker, error)
	Control() (wal.ControlData, error)
}

// initializer is the part of postgres.Bootstrap that completes a bootstrap.
type initializer interface {
	Options() postgres.Options
	FinishInit() error
}

func (w *directoryObserver) dataState() (election.DataState, string) {
	st, err := w.dir.State()
	detail := ""
	if err != nil {
		detail = err.Error()
	}
	switch st {
	case datadir.Missing, datadir.Empty:
		made := false
		w.facts.With(func(f *Facts) { made = f.Known.Cluster.Initialize.State == election.BootstrapDone })
		if why := w.dir.DescribeConflict(made); why != "" && !w.hadData() {
			return election.DataForeign, why
		}
		return election.DataEmpty, detail
	case datadir.Cluster:
		return election.DataCluster, detail
	case datadir.Partial:
		if w.finishIfPublished() {
			return election.DataCluster, detail
		}
		return election.DataPartial, detail
	case datadir.Foreign:
		return election.DataForeign, w.dir.DescribeConflict(false)
	default:
		return election.DataUnreadable, detail
	}
}

// hadData reports whether this member has run a server on its data directory before. In that case, data in neighboring
// directories is not a configuration mistake.
func (w *directoryObserver) hadData() bool {
	_, err := os.Stat(filepath.Join(w.pg.Options().StateDir, upstreamFile))
	return err == nil
}

// unfinishedKind reports which operation left the directory unfinished.
func (w *directoryObserver) unfinishedKind() (aCopy, newCluster bool) {
	mark, err := w.dir.Unfinished()
	if err != nil || mark == nil {
		return false, false
	}
	return mark.Operation == datadir.OpClone || mark.Operation == datadir.OpRewind, mark.Operation == datadir.OpInit
}

// finishIfPublished completes a bootstrap whose cluster is published but whose directory is still marked unfinished.
// That happens if the agent died or etcd's response was lost between the two steps.
func (w *directoryObserver) finishIfPublished() bool {
	var job election.Job
	var in election.Initialize
	w.facts.With(func(f *Facts) { job, in = f.Job, f.Known.Cluster.Initialize })
	if job.Kind == election.JobBootstrap {
		return false
	}
	mark, err := w.dir.Unfinished()
	if err != nil || mark == nil || mark.Operation != datadir.OpInit {
		return false
	}
	c, err := w.dir.Control()
	if err != nil || c.State != wal.ShutDown && !(w.hasStandbySignal() && c.SystemID == mark.SystemID) {
		return false
	}
	if in.State != election.BootstrapDone || in.SystemID != strconv.FormatUint(c.SystemID, 10) {
		return false
	}
	return w.pg.FinishInit() == nil
}
