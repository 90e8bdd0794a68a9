package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.uber.org/zap"

	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// serverSync is synchronous_standby_names of the own server: for whom its commits wait.
type serverSync struct {
	*agentproblem.Tracker
	pg     syncSetter
	reload func(context.Context) error
	// seen is the server at the last look, answers says that it gave an answer then.
	seen    func() *postgres.Observation
	answers func() bool
	known   func() *election.View
	// lookAgain looks at it.
	lookAgain func(context.Context)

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

// prepare notes that a life of the server has loaded a setting that is not empty.
func (s *serverSync) prepare(life postgres.Life) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.prepared = life
}

// preparedIn says that it is known of a life of the server.
func (s *serverSync) preparedIn(life postgres.Life) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.prepared == life
}

// commitsWait says that of the present one: from one such setting to another there is no moment in which commits wait for nobody.
func (s *serverSync) commitsWait() bool {
	life := s.seen().Life()
	return life.Checkpointer != 0 && s.answers() && s.preparedIn(life)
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
	if done = err == nil && s.preparedIn(life); !done {
		s.Log.Info("checks the synchronous standbys in a new session", zap.Error(err))
	}
	return done, nil
}

// spec says what becomes of synchronous_standby_names when the files are written. In the synchronous
// modes only SetSync changes it, but for a primary whose configuration has lost it.
func (s *serverSync) spec(v *election.View, standby bool, spec *postgres.ConfigSpec) error {
	published := v.Store.Cluster.Sync
	if !member.Managed(v.Policy.Sync.Mode, published) || v.Store.Cluster.Initialize.State != election.BootstrapDone {
		// What a standby had loaded for a promotion (voterWork) may go with the files.
		s.prepare(postgres.Life{})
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
	s.SetProblems("strict mode", "synchronous_mode_strict is on, and no standby streams that commits could wait for: none ends. Bring a standby back, "+
		"or let clients write without one: pghactl edit-config -s synchronous_mode_strict=false")
}

// syncUpkeepTime bounds a change of the setting that nobody waits for.
const syncUpkeepTime = 5 * time.Second

// unprovenWork has standbys confirm commits that did not count yet, once they follow this primary's own timeline.
func (s *serverSync) unprovenWork(v *election.View) task.Work {
	if !member.Managed(v.Policy.Sync.Mode, v.Store.Cluster.Sync) {
		return nil
	}
	o := *s.seen()
	if !s.pg.HasProven(o) {
		return nil
	}
	return func(ctx context.Context) error {
		names, err := s.pg.AdmitProven(ctx, o, s.reload)
		if len(names) > 0 {
			s.Log.Info("standbys follow this timeline, and may confirm commits", zap.Strings("names", names))
		}
		s.lookAgain(ctx) // what was seen before would ask for the same again
		return err
	}
}

// voterWork keeps a setting that is not empty in a standby of a synchronous cluster, where it has no
// effect. Its promotion then need not wait for a checkpointer that is busy, which is what tells commits to
// wait.
func (s *serverSync) voterWork(v *election.View) task.Work {
	life := s.seen().Life()
	if !member.Managed(v.Policy.Sync.Mode, v.Store.Cluster.Sync) || life.Checkpointer == 0 || s.preparedIn(life) {
		return nil
	}
	setting := v.Local.Sync.Setting
	if setting.Wait == 0 {
		setting = election.SyncSetting{Any: true, Wait: 1, Names: []string{election.StrictPlaceholder}}
	}
	return func(ctx context.Context) error {
		if s.known().Job.Kind != election.JobNone {
			return nil // a promotion that has begun since loads its own
		}
		res, err := s.pg.SetSync(ctx, setting, s.reload)
		if err != nil {
			return err
		}
		if !res.Loaded && !res.InForce {
			return errors.New(res.Why)
		}
		s.prepare(life)
		return nil
	}
}
