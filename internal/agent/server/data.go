package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
)

const (
	// preflightTimeout limits one check of whether an operation can succeed.
	preflightTimeout = 20 * time.Second
	// initCheck limits the check of a bootstrap method.
	initCheck = 10 * time.Second
	// InitdbMethod is the bootstrap.method that needs no section.
	InitdbMethod = "initdb"
	// rewindSpace is the disk space reserved for pg_rewind and the WAL that it copies.
	rewindSpace = 64 << 20
)

// serverData manages the data directory: it compares its history with other servers and replaces it.
type serverData struct {
	*journal.Tracker
	pg       *postgres.Server
	against  comparer
	settings func() *Settings
	known    func() *election.View
	steps    dataSteps
	metrics  Metrics
	progress *Progress
	backups  BackupSource           // may be nil
	doing    func(string)           // sets the detail text of the running job
	retry    func(election.JobKind) // lets the next job of a kind start without waiting after a failure

	// reportDamage is needed because PostgreSQL does not count a file's only checksum failure in a base backup.
	reportDamage DamageReporter
	// leaderChecked is true once the leader has passed the page check for the current clone.
	leaderChecked atomic.Bool

	mu         sync.Mutex
	wanted     *election.Space // measurements of a clone that was refused for lack of space, or nil
	discarded  losses
	backupSize int64 // size of the base backup as reported by the source in a failed attempt
}

// comparer compares the local data with a source and saves diverged WAL.
type comparer interface {
	IdentifySource(ctx context.Context, src postgres.Source) (postgres.SourceInfo, error)
	Divergence(ctx context.Context, src postgres.Source) (postgres.Divergence, error)
	CheckPages(ctx context.Context, src postgres.Source, rate int, progress postgres.Progress) (int64, error)
	Volumes(ctx context.Context, p postgres.ClonePlan) ([]pgstate.Volume, error)
	SaveDivergedWAL(d postgres.Divergence, reserve int64) (path string, howto []string, err error)
}

// dataComparer combines the parts of postgres.Server that implement comparer.
type dataComparer struct {
	*postgres.Sources
	*postgres.Rewinder
	*postgres.Cloner
	*postgres.WALFiles
}

// dataSteps is the part of member.Member that is needed to replace the data.
type dataSteps interface {
	// ConfirmDestructive checks again that the data may be replaced.
	ConfirmDestructive(ctx context.Context, v *election.View) error
	// WhileSameLeader returns a context that ends when the leader changes.
	WhileSameLeader(ctx context.Context, v *election.View, limit time.Duration) (context.Context, context.CancelFunc)
}

// detail sets the text that describes the current step of the running job.
func (s *serverData) detail(what string) {
	s.doing(what)
	s.progress.touch()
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

func (s *serverData) ShutdownEnd() (pgstate.LSN, error) {
	c, err := s.pg.Data.Control()
	if err != nil {
		return 0, err
	}
	return s.pg.WAL.ShutdownCheckpointEnd(c)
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
	s.recordNoLoss(ctx, v, src, d)
	return s.compared(with.Name, d), nil
}

// compared logs the result of a comparison.
func (s *serverData) compared(with string, d postgres.Divergence) member.Comparison {
	s.Log.With(zap.String("with", with), zap.String("outcome", d.Why)).Info("compared timelines", lossFields(d,
		zap.Uint32("own_timeline", uint32(d.LocalTimeline)), zap.Stringer("own_lsn", d.LocalLSN),
		zap.Stringer("fork", d.ForkLSN))...)
	return member.NewComparison(d)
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
	d, err := s.pg.Rewinder.CanFollow(ctx, src)
	if err != nil {
		return member.Comparison{}, err
	}
	s.recordNoLoss(ctx, v, src, d)
	found, err := member.MayFollow(v, act.Upstream, d)
	if found.Verdict != election.DivergenceUnknown {
		s.compared(act.Upstream, d)
	}
	return found, err
}

// CouldFollow checks that this primary could stream from the switchover candidate m.
func (s *serverData) CouldFollow(ctx context.Context, v *election.View, m election.Member) error {
	if v.Self.Tags.NoStream || v.Self.Tags.ReplicateFrom != "" {
		return nil
	}
	src, err := postgres.ParseSource(m.Name, m.ConnURL)
	if err != nil {
		return err
	}
	waiting, cancel := context.WithTimeout(ctx, preflightTimeout/4)
	defer cancel()
	s.pg.Sources.WaitAdmitted(waiting, src)
	ctx, cancel = context.WithTimeout(ctx, preflightTimeout/4)
	defer cancel()
	err = s.pg.Sources.CanStream(ctx, src, v.Policy.UseSlots)
	if err == nil {
		return nil
	}
	if errors.Is(ctx.Err(), context.Canceled) { // unlike a timeout, this says nothing about the candidate
		return fmt.Errorf("could not check whether %s can replicate from %s: %w", v.Self.Name, m.Name, ctx.Err())
	}
	return fmt.Errorf("%s could not replicate from %s after a switchover: %w; to move the primary anyway, run "+
		"pghactl failover --candidate %s", v.Self.Name, m.Name, err, m.Name)
}

// CanRewind checks that pg_rewind can run and that the server could then follow the source.
func (s *serverData) CanRewind(ctx context.Context, v *election.View, act election.Rewind) error {
	formerPrimary := !v.Local.Signal && v.Local.Role != pgstate.RoleStandby
	lossAccepted := v.Local.Timeline != 0 && v.Policy.DiscardUpTo == v.Local.Timeline
	if act.Source == pgstate.RemoteCluster && formerPrimary && !lossAccepted {
		return errors.New("the remote cluster lacks commits that were acknowledged here; to discard them, run " +
			"pghactl demote-cluster --give-up-commits")
	}
	src, err := postgres.ParseSource(act.Source, act.ConnURL)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	if err := s.pg.Rewinder.CanRewind(ctx, src, v.Policy.UseSlots); err != nil {
		return fmt.Errorf("could not start pg_rewind from %s: %w", src, err)
	}
	return nil
}

// Rewind saves the diverged WAL, if there is disk space, and runs pg_rewind.
func (s *serverData) Rewind(ctx context.Context, _ *election.View, act election.Rewind) error {
	src, err := postgres.ParseSource(act.Source, act.ConnURL)
	if err != nil {
		return err
	}
	redundant, err := s.saveBeforeRewind(ctx, src)
	if err != nil {
		return err
	}
	eff := s.settings().Effective
	done, err := s.pg.Rewinder.Rewind(ctx, src, postgres.RewindOptions{
		Options: eff.Rewind, Redundant: redundant,
		RestoreCommand: strings.TrimSpace(eff.RecoveryConf["restore_command"]),
	}, s.progress.set)
	if err != nil {
		return err
	}
	if !done {
		// This happens when a promotion crashed right after starting its timeline. Such a server cannot follow any
		// other.
		return errors.New("pg_rewind found nothing to rewind, although the timelines have diverged")
	}
	return nil
}

// saveBeforeRewind saves the WAL that the rewind will discard. redundant reports that the directory then holds nothing
// unique. If there is no disk space, the rewind still proceeds: the cluster needs the member, and the loss has been
// counted and reported.
func (s *serverData) saveBeforeRewind(ctx context.Context, leader postgres.Source) (redundant bool, err error) {
	d, err := s.against.Divergence(ctx, leader)
	if err != nil {
		return false, err
	}
	if d.LostBytes <= 0 {
		return d.Unique() == pgstate.No, nil
	}
	s.recordLoss(d)
	return s.saveDivergedWAL(d, rewindSpace+d.LostBytes), nil
}

// CanClone verifies the source before any local change, because a member without its data cannot be elected.
func (s *serverData) CanClone(ctx context.Context, v *election.View, act election.Clone) error {
	s.leaderChecked.Store(false)
	if fromRemoteBackup(act) {
		return s.canRebuildFromBackup(ctx, v)
	}
	src, err := s.settings().sourceOf(act.Source, act.ConnURL)
	if err != nil {
		return err
	}
	if err := s.verifySources(ctx, v, src); err != nil {
		return err
	}
	requested := slices.ContainsFunc(v.Commands, func(c election.Command) bool { return c.FromRemote })
	if act.Source == pgstate.RemoteCluster && !requested {
		if err := s.confirmDiverged(ctx, src); err != nil {
			return err
		}
	}
	space, err := s.checkSpace(ctx, v, src)
	if err != nil {
		return err
	}
	if err := s.canRunAnyMethod(ctx, v, src); err != nil {
		return err
	}
	return s.checkLeaderEarly(ctx, v, src, space)
}

// canClone checks that a base backup of the source can be taken and used here, and returns the source to use. streams
// means that the local server streams from it. Without usable local data there is nothing to protect, so errors are
// left to pg_basebackup.
func (s *serverData) canClone(
	ctx context.Context, v *election.View, src postgres.Source, streams bool,
) (postgres.Source, error) {
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	found, err := s.pg.Cloner.CanClone(ctx, src, s.settings().Effective.BaseBackup, streams)
	if err != nil && v.Local.Data == election.DataCluster {
		return src, fmt.Errorf("could not start a base backup from %s: %w", src, err)
	}
	return found, nil
}

// Clone tries the replica methods in order.
func (s *serverData) Clone(ctx context.Context, v *election.View, act election.Clone) error {
	if act.Source == "" {
		return s.restore(ctx, v)
	}
	if fromRemoteBackup(act) {
		if err := s.makeSpace(ctx, v, postgres.Source{}); err != nil {
			return err
		}
		return s.restore(ctx, v)
	}
	src, err := s.settings().sourceOf(act.Source, act.ConnURL)
	if err != nil {
		return err
	}
	if err := s.verifySources(ctx, v, src); err != nil {
		return err
	}
	var errs []error
	for _, m := range s.settings().replicaMethods(v, src.Name) {
		if err = s.cloneWith(ctx, v, src, m); err == nil {
			return nil
		}
		errs = append(errs, err)
		if ctx.Err() != nil {
			break
		}
		if errors.Is(err, errBackupSkipped) {
			s.Log.Info("not cloning this member from a backup", zap.Error(err))
			continue
		}
		s.Log.Warn("could not clone this member with this replica method", zap.String("method", m.Name), zap.Error(err))
	}
	return errors.Join(errs...)
}

// baseBackup frees the data directory and runs pg_basebackup. The old data is preserved if there is space for both.
func (s *serverData) baseBackup(ctx context.Context, v *election.View, src postgres.Source) error {
	src, err := s.canClone(ctx, v, src, false)
	if err != nil {
		return err
	}
	if err := s.makeSpace(ctx, v, src); err != nil {
		return err
	}
	err = s.runBaseBackup(ctx, src, false)
	takes := int64(0)
	if err != nil {
		takes = s.progress.View().Total // the source's estimate, for the next attempt
	}
	s.with(func() { s.backupSize = takes })
	return err
}

// runBaseBackup runs pg_basebackup. The files of a failed backup are removed immediately to free the space; those of a
// canceled one are removed by the next attempt. bootstrap means that the backup becomes a new cluster, which stays
// unfinished until Finish.
func (s *serverData) runBaseBackup(ctx context.Context, src postgres.Source, bootstrap bool) error {
	err := s.pg.Cloner.BaseBackup(
		ctx,
		src,
		postgres.BackupOptions{Options: s.settings().Effective.BaseBackup, KeepMarker: bootstrap},
		s.progress.set,
	)
	if err == nil || ctx.Err() != nil {
		return err
	}
	if exit, ok := errors.AsType[*proc.ExitError](err); ok && exit.Kind == proc.FailureChecksum {
		s.reportDamage(ctx, src.Name, "a clone of this member failed on a page checksum")
		err = s.withPreservedCopy(err)
	}
	if ours, lerr := s.pg.Data.IsLeftover(); lerr == nil && ours {
		err = errors.Join(err, s.clearPartial())
	}
	return err
}

// verifySources checks that the source responds and has this cluster's system identifier. If the source is a standby,
// the leader is checked too, because it must hold the data that is replaced here and the WAL that the standby still
// lacks.
func (s *serverData) verifySources(ctx context.Context, v *election.View, src postgres.Source) error {
	if src.Name == "" { // a backup
		return nil
	}
	info, err := s.verifySource(ctx, v, src)
	leader, ok := v.Store.Cluster.Member(v.Store.Cluster.Leader.Name)
	switch {
	case err != nil || src.Name == pgstate.RemoteCluster:
		return err
	case ok && leader.Name == src.Name && info.InRecovery == pgstate.Yes && !v.Policy.StandbyCluster:
		return classified{
			election.ClassPeer, fmt.Errorf("could not clone from %s: the leader has not been promoted yet", src),
		}
	case ok && leader.Name == src.Name:
		return nil
	}
	from, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return err
	}
	lead, err := s.verifySource(ctx, v, from)
	switch {
	case err != nil:
		return err
	case lead.InRecovery == pgstate.Yes && !v.Policy.StandbyCluster:
		return classified{
			election.ClassPeer, fmt.Errorf("could not clone from %s: the leader %s is not a primary", src, from),
		}
	case info.Timeline != lead.Timeline || !info.History.SameBranch(lead.History):
		return classified{
			election.ClassPeer,
			fmt.Errorf(
				"could not clone from %s: it is on timeline %d and does not follow the leader %s on timeline %d",
				src,
				info.Timeline,
				from,
				lead.Timeline,
			),
		}
	}
	return nil
}

func (s *serverData) verifySource(
	ctx context.Context, v *election.View, src postgres.Source,
) (postgres.SourceInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	info, err := s.against.IdentifySource(ctx, src)
	if err != nil {
		return info, classified{
			election.ClassPeer, fmt.Errorf("could not connect to the clone source: %w", proc.WithHint(err)),
		}
	}
	if id := strconv.FormatUint(info.SystemID, 10); id != v.Store.Cluster.Initialize.SystemID {
		return info, classified{
			election.ClassPeer,
			fmt.Errorf("could not clone: %s has system identifier %s, but the cluster has %s",
				src, id, v.Store.Cluster.Initialize.SystemID),
		}
	}
	return info, nil
}

// CanInit checks that the bootstrap method can run.
func (s *serverData) CanInit(ctx context.Context) error {
	cfg := s.settings().Config
	if cfg.Bootstrap == nil {
		return nil
	}
	if policy := s.known().Policy; policy.StandbyCluster {
		return s.canCloneRemote(ctx, policy.Remote)
	}
	var err error
	if name := cfg.Bootstrap.Method; name == InitdbMethod {
		err = s.canInitDB(ctx, cfg)
	} else if name == config.RepositoryMethod {
		err = s.canRestore(ctx)
	} else if m := cfg.Bootstrap.Methods[name]; m.Command == "" { // never fall back to an empty database
		err = fmt.Errorf("bootstrap.method is %q, but bootstrap.%s.command is not set", name, name)
	} else {
		err = methodOf(name, m).CanRun()
	}
	if err != nil {
		s.reportBootstrapFailure(err)
		return fmt.Errorf("could not bootstrap the cluster: %w", err)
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
		return s.initWithMethod(ctx, cfg.Bootstrap)
	}
	err := s.pg.Bootstrap.InitDB(ctx, cfg.Bootstrap.InitDB, s.progress.set)
	s.detail("roles")
	return err
}

func (s *serverData) Populate(ctx context.Context) error {
	cfg := s.settings().Config
	if err := s.createDefaultRoles(ctx, cfg); err != nil {
		return fmt.Errorf("could not create the roles of bootstrap.roles: %w", err)
	}
	if err := s.detach(ctx, cfg); err != nil {
		return fmt.Errorf("could not detach the copy from its source: %w", err)
	}
	err := s.pg.Bootstrap.PostBootstrap(ctx, cfg.Bootstrap.PostBootstrap)
	s.detail("stopping after the creation of roles")
	return err
}

// Progress tracks the progress of a job that copies data.
type Progress struct {
	Clock func() election.Instant
	mu    sync.Mutex
	Copied
}

// Copied is a snapshot of a Progress.
type Copied struct {
	Done, Total int64            // bytes
	Moved       election.Instant // time of the last progress
}

// Begin resets p for a new job.
func (p *Progress) Begin() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Copied = Copied{}
}

func (p *Progress) set(done, total int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if done != p.Done {
		p.Moved = p.Clock()
	}
	p.Done, p.Total = done, total
}

// Add records progress of n further bytes, which may be zero.
func (p *Progress) Add(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Done, p.Moved = p.Done+n, p.Clock()
}

// touch records progress that is not measured in bytes.
func (p *Progress) touch() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Moved = p.Clock()
}

// View returns the current progress.
func (p *Progress) View() Copied {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.Copied
}
