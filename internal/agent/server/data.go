package server

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"go.uber.org/zap"

	agentproblem "github.com/pgha/pgha/internal/agent/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
	"github.com/pgha/pgha/internal/problem"
)

const (
	// possibleTime bounds one look whether something can be done.
	possibleTime = 20 * time.Second
	// initCheck is how long initdb may take to look at its options.
	initCheck = 10 * time.Second
	// InitdbMethod is the bootstrap.method that needs no section.
	InitdbMethod = "initdb"
	// rewindSpace stays free for pg_rewind and the WAL that it brings.
	rewindSpace = 64 << 20
)

// serverData is the data directory: how the history in it stands to others', and how it is replaced.
type serverData struct {
	*agentproblem.Tracker
	pg       *postgres.Server
	against  comparer
	settings func() *Settings
	known    func() *election.View
	steps    dataSteps
	metrics  Metrics
	progress *Progress
	doing    func(string)           // says of the running job what it does
	retry    func(election.JobKind) // has the next job of a kind begin at once, although the last one failed

	mu        sync.Mutex
	wanted    *election.Space // what a clone that was refused for want of space found; nil: none was
	copyTakes int64           // what the source said a copy takes, when one failed half-way
}

// comparer sets the data here against a source's, and keeps the WAL that the source lacks (internal/postgres).
type comparer interface {
	IdentifySource(ctx context.Context, src postgres.Source) (postgres.SourceInfo, error)
	Divergence(ctx context.Context, src postgres.Source) (postgres.Divergence, error)
	Volumes(ctx context.Context, p postgres.CopyPlan) ([]election.Volume, error)
	KeepWAL(d postgres.Divergence, reserve int64) (path string, howto []string, err error)
}

// dataSteps are what the member does for whoever replaces its data.
type dataSteps interface {
	// StillDestructive looks again whether the data may go.
	StillDestructive(ctx context.Context, v *election.View) error
	// WhileLed ends a context when the leader changes.
	WhileLed(ctx context.Context, v *election.View, most time.Duration) (context.Context, context.CancelFunc)
}

// detail says what the running job does at the moment.
func (s *serverData) detail(what string) {
	s.doing(what)
	s.progress.news()
}

func (s *serverData) with(fn func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	fn()
}

func (s *serverData) Control() (member.Control, error) {
	c, err := s.pg.Data.Control()
	return member.Control{ShutDown: c.State == wal.ShutDown, Checkpoint: c.Checkpoint, Timeline: c.Timeline}, err
}

func (s *serverData) ShutdownEnd() (election.LSN, error) {
	c, err := s.pg.Data.Control()
	if err != nil {
		return 0, err
	}
	return s.pg.ShutdownCheckpointEnd(c)
}

func (s *serverData) Compare(ctx context.Context, v *election.View, with election.Member) (member.Comparison, error) {
	src, err := postgres.ParseSource(with.Name, with.ConnURL)
	if err != nil {
		return member.Comparison{}, err
	}
	src.Slot = s.settings().slotAt(v, with.Name)
	d, err := s.against.Divergence(ctx, src)
	if err != nil {
		return member.Comparison{}, err
	}
	return s.compared(with.Name, d), nil
}

// compared tells of a comparison.
func (s *serverData) compared(with string, d postgres.Divergence) member.Comparison {
	found := member.Compared(d)
	s.Log.Info("history compared", zap.String("with", with), zap.String("outcome", d.Why),
		zap.Int64("lost_bytes", d.LostBytes), zap.Int("lost_transactions", d.LostTransactions),
		zap.Uint32("own_timeline", uint32(d.LocalTimeline)), zap.Stringer("own_lsn", d.LocalLSN), zap.Stringer("fork", d.ForkLSN))
	if with != election.RemoteCluster && (found.Verdict == election.DivergenceRewind || found.Verdict == election.DivergenceClone) {
		s.metrics.DivergedWAL(d.LostBytes, d.LostTransactions)
	}
	return found
}

func (s *serverData) MayFollow(ctx context.Context, v *election.View, act election.Follow) (member.Comparison, error) {
	if act.ConnURL == "" {
		return member.Comparison{}, nil
	}
	src, err := postgres.ParseSource(act.Upstream, act.ConnURL)
	if err != nil {
		return member.Comparison{}, err
	}
	src.Slot = s.settings().slotAt(v, act.Upstream)
	d, err := s.pg.CanFollow(ctx, src)
	if err != nil {
		return member.Comparison{}, err
	}
	found, err := member.MayFollow(v, act.Upstream, d)
	if found.Verdict != election.DivergenceUnknown {
		s.compared(act.Upstream, d)
	}
	return found, err
}

// CouldFollow looks whether this server, which leads, could follow the member that a switchover makes the leader.
func (s *serverData) CouldFollow(ctx context.Context, v *election.View, m election.Member) error {
	if v.Self.Tags.NoStream || v.Self.Tags.ReplicateFrom != "" {
		return nil
	}
	src, err := postgres.ParseSource(m.Name, m.ConnURL)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, possibleTime/4)
	defer cancel()
	err = s.pg.CanStream(ctx, src, v.Policy.UseSlots)
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%s could not follow %s afterwards: %w; to move the primary all the same: pghactl failover --candidate %s", v.Self.Name, m.Name, err, m.Name)
	s.ReportEvent("switchover.refused", problem.New(problem.RequestFailed, "%v", err).
		WithRemedy("fix the cause and repeat the switchover"))
	return err
}

// CanRewind looks whether pg_rewind can do its work and the result follow the source.
func (s *serverData) CanRewind(ctx context.Context, v *election.View, act election.Rewind) error {
	if act.Source == election.RemoteCluster && !v.Local.Signal && v.Local.Role != election.RoleStandby && (v.Local.Timeline == 0 || v.Policy.GivesUp != v.Local.Timeline) {
		return errors.New("it lacks commits that were acknowledged here: to give them up, pghactl demote-cluster --give-up-commits")
	}
	src, err := postgres.ParseSource(act.Source, act.ConnURL)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, possibleTime)
	defer cancel()
	if err := s.pg.CanRewind(ctx, src, v.Policy.UseSlots); err != nil {
		return fmt.Errorf("rewind from %s: not begun: %w", src, err)
	}
	return nil
}

// Rewind keeps the WAL that it gives up, where there is space for it, and runs pg_rewind.
func (s *serverData) Rewind(ctx context.Context, _ *election.View, act election.Rewind) error {
	src, err := postgres.ParseSource(act.Source, act.ConnURL)
	if err != nil {
		return err
	}
	spare, err := s.keepLost(ctx, src)
	if err != nil {
		return err
	}
	done, err := s.pg.Rewind(ctx, src, postgres.RewindOptions{Options: s.settings().Effective.Rewind, Spare: spare}, s.progress.set)
	if err != nil {
		return err
	}
	if !done {
		// A promotion that died right after it had begun its timeline looks like that, and can follow nobody.
		return errors.New("pg_rewind finds nothing to do, although the histories part")
	}
	return nil
}

// keepLost copies the WAL that the rewind gives up, which nobody else has, to where it can be read later.
// spare says that nothing is lost with the directory any more. Without space for it the rewind goes on: the
// member is needed, and what is lost was counted and reported.
func (s *serverData) keepLost(ctx context.Context, leader postgres.Source) (spare bool, err error) {
	d, err := s.against.Divergence(ctx, leader)
	if err != nil {
		return false, err
	}
	if d.LostBytes <= 0 {
		return d.Unique() == election.No, nil
	}
	return s.keepWAL(d, rewindSpace+d.LostBytes), nil
}

// CanClone proves the source before anything here is touched: moved aside, this member could not even stand for election.
func (s *serverData) CanClone(ctx context.Context, v *election.View, act election.Clone) error {
	src, err := s.settings().sourceOf(act.Source, act.ConnURL)
	if err != nil {
		return err
	}
	if err := s.proveSources(ctx, v, src); err != nil {
		return err
	}
	if act.Source == election.RemoteCluster {
		if err := s.stillParted(ctx, src); err != nil {
			return err
		}
	}
	if err := s.checkSpace(ctx, v, src); err != nil {
		return err
	}
	return s.canMake(ctx, v, src)
}

// canCopy looks whether a copy of the source can be made and used here. streams: the server that is to go streams from there.
// It gives the source as it is to be copied from. Where there is no data that works, nothing can be taken away: pg_basebackup is
// left to say what is wrong.
func (s *serverData) canCopy(ctx context.Context, v *election.View, src postgres.Source, streams bool) (postgres.Source, error) {
	ctx, cancel := context.WithTimeout(ctx, possibleTime)
	defer cancel()
	found, err := s.pg.CanCopy(ctx, src, s.settings().Effective.BaseBackup, streams)
	if err != nil && v.Local.Data == election.DataCluster {
		return src, fmt.Errorf("clone from %s: not begun: %w", src, err)
	}
	return found, nil
}

// Clone tries the methods in turn.
func (s *serverData) Clone(ctx context.Context, v *election.View, act election.Clone) error {
	if act.Source == "" {
		return s.restore(ctx, v)
	}
	src, err := s.settings().sourceOf(act.Source, act.ConnURL)
	if err != nil {
		return err
	}
	if err := s.proveSources(ctx, v, src); err != nil {
		return err
	}
	var errs []error
	for _, m := range s.settings().replicaMethods(v, src.Name) {
		if err = s.copyBy(ctx, v, src, m); err == nil {
			return nil
		}
		errs = append(errs, err)
		if ctx.Err() != nil {
			break
		}
		s.Log.Warn("no copy by this method", zap.String("method", m.Name), zap.Error(err))
	}
	return errors.Join(errs...)
}

// baseBackup makes space, and copies. What was there is moved aside where there is space for both.
func (s *serverData) baseBackup(ctx context.Context, v *election.View, src postgres.Source) error {
	src, err := s.canCopy(ctx, v, src, false)
	if err != nil {
		return err
	}
	if err := s.makeSpace(ctx, v, src); err != nil {
		return err
	}
	err = s.copyFrom(ctx, src, false)
	takes := int64(0)
	if err != nil {
		takes = s.progress.View().Total // the source's own word, for the next try
		err = fmt.Errorf("clone from %s: %w", src.Name, err)
	}
	s.with(func() { s.copyTakes = takes })
	return err
}

// copyFrom runs pg_basebackup. What a copy that failed has made is removed at once: the space is needed. One that was called off leaves
// that to the next. made: it becomes a new cluster, which is unfinished until Finish.
func (s *serverData) copyFrom(ctx context.Context, src postgres.Source, made bool) error {
	err := s.pg.BaseBackup(ctx, src, postgres.BackupOptions{Options: s.settings().Effective.BaseBackup, KeepMark: made}, s.progress.set)
	if err == nil || ctx.Err() != nil {
		return err
	}
	if ours, lerr := s.pg.Data.IsLeftover(); lerr == nil && ours {
		err = errors.Join(err, s.clearPartial())
	}
	return err
}

// proveSources asks the source who it is: it must answer, and serve this cluster's system. So must the leader,
// where the source is another: what is replaced here, and the last that a replica lacks, must live on there.
func (s *serverData) proveSources(ctx context.Context, v *election.View, src postgres.Source) error {
	info, err := s.proveSource(ctx, v, src)
	leader, ok := v.Store.Cluster.Member(v.Store.Cluster.Leader.Name)
	switch {
	case err != nil || src.Name == election.RemoteCluster:
		return err
	case ok && leader.Name == src.Name && info.InRecovery == election.Yes && !v.Policy.StandbyCluster:
		return classified{election.ClassPeer, fmt.Errorf("clone from %s: the leader is no primary yet", src)}
	case ok && leader.Name == src.Name:
		return nil
	}
	from, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return err
	}
	lead, err := s.proveSource(ctx, v, from)
	switch {
	case err != nil:
		return err
	case lead.InRecovery == election.Yes && !v.Policy.StandbyCluster:
		return classified{election.ClassPeer, fmt.Errorf("clone from %s: the leader %s is no primary", src, from)}
	case info.Timeline != lead.Timeline || !info.History.SameBranch(lead.History):
		return classified{election.ClassPeer, fmt.Errorf("clone from %s: it is on timeline %d and does not follow the leader %s on %d", src, info.Timeline, from, lead.Timeline)}
	}
	return nil
}

func (s *serverData) proveSource(ctx context.Context, v *election.View, src postgres.Source) (postgres.SourceInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	info, err := s.against.IdentifySource(ctx, src)
	if err != nil {
		return info, classified{election.ClassPeer, fmt.Errorf("clone: the source does not let us in: %w", proc.WithHint(err))}
	}
	if id := strconv.FormatUint(info.SystemID, 10); id != v.Store.Cluster.Initialize.SystemID {
		return info, classified{election.ClassPeer, fmt.Errorf("clone: %s serves system %s, the cluster is %s", src, id, v.Store.Cluster.Initialize.SystemID)}
	}
	return info, nil
}

// CanInit says whether initdb would work.
func (s *serverData) CanInit(ctx context.Context) error {
	cfg := s.settings().Config
	if cfg.Bootstrap == nil {
		return nil
	}
	if policy := s.known().Policy; policy.StandbyCluster {
		return s.canCopyRemote(ctx, policy.Remote)
	}
	ctx, cancel := context.WithTimeout(ctx, initCheck)
	defer cancel()
	var err error
	if name := cfg.Bootstrap.Method; name == InitdbMethod {
		err = s.pg.CheckInit(ctx, cfg.Bootstrap.InitDB)
	} else if m := cfg.Bootstrap.Methods[name]; m.Command == "" { // this must not end in an empty database
		err = fmt.Errorf("bootstrap.method is %q, and bootstrap.%s.command does not say how", name, name)
	} else {
		err = methodOf(name, m).CanRun()
	}
	if err != nil {
		s.reportBootstrapFailure(err)
		return fmt.Errorf("make a new cluster: %w", err)
	}
	s.SetProblems("initdb")
	return nil
}

func (s *serverData) Init(ctx context.Context) error {
	cfg := s.settings().Config
	if err := s.clearPartial(); err != nil {
		return err
	}
	if cfg.Bootstrap.Method != InitdbMethod {
		return s.initBy(ctx, cfg.Bootstrap)
	}
	err := s.pg.InitDB(ctx, cfg.Bootstrap.InitDB, s.progress.set)
	s.detail("roles")
	return err
}

func (s *serverData) Populate(ctx context.Context) error {
	err := s.pg.PostBootstrap(ctx, s.settings().Config.Bootstrap.PostBootstrap)
	s.detail("stop after the roles")
	return err
}
