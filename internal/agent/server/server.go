// Package server manages the local PostgreSQL server for a member: it observes and configures the server, prepares
// starts and stops, replaces the data directory, and maintains the connection to the fencer. It makes no decisions.
package server

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/agent/host"
	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// Server is the own PostgreSQL server as the steps of the member need it. Most parts have a file of their name.
type Server struct {
	*serverLook
	*serverFiles
	*serverSync
	*serverRun
	*lastStart
	*serverStop
	*serverData
	*serverSlots
	*checkups
	*fencerLink

	*agentproblem.Tracker
	pg       *postgres.Server
	facts    *Facts
	describe func(v *election.View, positions bool) []byte
}

var _ member.Server = (*Server)(nil)

// Options are the dependencies of a Server.
type Options struct {
	Runtime   host.Runtime
	Tracker   *agentproblem.Tracker
	Postgres  *postgres.Server
	Facts     *Facts
	Callbacks *callback.Runner
	Progress  *Progress
	// Fencer and Hello are used to connect to the fencer.
	Fencer fencer.Options
	Hello  fencer.Hello
	// View returns the member's current view.
	View func() *election.View
	// Describe returns the value of the member key, with or without WAL positions.
	Describe func(v *election.View, positions bool) []byte
}

// Metrics receives the measurements of a Server.
type Metrics interface {
	// GuardRefused counts a removal of data that the guard refused.
	GuardRefused()
	// DivergedWAL counts the WAL and the transactions that a rewind or clone discards.
	DivergedWAL(bytes int64, transactions int)
}

// New returns a Server. Call Attach before using it.
func New(o Options) *Server {
	f, pg := o.Facts, o.Postgres
	log := &ownLog{pg: pg}
	checks := &checkups{Tracker: o.Tracker, pg: pg, settings: f.CurrentSettings, seen: f.seen}
	sync := &serverSync{Tracker: o.Tracker, pg: pg, seen: f.seen, answers: f.answers}
	link := &fencerLink{
		Tracker: o.Tracker, opt: o.Fencer, hello: o.Hello,
		FencerReached: make(chan struct{}),
	}
	return &Server{
		Tracker: o.Tracker, pg: pg, facts: f, describe: o.Describe,
		serverLook: newServerLook(o.Tracker, pg, f),
		serverFiles: &serverFiles{
			Tracker: o.Tracker, sync: sync, pg: pg, settings: f.CurrentSettings, known: o.View, scripts: o.Callbacks,
			feedback: f.feedback, reloaded: f.reloaded, recheck: checks.recheck,
		},
		serverSync: sync,
		serverRun: &serverRun{
			Runtime: o.Runtime, Tracker: o.Tracker, pg: pg, settings: f.CurrentSettings, known: o.View, seen: f.seen,
			scripts: o.Callbacks, ownLog: log, wire: link.wireOf,
		},
		lastStart:  &lastStart{Tracker: o.Tracker, write: pg.NoteStarted},
		serverStop: &serverStop{Tracker: o.Tracker, pg: pg, known: o.View, seen: f.seen, guests: f.guests},
		serverData: &serverData{
			Tracker: o.Tracker, pg: pg, against: pg, settings: f.CurrentSettings, known: o.View, progress: o.Progress, doing: f.detail, retry: f.retry,
		},
		serverSlots: &serverSlots{Tracker: o.Tracker, pg: pg, facts: f},
		checkups:    checks,
		fencerLink:  link,
	}
}

// Attach has the parts ask the member what they need of it, and of its fencer.
func (s *Server) Attach(m *member.Member, seen Metrics) {
	s.serverFiles.reload, s.serverSync.reload, s.ownLog.reload = m.Fencer.Reload, m.Fencer.Reload, m.Fencer.Reload
	s.ownLog.write = m.ChangeFiles
	s.checkups.reload, s.checkups.lookAgain = m.Fencer.Reload, m.LookAgain
	s.steps, s.metrics = m, seen
	s.serverRun.fencer, s.serverStop.fencer = m.Fencer, m.Fencer
	s.fencerLink.fencer, s.reconnected = m.Fencer, m.Reconnected
}

// Describe is the value of members/<name>.
func (s *Server) Describe(v *election.View, positions bool) []byte { return s.describe(v, positions) }

// Classify returns the class of a failed job, and how much longer than usual to wait before the next attempt.
func (s *Server) Classify(err error) (election.FailureClass, time.Duration) {
	if _, ok := errors.AsType[noSpaceError](err); ok {
		return Classify(err), spacePause
	}
	return Classify(err), 0
}

// classified is an error whose class is known where it arose.
type classified struct {
	class election.FailureClass
	err   error
}

func (c classified) Error() string { return c.err.Error() }
func (c classified) Unwrap() error { return c.err }

// Classify returns the class of err, which determines how the member recovers from it.
func Classify(err error) election.FailureClass {
	var c classified
	switch {
	case errors.As(err, &c):
		return c.class
	case errors.Is(err, member.ErrMayNotLead):
		return election.ClassRefused
	case errors.Is(err, context.Canceled):
		return election.ClassCanceled
	case errors.Is(err, dcs.ErrUnavailable) || errors.Is(err, dcs.ErrUnknownOutcome) || errors.Is(err, member.ErrStore):
		return election.ClassStore
	}
	switch postgres.Classify(err) {
	case postgres.ProblemData:
		return election.ClassData
	case postgres.ProblemEnvironment:
		return election.ClassEnv
	case postgres.ProblemPeer:
		return election.ClassPeer
	case postgres.ProblemRefused:
		return election.ClassRefused
	default:
		return election.ClassOther
	}
}

// Status is what a leader publishes of itself.
func (s *Server) Status(v *election.View, optime election.LSN) election.Status {
	status := dcs.WithOptime(v.Store.Cluster.Status, optime)
	s.facts.With(func(f *Facts) { f.PublishSlots(&status, v.Now) })
	return status
}

// History is the timeline history with what is known about the last switch.
func (s *Server) History(v *election.View) ([]election.TimelineRecord, error) {
	hist, err := s.pg.TimelineHistory(v.Local.Timeline)
	if err != nil {
		return nil, err
	}
	old := make(map[election.Timeline]election.TimelineRecord)
	for _, r := range v.Store.Cluster.History {
		old[r.Timeline] = r
	}
	rows := make([]election.TimelineRecord, 0, len(hist))
	for i, h := range hist {
		r := election.TimelineRecord{Timeline: h.Timeline, Switch: h.Switch, Reason: h.Reason}
		if o, ok := old[h.Timeline]; ok && o.Switch == h.Switch {
			r = o
		} else if i == len(hist)-1 {
			r.Timestamp, r.NewLeader = s.pg.TimelineBegan(v.Local.Timeline).UTC().Format("2006-01-02T15:04:05.000000-07:00"), v.Self.Name
		}
		rows = append(rows, r)
	}
	if most := s.facts.CurrentSettings().Dynamic.MaxTimelinesHistory; most > 0 && len(rows) > most {
		rows = rows[len(rows)-most:]
	}
	return rows, nil
}

// Config returns the dynamic configuration in effect and the revision of the stored one.
func (s *Server) Config() (raw []byte, over int64) {
	s.facts.With(func(f *Facts) {
		raw = f.RawConfig
		if kv, ok := f.Snapshot.Get(dcs.KeyConfig); ok {
			over = kv.ModRevision // that of one that nobody can read, perhaps
		}
	})
	if len(raw) == 0 && over == 0 { // the data was there before any agent: what counts here is to count for all
		raw, _ = s.facts.CurrentSettings().Config.InitialDynamic()
	}
	return raw, over
}

// OwnConfig returns the dynamic configuration without its standby_cluster section.
func (s *Server) OwnConfig() ([]byte, error) {
	raw, _ := s.Config()
	raw, _, err := config.Patch(raw, map[string]any{"standby_cluster": nil})
	return raw, err
}

// NewCluster is what a new cluster is published with.
func (s *Server) NewCluster() (made member.NewCluster, err error) {
	c, err := s.pg.Data.Control()
	if err != nil {
		return made, err
	}
	made.SystemID, made.Timeline = strconv.FormatUint(c.SystemID, 10), c.Timeline
	if made.Config, err = s.facts.CurrentSettings().Config.InitialDynamic(); err != nil {
		return made, fmt.Errorf("bootstrap.dcs: %w", err)
	}
	s.facts.With(func(f *Facts) {
		if kv, ok := f.Snapshot.Get(dcs.KeyConfig); ok {
			made.ConfigRevision = kv.ModRevision
		}
	})
	return made, nil
}

// Finish ends the making of a new cluster. Its configuration counts from now on.
func (s *Server) Finish() error {
	if err := s.pg.FinishInit(); err != nil {
		return err
	}
	if raw, err := s.facts.CurrentSettings().Config.InitialDynamic(); err == nil {
		s.facts.With(func(f *Facts) { f.RawConfig = raw })
	}
	return nil
}

// LogEnd reads a log that a crash may have left in any state.
func (s *Server) LogEnd(ctx context.Context, known election.LSN) (end election.LSN, err error) {
	err = errors.New("the end of the log was not found") // by a mistake of ours
	_ = task.Recovering(s.Tracker, "find the end of the WAL", func(ctx context.Context) error {
		end, err = s.pg.LogEnd(ctx, known)
		return err
	})(ctx)
	return end, err
}

// logFile is where the server's own first words go, before its logging is set up.
func logFile(o postgres.Options) string { return filepath.Join(o.StateDir, "postgres.log") }

// BeforeStandby settles who may have the log of a server that is down, has it archived, and mends its end.
func (s *Server) BeforeStandby(ctx context.Context, v *election.View, up member.Upstream) error {
	if _, err := s.ownLog.keep(election.KeepsOwnLog(*v, s.pg.KeepsLog())); err != nil { // no reason not to start
		s.Log.Warn("cannot restrict in pg_hba.conf who may receive WAL from this server; it starts anyway", zap.Error(err))
	}
	if up.ConnURL != "" && up.Name != election.RemoteCluster {
		s.ArchiveLeft(ctx, v)()
		s.serverSlots.copy(ctx, v)
	}
	if err := s.pg.MendWAL(); err != nil {
		// The server may do without, and then say less than it has acknowledged: such a copy has no vote.
		s.Log.Warn("cannot look for damaged WAL segments; this copy of the data counts as a new one, and does not vote on commits that it confirmed before", zap.Error(err))
		return s.pg.Data.ResetID()
	}
	return nil
}
