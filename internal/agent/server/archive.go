package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// archiveTimeout limits a run of a task that uses the archive, and how long unarchived WAL may delay a start.
const archiveTimeout = 5 * scaled.Minute

// detachedWork ends pgBackRest's background processes once after each stop of the server. They would archive the same
// files as the next primary, and read them while a rewind replaces them.
func (s *serverData) detachedWork() func(*election.View) task.Work {
	wasDown := false
	return func(v *election.View) task.Work {
		stopped := !whileServerUp(v) && !wasDown
		wasDown = !whileServerUp(v)
		if !stopped {
			return nil
		}
		return func(context.Context) error { return proc.KillAsync(s.pg.Data.Path()) }
	}
}

// steppedDownForRestore reports whether the local WAL is the end of the history that a restore has discarded.
func steppedDownForRestore(v *election.View) bool {
	c := &v.Store.Cluster
	return c.Release.Name == v.Self.Name && c.Release.Checkpoint != 0 && c.Release.Timeline < c.Restore.Floor
}

// archiveDiscarded archives the WAL beyond the fork too, because a later restore can return to it. It reports success.
func (s *serverData) archiveDiscarded(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, member.FastTimeout)
	defer cancel()
	err := s.pg.Archive.ArchiveAll(ctx, false)
	if err != nil {
		s.Log.Warn("could not archive the end of the history that the restore has discarded", zap.Error(err))
	}
	return err == nil
}

func (s *serverData) CanArchive(ctx context.Context) error {
	if section := s.settings().Dynamic.StandbyCluster; section == nil || section.RestoreCommand == "" {
		return errors.New("standby_cluster has neither a host nor a restore_command")
	}
	if err := s.pg.Archive.CanArchive(ctx, logFile(s.pg.Options())); err != nil {
		return fmt.Errorf("standby_cluster has no host, so the other cluster depends on the WAL archive: %w", err)
	}
	return nil
}

func (s *serverData) ArchiveAll(ctx context.Context, last bool) error {
	err := s.pg.Archive.ArchiveAll(ctx, last)
	if err == nil || last && s.pg.Config.HasStandbySignal() { // the demotion cannot be undone; finalArchiveWork retries
		return nil
	}
	return fmt.Errorf("could not archive all WAL: %w", err)
}

// finalArchiveWork archives the last segment of a demoted primary, if that failed or the agent died before it.
func (s *serverData) finalArchiveWork(v *election.View) task.Work {
	const topic = "archive end"
	if !v.Policy.StandbyCluster || v.Policy.Remote.ConnURL != "" || v.Local.Role != pgstate.RoleStandby {
		s.SetProblems(topic)
		return nil
	}
	return func(ctx context.Context) error {
		if err := s.pg.Archive.ArchiveOwed(ctx); err != nil {
			s.SetProblems(topic, problem.New(problem.ArchiveIncomplete,
				"the archive has every commit, but not the shutdown checkpoint of this former primary: %v", err).
				WithRemedy("fix archive_command before you promote the other cluster, or this one cannot "+
					"follow it through the archive"))
		} else {
			s.SetProblems(topic)
		}
		return nil
	}
}

const (
	// finalArchiverTimeout is how long one call of archive_command may keep a primary that has shut down from exiting.
	finalArchiverTimeout = 5 * time.Second
	// finalArchiverStall applies instead when the agent stops and no other member could lead or archive the rest.
	// It counts from the last I/O of the command.
	finalArchiverStall = 15 * time.Second
)

// archiverWatch times the calls of archive_command after the shutdown checkpoint.
type archiverWatch struct {
	patient bool // finalArchiverStall applies
	call    postgres.ArchiverCall
	io      procfs.Activity
	since   election.Instant
}

// hung records the running call, if any, and its I/O. It reports whether the call has timed out.
func (w *archiverWatch) hung(now election.Instant, call postgres.ArchiverCall, io procfs.Activity) bool {
	sameCall := call.PID != 0 && call == w.call
	if !sameCall || w.patient && io != w.io {
		w.call = call
		w.io = io
		w.since = now
	}
	if w.patient {
		return now-w.since > finalArchiverStall
	}
	return now-w.since > finalArchiverTimeout
}

// SetMayArchive installs postgres.ConfigSpec.MayArchive. It must be called before the server is configured.
func (s *Server) SetMayArchive(mayArchive func(command string) bool) {
	s.mayArchive = func(command string) bool {
		allowed := mayArchive(command)
		s.archiveWithheld.Store(!allowed)
		return allowed
	}
}

// inheritTimeout limits the queries for marking WAL as ready, so that they cannot hold up a promotion.
const inheritTimeout = 2 * time.Second

// archivePosition is this leader's part in archiving, as published in the status key.
type archivePosition struct {
	epoch      uint64 // the leader epoch for which the fields are valid
	unarchived pgstate.LSN
	inherited  postgres.Inherited
	covered    pgstate.LSN      // the value of Status.Inherited; zero until it is measured if nothing was inherited
	promoted   bool             // inherited and covered are valid
	postponed  bool             // the promotion could not queue the WAL
	timeline   pgstate.Timeline // on which this server was the primary; zero until unarchived has been measured
}

// suspectsGap reports whether the WAL between published and oldest, which a standby on the given timeline no longer
// has, may be missing from the archive. A former primary that is still on its own timeline removed that WAL as the
// primary, and so after archiving it; only the published position is outdated.
func (a archivePosition) suspectsGap(timeline pgstate.Timeline, published, oldest pgstate.LSN) bool {
	archivedHere := a.timeline == timeline && published >= a.inherited.From
	return published != 0 && oldest > published && !archivedHere
}

// publishArchive adds the leader's archive position to its status. Until it is known, the previous one remains valid.
// The caller must hold the lock.
func (f *Facts) publishArchive(status *election.Status) {
	a := &f.archive
	if f.Policy.StandbyCluster { // its leader does not archive
		status.Unarchived, status.Inherited = 0, 0
		return
	}
	if a.epoch == 0 || a.epoch != f.Known.Cluster.LeaderEpoch.Epoch {
		return
	}
	status.Unarchived = a.unarchived
	if a.promoted {
		status.Inherited = a.covered
	}
	status.Inherited = min(status.Inherited, status.Unarchived)
}

// Unarchived returns the start of the oldest WAL segment that this leader has not archived, or zero if that is unknown.
// The caller must hold the lock.
func (f *Facts) Unarchived() pgstate.LSN {
	status := f.Known.Cluster.Status
	f.publishArchive(&status)
	if status.Inherited != f.Known.Cluster.Status.Inherited {
		return 0 // a standby would release WAL that the leader lacks
	}
	return status.Unarchived
}

// archiveMoved reports whether the leader's archive position differs from the published one. The caller must hold the
// lock.
func (f *Facts) archiveMoved() bool {
	published := &f.Known.Cluster.Status
	now := *published
	f.publishArchive(&now)
	return f.Leadership.Held() && (now.Unarchived != published.Unarchived || now.Inherited != published.Inherited)
}

// ReserveTimeline is the last step before a promotion. It also takes over the WAL that the former primary had not
// archived. That must precede the promotion, whose checkpoint would remove it.
func (s *Server) ReserveTimeline(ctx context.Context, current, next pgstate.Timeline) error {
	limited, cancel := context.WithTimeout(ctx, inheritTimeout)
	defer cancel()
	if err := s.takeOverArchiving(limited, s.serverRun.known(), current); err != nil {
		s.facts.With(func(f *Facts) { f.archive = archivePosition{postponed: true} })
		s.Log.Warn("could not take over the unarchived WAL; retrying after the promotion", zap.Error(err))
	}
	return s.serverFiles.ReserveTimeline(ctx, current, next)
}

// takeOverArchiving queues the unarchived WAL that this server has for its archiver. current is its timeline.
func (s *Server) takeOverArchiving(ctx context.Context, v *election.View, current pgstate.Timeline) error {
	c := &v.Store.Cluster
	from := c.Status.TakeOverFrom(v.ArchiveSlotPosition())
	got, err := s.inherit(ctx, from)
	// If nothing was archived since a leader lacked WAL, the timelines that begin in that WAL may be missing too.
	if err == nil && got.To != 0 && from != 0 && from <= c.Status.Inherited {
		err = s.pg.Archive.QueueHistories(current)
	}
	if err != nil {
		return err
	}
	s.facts.With(func(f *Facts) {
		if f.archive.suspectsGap(current, c.Status.Unarchived, got.From) {
			f.suspectedGaps = append(f.suspectedGaps, walGap{c.Status.Unarchived, got.From, s.Clock() + gapLifetime})
		}
		f.archive = archivePosition{
			epoch: c.LeaderEpoch.Epoch, unarchived: got.From, inherited: got, promoted: true,
			covered: c.Status.InheritedBy(got.From),
		}
	})
	return nil
}

// gapLifetime limits how long a suspected gap is reported. A real one never closes, and a new backup makes it harmless.
const gapLifetime = 10 * time.Minute

// walGap is the WAL between two segment boundaries, which the archive may lack.
type walGap struct {
	from, to pgstate.LSN
	expires  election.Instant
}

// gapWork reports the suspected gaps until the archive refutes them. The published position is some seconds old, so
// the former primary has usually archived the segments that precede a fresh clone. A promotion cannot wait for this.
func (s *Server) gapWork(v *election.View) task.Work {
	var gaps []walGap
	s.facts.With(func(f *Facts) { gaps = slices.Clone(f.suspectedGaps) })
	if len(gaps) == 0 {
		return nil
	}
	restore := s.restoreCommand(v)
	return func(ctx context.Context) (err error) {
		var open []walGap
		var found []problem.Problem
		for _, gap := range gaps {
			if restore != "" && err == nil {
				gap.to, err = s.pg.Archive.MissingUntil(ctx, restore, gap.from, gap.to)
			}
			if gap.to > gap.from && s.Clock() < gap.expires {
				open, found = append(open, gap), append(found, problem.New(problem.ArchiveGapPossible,
					"the former primary may not have archived the WAL from %s to %s, and this member does not have it",
					gap.from, gap.to).
					WithRemedy("start the other members, which archive that WAL if they have it, or take a new base backup"))
			}
		}
		s.facts.With(func(f *Facts) { f.suspectedGaps = append(open, f.suspectedGaps[len(gaps):]...) })
		s.SetProblemsWhile("suspected archive gap", whileServerUp, found...)
		return err
	}
}

// AwaitPromotion waits for the end of recovery, and takes over the WAL that arrived during the promotion.
func (s *Server) AwaitPromotion(ctx context.Context) error {
	if err := s.serverRun.AwaitPromotion(ctx); err != nil {
		return err
	}
	s.skipDiscardedWAL(ctx)
	var before postgres.Inherited
	s.facts.With(func(f *Facts) { before = f.archive.inherited })
	if before.To == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, inheritTimeout)
	defer cancel()
	if _, err := s.inherit(ctx, before.To); err != nil {
		s.facts.With(func(f *Facts) { f.archive.postponed = true })
		s.Log.Warn("could not take over the unarchived WAL; retrying after the promotion", zap.Error(err))
	}
	return nil
}

func (s *Server) inherit(ctx context.Context, from pgstate.LSN) (postgres.Inherited, error) {
	if s.facts.restoring() { // its WAL came from the archive, and only the former primary has the rest
		return postgres.Inherited{}, nil
	}
	return s.pg.Archive.InheritArchiving(ctx, from)
}

// archivePositionWork finds the oldest WAL that the leader has not archived. It first completes the takeover of
// archiving, also after a promotion by hand or by a previous agent process, which the archive slot reveals.
func (s *Server) archivePositionWork(v *election.View) task.Work {
	seen := *v
	flushed, timeline := v.Local.LSN, v.Local.Timeline
	epoch, hasSlot := v.Store.Cluster.LeaderEpoch.Epoch, v.UsesArchiveSlot() && v.ArchiveSlotPosition() != 0
	if flushed == 0 || v.Job.Kind != election.JobNone || !v.Local.SlotsKnown {
		return nil
	}
	return func(ctx context.Context) error {
		var a archivePosition
		s.facts.With(func(f *Facts) { a = f.archive })
		if a.postponed || hasSlot && a.epoch != epoch {
			if err := s.takeOverArchiving(ctx, &seen, timeline); err != nil {
				return err
			}
		}
		at, err := s.pg.Archive.OldestUnarchived(ctx, timeline, flushed)
		if err != nil {
			return err
		}
		s.facts.With(func(f *Facts) {
			if f.archive.epoch != epoch {
				f.archive = archivePosition{epoch: epoch}
			}
			f.archive.unarchived, f.archive.timeline = at, timeline
			f.archive.covered = cmp.Or(f.archive.covered, at)
			a = f.archive
		})
		if published := &seen.Store.Cluster.Status; hasSlot && (!a.promoted || published.Inherited >= min(a.covered, at)) {
			_, err = s.pg.Slots.SetSlots(ctx, pgstate.SlotChanges{Drop: []string{seen.ArchiveSlotName()}})
		}
		return err
	}
}

// unblockArchiverWork lets the archiver pass inherited files that the archive already has.
func (s *Server) unblockArchiverWork(v *election.View) task.Work {
	restore, timeline := s.restoreCommand(v), v.Local.Timeline
	if timeline <= 1 || v.Store.Cluster.Status.Unarchived == 0 {
		return nil
	}
	return func(ctx context.Context) error {
		result, err := s.pg.Archive.UnblockArchiver(ctx, timeline, restore)
		s.reportRefused(result)
		if err == nil && result.Progress {
			err = s.serverFiles.reload(ctx) // wakes the archiver
		}
		return err
	}
}

func (s *Server) reportRefused(result postgres.Unblocked) {
	if len(result.Refused) > 0 {
		s.ReportEvent("archive.refused", problem.New(problem.ArchiveRefusedFile,
			"archive_command refuses WAL of the former primary, which the archive probably has already; skipped %d files, "+
				"starting with %s", len(result.Refused), result.Refused[0]).
			WithRemedy("check that the archive has these files; copies are kept for a week in %s", result.Kept))
	}
}
