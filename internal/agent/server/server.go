// Package server manages the local PostgreSQL server for a member: it observes and configures the server, prepares
// starts and stops, replaces the data directory, and maintains the connection to the fencer. It makes no decisions.
package server

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/agent/host"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// Server implements member.Server for the local PostgreSQL server. Each embedded part has its own file.
type Server struct {
	*serverObserver
	*serverFiles
	*serverSync
	*serverRun
	*lastStart
	*serverStop
	*serverData
	*serverSlots
	*checks
	*sessionCheck
	stalls *postgres.StallProbe
	module *serverModule
	*fencerLink

	*journal.Tracker
	pg       *postgres.Server
	facts    *Facts
	describe func(v *election.View, positions bool) []byte
	store    dcs.Store
	replay   replayWatch
	supplier supplier
}

var _ member.Server = (*Server)(nil)

// Options are the dependencies of a Server.
type Options struct {
	Runtime   host.Runtime
	Tracker   *journal.Tracker
	Postgres  *postgres.Server
	Facts     *Facts
	Callbacks *callback.Runner
	Progress  *Progress
	Store     dcs.Store
	// Restore is nil if point-in-time recovery is not supported.
	Restore RestoreTarget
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
	log := &walAccess{pg: pg.Config}
	periodic := &checks{
		Tracker: o.Tracker, pg: pg.Checks, archiver: pg.Archive, settings: f.CurrentSettings,
		lastObservation: f.lastObservation,
	}
	sync := &serverSync{Tracker: o.Tracker, pg: pg.Sync, lastObservation: f.lastObservation, responds: f.responds}
	link := &fencerLink{
		Tracker: o.Tracker, opt: o.Fencer, hello: o.Hello,
		FencerReached: make(chan struct{}),
	}
	observer := newServerObserver(o.Tracker, pg, f)
	return &Server{
		Tracker:        o.Tracker,
		pg:             pg,
		facts:          f,
		describe:       o.Describe,
		store:          o.Store,
		serverObserver: observer,
		serverFiles: &serverFiles{
			Tracker: o.Tracker, sync: sync, pg: pg.Config, timelines: pg.Timelines, freezer: pg.Freezer,
			settings: f.CurrentSettings, known: o.View, scripts: o.Callbacks,
			copies: f.copySettings, reloaded: f.reloaded, recheck: periodic.recheck,
			bypassArchive: observer.limiter.bypass, restore: restoreTarget{o.Restore},
		},
		serverSync: sync,
		serverRun: &serverRun{
			Runtime: o.Runtime, Tracker: o.Tracker, pg: pg, settings: f.CurrentSettings, known: o.View,
			lastObservation: f.lastObservation,
			scripts:         o.Callbacks, walAccess: log, endpoint: link.endpointOf, archive: observer.limiter,
			progress:  o.Progress,
			restoring: restoreTarget{o.Restore}.active,
		},
		lastStart: &lastStart{Tracker: o.Tracker, write: pg.Config.RecordStarted},
		serverStop: &serverStop{
			Tracker:            o.Tracker,
			pg:                 pg.Processes,
			observe:            pg.Status.Observe,
			known:              o.View,
			lastObservation:    f.lastObservation,
			dispensableSenders: f.dispensableSenders,
		},
		serverData: &serverData{
			Tracker:  o.Tracker,
			pg:       pg,
			against:  dataComparer{pg.Sources, pg.Rewinder, pg.Cloner, pg.WAL},
			settings: f.CurrentSettings,
			known:    o.View,
			progress: o.Progress,
			doing:    f.detail,
			retry:    f.retry,

			reportDamage: func(context.Context, string, string) {},
		},
		serverSlots: &serverSlots{Tracker: o.Tracker, pg: pg.Slots, facts: f},
		checks:      periodic,
		sessionCheck: &sessionCheck{
			Tracker: o.Tracker, try: postgres.NewSessionProbe(pg).Try, observed: f.serverSigns,
			retryDelay: sessionRetryDelay,
		},
		fencerLink: link,
		stalls:     postgres.NewStallProbe(pg),
		module:     &serverModule{Tracker: o.Tracker, pg: pg.Module, sessions: postgres.NewModuleSessions(pg)},
	}
}

// Attach connects the parts to the member and its fencer.
func (s *Server) Attach(m *member.Member, seen Metrics) {
	s.serverFiles.reload = m.Fencer.Reload
	s.serverSync.reload = m.Fencer.Reload
	s.module.reload = m.Fencer.Reload
	s.walAccess.reload = m.Fencer.Reload
	s.walAccess.write = m.ChangeFiles
	s.checks.reload, s.checks.observeNow = m.Fencer.Reload, m.ObserveNow
	s.steps, s.metrics = m, seen
	s.sessionCheck.results = m
	s.sessionCheck.postmaster = func() int { pid, _, _ := m.Fencer.Server(); return pid }
	s.libraries.postmaster, s.libraries.observeSoon = s.sessionCheck.postmaster, m.ObserveSoon
	s.serverRun.fencer, s.serverStop.fencer = m.Fencer, m.Fencer
	s.fencerLink.fencer, s.reconnected = m.Fencer, m.Reconnected
}

// Describe returns the value of the member key.
func (s *Server) Describe(v *election.View, positions bool) []byte { return s.describe(v, positions) }

// Classify returns the class of a failed job, and how much longer than usual to wait before the next attempt.
func (s *Server) Classify(err error) (election.FailureClass, time.Duration) {
	if _, ok := errors.AsType[noSpaceError](err); ok {
		return Classify(err), spaceRetryDelay
	}
	return Classify(err), 0
}

// classified is an error with an explicit failure class.
type classified struct {
	class election.FailureClass
	err   error
}

func (c classified) Error() string { return c.err.Error() }
func (c classified) Unwrap() error { return c.err }

// Classify returns the class of err, which determines how the member recovers from it.
func Classify(err error) election.FailureClass {
	var c classified
	var own interface{ FailureClass() election.FailureClass }
	switch {
	case errors.As(err, &own):
		return own.FailureClass()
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
	case postgres.ClassData:
		return election.ClassData
	case postgres.ClassEnvironment:
		return election.ClassEnv
	case postgres.ClassPeer:
		return election.ClassPeer
	case postgres.ClassRefused:
		return election.ClassRefused
	default:
		return election.ClassOther
	}
}

// Status returns the value of the status key that the leader publishes.
func (s *Server) Status(v *election.View, optime pgstate.LSN) election.Status {
	status := dcs.WithOptime(v.Store.Cluster.Status, optime)
	s.facts.With(func(f *Facts) {
		f.PublishSlots(&status, v.Now)
		f.publishArchive(&status)
	})
	return status
}

// History returns the timeline history, with the time and the leader of the last switch.
func (s *Server) History(v *election.View) ([]election.TimelineRecord, error) {
	hist, err := s.pg.WAL.TimelineHistory(v.Local.Timeline)
	if err != nil {
		return nil, err
	}
	old := make(map[pgstate.Timeline]election.TimelineRecord)
	for _, r := range v.Store.Cluster.History {
		old[r.Timeline] = r
	}
	rows := make([]election.TimelineRecord, 0, len(hist))
	for i, h := range hist {
		r := election.TimelineRecord{Timeline: h.Timeline, Switch: h.Switch, Reason: h.Reason}
		if o, ok := old[h.Timeline]; ok && o.Switch == h.Switch {
			r = o
		} else if i == len(hist)-1 {
			r.Timestamp, r.NewLeader = s.pg.WAL.TimelineBegan(v.Local.Timeline).UTC().Format("2006-01-02T15:04:05.000000-07:00"), v.Self.Name
		}
		rows = append(rows, r)
	}
	if limit := s.facts.CurrentSettings().Dynamic.MaxTimelinesHistory; limit > 0 && len(rows) > limit {
		rows = rows[len(rows)-limit:]
	}
	return rows, nil
}

// Config returns the dynamic configuration in effect and the revision of the stored one.
func (s *Server) Config() (raw []byte, over int64) {
	s.facts.With(func(f *Facts) {
		raw = f.RawConfig
		if kv, ok := f.Snapshot.Get(dcs.KeyConfig); ok {
			over = kv.ModRevision // even if that value is invalid
		}
	})
	if len(raw) == 0 && over == 0 { // the data predates pgha, so this member's settings become the cluster's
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

// NewCluster returns the values with which a new cluster is published.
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

// Finish completes a bootstrap and applies the new cluster's configuration.
func (s *Server) Finish() error {
	if err := s.pg.Bootstrap.FinishInit(); err != nil {
		return err
	}
	if raw, err := s.facts.CurrentSettings().Config.InitialDynamic(); err == nil {
		s.facts.With(func(f *Facts) { f.RawConfig = raw })
	}
	return nil
}

// WALEnd finds the end of the WAL. It recovers from panics, because a crash can leave the WAL in any state.
func (s *Server) WALEnd(ctx context.Context, known pgstate.LSN) (end pgstate.LSN, err error) {
	err = errors.New("could not find the end of the WAL") // returned after a panic
	_ = task.Recovering(s.Tracker, "find the end of the WAL", func(ctx context.Context) error {
		end, err = s.pg.WAL.WALEnd(ctx, known)
		return err
	})(ctx)
	return end, err
}

// logFile returns the path of the file that receives the server's standard error.
func logFile(o postgres.Options) string { return filepath.Join(o.StateDir, "postgres.log") }

// BeforeStandby prepares a stopped server to start as a standby: it restricts access to its WAL if necessary, repairs
// the end of its WAL, and isolates the start if the cause of the last failure is unconfirmed.
func (s *Server) BeforeStandby(ctx context.Context, v *election.View, up member.Upstream) error {
	// this does not prevent the start
	if _, err := s.walAccess.withhold(election.WithholdsWAL(*v, s.pg.Config.WithholdsWAL())); err != nil {
		s.Log.Warn("could not update pg_hba.conf to block replication connections to this former primary; starting "+
			"it anyway", zap.Error(err))
	}
	if up.ConnURL != "" && up.Name != pgstate.RemoteCluster {
		s.serverSlots.copy(ctx, v)
	}
	s.placeArchiveSlot(ctx, v)
	if v.Local.Restore.ID != 0 {
		// its WAL comes only from the archive, and it needs the history file of a timeline that it may not reach
		s.pg.WAL.CreateTablespaceDirs(ctx)
		return nil
	}
	// Try streaming first. A crashed primary must not take its target timeline from the archive at the start, because
	// PostgreSQL checks only a later change of the target against the WAL that it has replayed.
	streams := up.ConnURL != "" && !v.Self.Tags.NoStream
	// The remote cluster may lack a former primary's shutdown checkpoint. With that cluster's timeline as the target,
	// PostgreSQL would not start, so the member could never become the standby leader and be rewound.
	joinsRemote := v.Policy.StandbyCluster && !v.Local.Signal
	if (streams || joinsRemote || s.pg.WAL.CrashedAsPrimary()) && !s.pg.WAL.NeedsBackupRecovery() {
		s.limiter.bypass()
	}
	if err := s.pg.Timelines.RepairWAL(); err != nil {
		// The server may start anyway and report less WAL than it has acknowledged, so invalidate its vote.
		s.Log.Warn("could not check for torn WAL segments; this standby cannot vote in a failover until it is a "+
			"synchronous standby again", zap.Error(err))
		if err := s.pg.Data.ResetID(); err != nil {
			return err
		}
	}
	if at := election.RecordToDiscard(*v); at != 0 {
		if err := s.pg.Timelines.DiscardIncompleteRecord(at); err != nil {
			return err
		}
	}
	if v.Result(election.JobStart).Class == election.ClassUnconfirmed {
		delayed := strings.ContainsAny(s.facts.CurrentSettings().recoveryConf(v)["recovery_min_apply_delay"], "123456789")
		args := s.pg.WAL.PrepareIsolatedStart(ctx, delayed)
		if args != nil && election.MayIsolate(v) && up.ConnURL != "" {
			s.isolation = args
			s.Log.Info("starting PostgreSQL without clients to find out why it has failed")
		}
	}
	return nil
}
