package server

import (
	"context"
	"sync"

	"go.uber.org/zap"

	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/problem"
)

// serverSync is synchronous_standby_names of the own server: for whom its commits wait.
type serverSync struct {
	*agentproblem.Tracker
	pg     syncSetter
	reload func(context.Context) error
	// seen is the server at the last look, answers says that it gave an answer then.
	seen    func() *postgres.Observation
	answers func() bool

	mu sync.Mutex
	// prepared is the life of the standby that is known to have loaded a setting that is not empty.
	prepared postgres.Life
}

// syncSetter reads and changes the setting itself (internal/postgres).
type syncSetter interface {
	SyncNow(o postgres.Observation) (election.LocalSync, error)
	SetSync(ctx context.Context, want election.SyncSetting, reload postgres.Reload) (postgres.SyncResult, error)
	LoadSync(ctx context.Context, want election.SyncSetting, reload postgres.Reload) (postgres.Life, error)
	DoubtHistories(names []string)
	HasProven(o postgres.Observation) bool
	AdmitProven(ctx context.Context, o postgres.Observation, reload postgres.Reload) (admitted []string, err error)
}

// SetPreloaded records that a run of the server has loaded a non-empty setting.
func (s *serverSync) SetPreloaded(life postgres.Life) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.prepared = life
}

// Preloaded reports whether that was recorded for this run of the server.
func (s *serverSync) Preloaded(life postgres.Life) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.prepared == life
}

// commitsWait says that of the present one: from one such setting to another there is no moment in which commits wait for nobody.
func (s *serverSync) commitsWait() bool {
	life := s.seen().Life()
	return life.Checkpointer != 0 && s.answers() && s.Preloaded(life)
}

func (s *serverSync) SetSync(ctx context.Context, setting election.SyncSetting) (member.SyncProof, error) {
	res, err := s.pg.SetSync(ctx, setting, s.reload)
	return member.SyncProof{InForce: res.InForce, Loaded: res.Loaded || res.Standby && s.commitsWait(), Why: res.Why}, err
}

func (s *serverSync) LoadSync(ctx context.Context, setting election.SyncSetting, ahead []string) (done bool, err error) {
	s.pg.DoubtHistories(ahead)
	if setting.Wait == 0 || !s.commitsWait() {
		return false, nil
	}
	life, err := s.pg.LoadSync(ctx, setting, s.reload)
	if done = err == nil && s.Preloaded(life); !done {
		s.Log.Info("checks the synchronous standbys in a new session", zap.Error(err))
	}
	return done, nil
}

// spec says what becomes of synchronous_standby_names when the files are written. In the synchronous
// modes only SetSync changes it, but for a primary whose configuration has lost it.
func (s *serverSync) spec(v *election.View, standby bool, spec *postgres.ConfigSpec) error {
	published := v.Store.Cluster.Sync
	if !member.Managed(v.Policy.Sync.Mode, published) || v.Store.Cluster.Initialize.State != election.BootstrapDone {
		// What a standby had loaded for a promotion (Preload) may go with the files.
		s.SetPreloaded(postgres.Life{})
		return nil // in a directory that was just made there is nothing to keep
	}
	spec.KeepSync = true
	if standby {
		return nil
	}
	has, _ := s.pg.SyncNow(postgres.Observation{}) // what cannot be read is lost
	want := election.MustStartWith(v, has.Setting)
	if want.Wait == 0 {
		return nil
	}
	text, err := postgres.SyncText(want)
	if err != nil {
		return err
	}
	s.Log.Warn("synchronous_standby_names is missing in the configuration files; the server starts with the published standbys", zap.Stringer("setting", want))
	spec.KeepSync, spec.SyncNames = false, &text
	return nil
}

// ReportBlockedCommits says that strict mode lets nobody write.
func (s *serverSync) ReportBlockedCommits(v *election.View) {
	if !election.CommitsWait(*v) {
		s.SetProblems("strict mode")
		return
	}
	s.SetProblems("strict mode", problem.New(problem.CommitsBlocked,
		"all commits are blocked: synchronous_mode_strict is on, and no synchronous standby is connected").
		WithRemedy("bring a standby back, or allow commits without one: pghactl edit-config -s "+
			"synchronous_mode_strict=false"))
}

// LastObservation implements member.ServerSync, as do the methods below.
func (s *serverSync) LastObservation() *postgres.Observation { return s.seen() }

func (s *serverSync) CanAdmit(o postgres.Observation) bool { return s.pg.HasProven(o) }

func (s *serverSync) Admit(ctx context.Context, o postgres.Observation) (names []string, err error) {
	err = task.Recovering(s.Tracker, "admit synchronous standbys", func(ctx context.Context) (err error) {
		names, err = s.pg.AdmitProven(ctx, o, s.reload)
		return err
	})(ctx)
	return names, err
}

// Preload differs from SetSync in that an earlier preload never counts as proof.
func (s *serverSync) Preload(ctx context.Context, setting election.SyncSetting) (member.SyncProof, error) {
	proof := member.SyncProof{Why: "the task panicked"}
	err := task.Recovering(s.Tracker, "preload synchronous_standby_names", func(ctx context.Context) error {
		res, err := s.pg.SetSync(ctx, setting, s.reload)
		proof = member.SyncProof{InForce: res.InForce, Loaded: res.Loaded, Why: res.Why}
		return err
	})(ctx)
	return proof, err
}
