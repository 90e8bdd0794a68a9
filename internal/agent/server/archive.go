package server

import (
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
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// archiveTimeout limits how long archiving may delay this member's start.
const archiveTimeout = 5 * scaled.Minute

// ArchiveLeft archives the WAL that this stopped server had not archived when it was primary, and that the leader has
// not taken over. The next step removes that WAL. The work is canceled if the leader changes or the agent stops.
// The returned function reports the missing files; call it once it is certain that they will be removed, because a job
// that ends earlier retries.
func (s *serverData) ArchiveLeft(ctx context.Context, v *election.View) (report func()) {
	nothing := func() {}
	names, err := s.pg.Archive.Unarchived()
	if err != nil {
		s.Log.Warn("could not check for unarchived WAL", zap.Error(err))
	}
	leader, ok := referenceSource(v)
	if len(names) == 0 || !ok {
		return nothing
	}
	ctx, done := s.steps.WhileSameLeader(ctx, v, archiveTimeout)
	defer done()
	if steppedDownForRestore(v) && s.archiveDiscarded(ctx) {
		return nothing
	}
	if !v.Policy.StandbyCluster {
		names = s.pg.Archive.WithoutInherited(names, s.awaitInherited(ctx))
	}
	if len(names) == 0 {
		return nothing
	}
	left, err := s.archiveCommon(ctx, names, leader)
	if left == 0 && err == nil {
		return nothing
	}
	return func() {
		s.SetProblems("archive gap", problem.New(problem.ArchiveGap,
			"could not archive %d WAL files of this former primary, so recovery from an older base backup stops there: %v",
			left, err).
			WithRemedy("take a new base backup; this problem is shown until the agent is restarted").
			WithField("missing_files", float64(left)))
	}
}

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

func (s *serverData) archiveCommon(ctx context.Context, names []string, leader election.Source) (left int, err error) {
	src, err := postgres.ParseSource(leader.Name, leader.ConnURL)
	if err != nil {
		return len(names), err
	}
	d, err := s.against.Divergence(ctx, src)
	if err != nil {
		return len(names), err
	}
	return s.pg.Archive.ArchiveRemaining(ctx, names, d)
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

const (
	// inheritTimeout limits the queries for marking WAL as ready, so that they cannot hold up a promotion.
	inheritTimeout = 2 * time.Second
	// leftoverDelay is how long a former primary leaves its unarchived WAL to the new one.
	leftoverDelay = 30 * time.Second
	// inheritedWait limits the wait for a new leader to publish which WAL it archives.
	inheritedWait = 15 * time.Second
)

// archivePosition is this leader's part in archiving, as published in the status key.
type archivePosition struct {
	epoch      uint64 // the leader epoch for which the fields are valid
	unarchived pgstate.LSN
	inherited  postgres.Inherited
	promoted   bool             // inherited is valid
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
		status.Inherited = a.inherited.From
	}
}

// Unarchived returns the start of the oldest WAL segment that this leader has not archived, or zero if that is unknown.
// The caller must hold the lock.
func (f *Facts) Unarchived() pgstate.LSN {
	status := f.Known.Cluster.Status
	f.publishArchive(&status)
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
	c := &s.serverRun.known().Store.Cluster
	from := c.Status.Unarchived
	got := s.inherit(ctx, from)
	var before archivePosition
	s.facts.With(func(f *Facts) {
		before = f.archive
		f.archive = archivePosition{epoch: c.LeaderEpoch.Epoch, unarchived: got.From, inherited: got, promoted: true}
	})
	if before.suspectsGap(current, from, got.From) {
		s.facts.With(func(f *Facts) {
			f.suspectedGaps = append(f.suspectedGaps, walGap{from, got.From, s.Clock() + gapLifetime})
		})
	}
	return s.serverFiles.ReserveTimeline(ctx, current, next)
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
					"the former primary may not have archived the WAL from %s to %s, and this member no longer has it",
					gap.from, gap.to).
					WithRemedy("start the former primary, which archives that WAL, or take a new base backup"))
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
	if before.To != 0 {
		s.inherit(ctx, before.To)
	}
	return nil
}

func (s *Server) inherit(ctx context.Context, from pgstate.LSN) postgres.Inherited {
	if s.facts.restoring() { // its WAL came from the archive, and only the former primary has the rest
		return postgres.Inherited{}
	}
	ctx, cancel := context.WithTimeout(ctx, inheritTimeout)
	defer cancel()
	got, err := s.pg.Archive.InheritArchiving(ctx, from)
	if err != nil {
		s.Log.Warn("could not take over the WAL that the former primary had not archived", zap.Error(err))
		return postgres.Inherited{}
	}
	return got
}

// archivePositionWork finds the oldest WAL that the leader has not archived.
func (s *Server) archivePositionWork(v *election.View) task.Work {
	flushed, timeline := v.Local.LSN, v.Local.Timeline
	epoch := v.Store.Cluster.LeaderEpoch.Epoch
	if flushed == 0 || v.Job.Kind != election.JobNone {
		return nil
	}
	return func(ctx context.Context) error {
		at, err := s.pg.Archive.OldestUnarchived(ctx, timeline, flushed)
		if err != nil {
			return err
		}
		s.facts.With(func(f *Facts) {
			if f.archive.epoch != epoch {
				f.archive = archivePosition{epoch: epoch}
			}
			f.archive.unarchived, f.archive.timeline = at, timeline
		})
		return nil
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
		if len(result.Refused) > 0 {
			s.ReportEvent("archive.refused", problem.New(problem.ArchiveRefusedFile,
				"archive_command refuses WAL of the former primary, which the archive probably has already; skipped %d files, "+
					"starting with %s", len(result.Refused), result.Refused[0]).
				WithRemedy("check that the archive has these files; copies are kept for a week in %s", result.Kept))
		}
		if err == nil && result.Progress {
			err = s.serverFiles.reload(ctx) // wakes the archiver
		}
		return err
	}
}

// inheritedBy returns the WAL that the current leader has taken over and archived, as far as it has published that.
func inheritedBy(c *election.Cluster) (archived postgres.Inherited, published bool) {
	if c.Status.ModRevision <= c.LeaderEpoch.ModRevision {
		return archived, false
	}
	return postgres.Inherited{From: c.Status.Inherited, To: c.Status.Unarchived}, true
}

// awaitInherited returns the position from which the leader archives the WAL of its predecessors, or zero.
func (s *serverData) awaitInherited(ctx context.Context) pgstate.LSN {
	ctx, cancel := context.WithTimeout(ctx, inheritedWait)
	defer cancel()
	for {
		if archived, published := inheritedBy(&s.known().Store.Cluster); published ||
			!wait.Sleep(ctx, 10*member.PollInterval) {
			return archived.From
		}
	}
}

// leftoverWork archives what a former primary has left, for as long as the files exist.
func (s *Server) leftoverWork(v *election.View) task.Work {
	tooEarly := v.Now-v.Local.Since < leftoverDelay && v.Store.Cluster.Status.Inherited != 0
	if !v.Local.Streaming || v.Policy.StandbyCluster || tooEarly {
		return nil
	}
	archived, _ := inheritedBy(&v.Store.Cluster)
	return func(ctx context.Context) error { return s.pg.Archive.ArchiveLeftovers(ctx, archived) }
}
