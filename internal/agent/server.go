package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// server is the own PostgreSQL server as the steps of the member need it. Most parts have a file of their name.
type server struct {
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

	*troubles
	pg       *postgres.Server
	facts    *facts
	describe func(v *election.View, positions bool) []byte
}

var _ member.Server = (*server)(nil)

// ownServer is that server. Its parts know the member that it belongs to once it serves that.
func (a *Agent) ownServer() *server {
	f, pg := &a.facts, a.pg
	log := &ownLog{pg: pg}
	checks := &checkups{troubles: a.troubles, pg: pg, settings: f.inForce, seen: f.seen}
	sync := &serverSync{troubles: a.troubles, pg: pg, seen: f.seen, answers: f.answers, known: a.view}
	link := &fencerLink{
		troubles: a.troubles, opt: a.opt.Fencer, hello: fencer.Hello{Name: a.opt.Config.Name, Incarnation: a.opt.Incarnation},
		reached: make(chan struct{}),
	}
	return &server{
		troubles: a.troubles, pg: pg, facts: f, describe: a.describe,
		serverLook: newServerLook(a.troubles, pg, f),
		serverFiles: &serverFiles{
			troubles: a.troubles, sync: sync, pg: pg, settings: f.inForce, known: a.view, scripts: a.scripts,
			feedback: f.feedback, reloaded: f.reloaded, recheck: checks.recheck,
		},
		serverSync: sync,
		serverRun: &serverRun{
			world: a.world, troubles: a.troubles, pg: pg, settings: f.inForce, known: a.view, seen: f.seen,
			scripts: a.scripts, ownLog: log, wire: link.wireOf,
		},
		lastStart:  &lastStart{troubles: a.troubles, write: pg.NoteStarted},
		serverStop: &serverStop{troubles: a.troubles, pg: pg, known: a.view, seen: f.seen, guests: f.guests},
		serverData: &serverData{
			troubles: a.troubles, pg: pg, against: pg, settings: f.inForce, known: a.view, progress: a.progress, doing: f.detail, retry: f.retry,
		},
		serverSlots: &serverSlots{troubles: a.troubles, pg: pg, facts: f},
		checkups:    checks,
		fencerLink:  link,
	}
}

// serve has the parts ask the member what they need of it, and of its fencer.
func (s *server) serve(m *member.Member, seen *metrics) {
	s.serverFiles.reload, s.serverSync.reload, s.ownLog.reload = m.Fencer.Reload, m.Fencer.Reload, m.Fencer.Reload
	s.ownLog.write = m.ChangeFiles
	s.checkups.reload, s.checkups.lookAgain = m.Fencer.Reload, m.LookAgain
	s.serverSync.lookAgain, s.steps, s.metrics = m.LookAgain, m, seen
	s.serverRun.fencer, s.serverStop.fencer = m.Fencer, m.Fencer
	s.fencerLink.fencer, s.reconnected = m.Fencer, m.Reconnected
}

// Describe is the value of members/<name>.
func (s *server) Describe(v *election.View, positions bool) []byte { return s.describe(v, positions) }

func (s *server) Classify(err error) (election.FailureClass, time.Duration) {
	if _, ok := errors.AsType[noSpaceError](err); ok {
		return classify(err), spacePause
	}
	return classify(err), 0
}

// classified is an error whose class is known where it arose.
type classified struct {
	class election.FailureClass
	err   error
}

func (c classified) Error() string { return c.err.Error() }
func (c classified) Unwrap() error { return c.err }

func classify(err error) election.FailureClass {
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
func (s *server) Status(v *election.View, optime election.LSN) election.Status {
	status := dcs.WithOptime(v.Store.Cluster.Status, optime)
	s.facts.with(func(f *facts) { f.PublishSlots(&status, v.Now) })
	return status
}

// History is the timeline history with what is known about the last switch.
func (s *server) History(v *election.View) ([]election.TimelineRecord, error) {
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
	if most := s.facts.inForce().dynamic.MaxTimelinesHistory; most > 0 && len(rows) > most {
		rows = rows[len(rows)-most:]
	}
	return rows, nil
}

func (s *server) Config() (raw []byte, over int64) {
	s.facts.with(func(f *facts) {
		raw = f.rawConfig
		if kv, ok := f.snapshot.Get(dcs.KeyConfig); ok {
			over = kv.ModRevision // that of one that nobody can read, perhaps
		}
	})
	if len(raw) == 0 && over == 0 { // the data was there before any agent: what counts here is to count for all
		raw, _ = s.facts.inForce().cfg.InitialDynamic()
	}
	return raw, over
}

func (s *server) OwnConfig() ([]byte, error) {
	raw, _ := s.Config()
	raw, _, err := config.Patch(raw, map[string]any{"standby_cluster": nil})
	return raw, err
}

// NewCluster is what a new cluster is published with.
func (s *server) NewCluster() (made member.NewCluster, err error) {
	c, err := s.pg.Data.Control()
	if err != nil {
		return made, err
	}
	made.SystemID, made.Timeline = strconv.FormatUint(c.SystemID, 10), c.Timeline
	if made.Config, err = s.facts.inForce().cfg.InitialDynamic(); err != nil {
		return made, fmt.Errorf("bootstrap.dcs: %w", err)
	}
	s.facts.with(func(f *facts) {
		if kv, ok := f.snapshot.Get(dcs.KeyConfig); ok {
			made.ConfigRevision = kv.ModRevision
		}
	})
	return made, nil
}

// Finish ends the making of a new cluster. Its configuration counts from now on.
func (s *server) Finish() error {
	if err := s.pg.FinishInit(); err != nil {
		return err
	}
	if raw, err := s.facts.inForce().cfg.InitialDynamic(); err == nil {
		s.facts.with(func(f *facts) { f.rawConfig = raw })
	}
	return nil
}

// LogEnd reads a log that a crash may have left in any state.
func (s *server) LogEnd(ctx context.Context, known election.LSN) (end election.LSN, err error) {
	err = errors.New("the end of the log was not found") // by a mistake of ours
	_ = s.recovering("find the end of the WAL", func(ctx context.Context) error {
		end, err = s.pg.LogEnd(ctx, known)
		return err
	})(ctx)
	return end, err
}

// logFile is where the server's own first words go, before its logging is set up.
func logFile(o postgres.Options) string { return filepath.Join(o.StateDir, "postgres.log") }

// BeforeStandby settles who may have the log of a server that is down, has it archived, and mends its end.
func (s *server) BeforeStandby(ctx context.Context, v *election.View, up member.Upstream) error {
	if _, err := s.ownLog.keep(election.KeepsOwnLog(*v, s.pg.KeepsLog())); err != nil { // no reason not to start
		s.log.Warn("cannot restrict in pg_hba.conf who may receive WAL from this server; it starts anyway", zap.Error(err))
	}
	if up.ConnURL != "" && up.Name != election.RemoteCluster {
		s.ArchiveLeft(ctx, v)()
		s.serverSlots.copy(ctx, v)
	}
	if err := s.pg.MendWAL(); err != nil {
		// The server may do without, and then say less than it has acknowledged: such a copy has no vote.
		s.log.Warn("cannot look for damaged WAL segments; this copy of the data counts as a new one, and does not vote on commits that it confirmed before", zap.Error(err))
		return s.pg.Data.ResetID()
	}
	return nil
}
