package agent

import (
	"os"
	"path/filepath"
	"strconv"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// directoryLook finds out what the data directory holds.
type directoryLook struct {
	pg    dataDirectory
	facts *facts
}

// dataDirectory is the directory itself (internal/postgres).
type dataDirectory interface {
	Options() postgres.Options
	DataDir() (postgres.DataDirState, error)
	OldData(copied bool) string
	Unfinished() (*postgres.Mark, error)
	Control() (wal.ControlData, error)
	HasStandbySignal() bool
	FinishInit() error
}

func (w *directoryLook) dataState() (election.DataState, string) {
	st, err := w.pg.DataDir()
	detail := ""
	if err != nil {
		detail = err.Error()
	}
	switch st {
	case postgres.DataMissing, postgres.DataEmpty:
		made := false
		w.facts.with(func(f *facts) { made = f.Known.Cluster.Initialize.State == election.BootstrapDone })
		if why := w.pg.OldData(made); why != "" && !w.hadData() {
			return election.DataForeign, why
		}
		return election.DataEmpty, detail
	case postgres.DataCluster:
		return election.DataCluster, detail
	case postgres.DataPartial:
		if w.publishedAlready() {
			return election.DataCluster, detail
		}
		return election.DataPartial, detail
	case postgres.DataForeign:
		return election.DataForeign, w.pg.OldData(false)
	default:
		return election.DataUnreadable, detail
	}
}

// hadData says that this member has had a server on its data directory: what lies beside is known to whoever set that up.
func (w *directoryLook) hadData() bool {
	_, err := os.Stat(filepath.Join(w.pg.Options().StateDir, upstreamFile))
	return err == nil
}

// begun says what the unfinished directory was to be.
func (w *directoryLook) begun() (aCopy, newCluster bool) {
	mark, err := w.pg.Unfinished()
	if err != nil || mark == nil {
		return false, false
	}
	return mark.Operation == "clone" || mark.Operation == "rewind", mark.Operation == "initdb"
}

// publishedAlready ends a bootstrap whose cluster is published and whose directory is still declared
// unfinished: the agent died, or the answer was lost, between the two.
func (w *directoryLook) publishedAlready() bool {
	var job election.Job
	var in election.Initialize
	w.facts.with(func(f *facts) { job, in = f.Job, f.Known.Cluster.Initialize })
	if job.Kind == election.JobBootstrap {
		return false
	}
	mark, err := w.pg.Unfinished()
	if err != nil || mark == nil || mark.Operation != "initdb" {
		return false
	}
	c, err := w.pg.Control()
	if err != nil || c.State != wal.ShutDown && !(w.pg.HasStandbySignal() && c.SystemID == mark.SystemID) {
		return false
	}
	if in.State != election.BootstrapDone || in.SystemID != strconv.FormatUint(c.SystemID, 10) {
		return false
	}
	return w.pg.FinishInit() == nil
}
