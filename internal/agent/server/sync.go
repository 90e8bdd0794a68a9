package server

import (
	"context"
	"sync"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// serverSync manages synchronous_standby_names of the local server.
type serverSync struct {
	*journal.Tracker
	pg     syncSetter
	reload func(context.Context) error
	// lastObservation returns the last observation, and responds reports whether it succeeded.
	lastObservation func() *postgres.Observation
	responds        func() bool

	mu sync.Mutex
	// prepared is the incarnation of the standby that is known to have loaded a non-empty setting.
	prepared postgres.Incarnation
}

// syncSetter is the part of postgres.SyncStandbys that reads and changes the setting.
type syncSetter interface {
	SyncNow(o postgres.Observation) (pgstate.LocalSync, error)
	SetSync(ctx context.Context, want pgstate.SyncSetting, reload postgres.Reload) (postgres.SyncResult, error)
	LoadSync(ctx context.Context, want pgstate.SyncSetting, reload postgres.Reload) (postgres.Incarnation, error)
	MarkUnprovenStandbys(names []string)
	HasProven(o postgres.Observation) bool
	AdmitProven(ctx context.Context, o postgres.Observation, reload postgres.Reload) (admitted []string, err error)
}

// SetPreloaded records that a run of the server has loaded a non-empty setting.
func (s *serverSync) SetPreloaded(incarnation postgres.Incarnation) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.prepared = incarnation
}

// Preloaded reports whether that was recorded for this run of the server.
func (s *serverSync) Preloaded(incarnation postgres.Incarnation) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.prepared == incarnation
}

// commitsWait reports whether the current incarnation is preloaded. A change between two non-empty settings has no
// moment in which commits do not wait.
func (s *serverSync) commitsWait() bool {
	incarnation := s.lastObservation().Incarnation()
	return incarnation.Checkpointer != 0 && s.responds() && s.Preloaded(incarnation)
}

func (s *serverSync) SetSync(ctx context.Context, setting pgstate.SyncSetting) (member.SyncProof, error) {
	// A preloaded standby needs no proof. A promotion waits for this call, and the proof would open a session and then
	// wait for a restartpoint to end.
	if setting.Wait > 0 && s.lastObservation().Role == pgstate.RoleStandby && s.commitsWait() {
		if incarnation, err := s.pg.LoadSync(ctx, setting, s.reload); err == nil && s.Preloaded(incarnation) {
			return member.SyncProof{Loaded: true}, nil
		}
	}
	res, err := s.pg.SetSync(ctx, setting, s.reload)
	return member.SyncProof{Applied: res.Applied, Loaded: res.Loaded ||
		res.Standby && s.commitsWait(), Why: res.Why}, err
}

func (s *serverSync) LoadSync(
	ctx context.Context, setting pgstate.SyncSetting, ahead []string,
) (done bool, err error) {
	s.pg.MarkUnprovenStandbys(ahead)
	if setting.Wait == 0 || !s.commitsWait() {
		return false, nil
	}
	incarnation, err := s.pg.LoadSync(ctx, setting, s.reload)
	done = err == nil && s.Preloaded(incarnation)
	if !done {
		s.Log.Info("verifying synchronous_standby_names in a new session", zap.Error(err))
	}
	return done, nil
}

// spec determines synchronous_standby_names for a rewrite of the files. In the synchronous modes only SetSync changes
// it, unless a primary's files have lost it.
func (s *serverSync) spec(v *election.View, standby bool, spec *postgres.ConfigSpec) error {
	published := v.Store.Cluster.Sync
	if !member.Managed(v.Policy.Sync.Mode, published) || v.Store.Cluster.Initialize.State != election.BootstrapDone {
		// The rewrite may remove a preloaded setting.
		s.SetPreloaded(postgres.Incarnation{})
		return nil // a new directory has no setting to keep
	}
	spec.KeepSync = true
	if standby {
		return nil
	}
	has, _ := s.pg.SyncNow(postgres.Observation{}) // an unreadable setting counts as lost
	want := election.StartupSyncSetting(v, has.Setting)
	if want.Wait == 0 {
		return nil
	}
	text, err := postgres.SyncText(want)
	if err != nil {
		return err
	}
	s.Log.Warn("synchronous_standby_names is missing from the configuration files; restoring it from the sync key "+
		"in the consensus store", zap.Stringer("setting", want))
	spec.KeepSync, spec.SyncNames = false, &text
	return nil
}

// ReportBlockedCommits reports a problem while strict mode blocks all commits.
func (s *serverSync) ReportBlockedCommits(v *election.View) {
	if !election.CommitsBlocked(*v) {
		s.SetProblems("strict mode")
		return
	}
	s.SetProblems("strict mode", problem.New(problem.CommitsBlocked,
		"synchronous_mode_strict is on, and no synchronous standby is connected").WithEffect("all commits are blocked").
		WithRemedy("bring a standby back; to commit without one until then, run: pghactl allow-unprotected"))
}

// LastObservation implements member.ServerSync, as do the methods below.
func (s *serverSync) LastObservation() *postgres.Observation { return s.lastObservation() }

func (s *serverSync) CanAdmit(o postgres.Observation) bool { return s.pg.HasProven(o) }

func (s *serverSync) Admit(ctx context.Context, o postgres.Observation) (names []string, err error) {
	err = task.Recovering(s.Tracker, "admit synchronous standbys", func(ctx context.Context) (err error) {
		names, err = s.pg.AdmitProven(ctx, o, s.reload)
		return err
	})(ctx)
	return names, err
}

// Preload differs from SetSync in that an earlier preload never counts as proof.
func (s *serverSync) Preload(ctx context.Context, setting pgstate.SyncSetting) (member.SyncProof, error) {
	proof := member.SyncProof{Why: "the task panicked"}
	err := task.Recovering(s.Tracker, "preload synchronous_standby_names", func(ctx context.Context) error {
		res, err := s.pg.SetSync(ctx, setting, s.reload)
		proof = member.SyncProof{Applied: res.Applied, Loaded: res.Loaded, Why: res.Why}
		return err
	})(ctx)
	return proof, err
}
