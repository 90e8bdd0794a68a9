package server

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// Timeouts of one call of restore_command. Each is raised to three times the duration of a call that delivered WAL.
// Outside a promotion it also doubles after each timeout, so that a command that is only slow eventually finishes.
const (
	// upstreamRestoreTimeout applies to a standby that could try to stream instead.
	upstreamRestoreTimeout = 2 * time.Second
	// restoreTimeout applies to a standby that could be elected or promoted with the WAL that it has.
	restoreTimeout = 5 * time.Second
	// backlogRestoreTimeout applies once the archive has delivered WAL during a promotion, so that more is likely.
	backlogRestoreTimeout = 30 * time.Second
	// bypassDuration is how long a standby does without the archive, counted from its last progress.
	bypassDuration = 5 * time.Second
)

// upstreamProbeInterval is the interval and the timeout of the test connections of upstreamProbeWork.
const upstreamProbeInterval = 5 * time.Second

// restoreLimiter keeps a hung or slow WAL archive from delaying a promotion, a vote or streaming replication.
// PostgreSQL prefers the archive to every other source of WAL, and waits for it without a limit.
type restoreLimiter struct {
	*journal.Tracker
	pg    archiveCommands
	clock func() election.Instant
	// archived is the highest timeline that the archive is known to have beyond the cluster's, or zero.
	archived atomic.Uint32
	// backedOff is set while a standby that has an upstream waits longer than usual for restore_command. The decision
	// loop reads it, and must not wait for mu.
	backedOff atomic.Bool

	mu       sync.Mutex
	bypassed pgstate.Tristate // unknown until this agent has set it
	until    election.Instant // end of the bypass
	last     recoveryState
	// streamingSince is zero while the standby does not stream.
	streamingSince election.Instant
	call           restoreCall
	slowest        time.Duration // longest call that delivered WAL
	hung           time.Duration // duration of the last call if it was interrupted, otherwise zero
	timeouts       int           // since the standby last streamed, the leader changed or the upstream returned
	unreachable    bool          // the last test connection to the upstream failed
	remoteArchive  bool          // the standby has not streamed since it belonged to a standby cluster
	promotion      pgstate.LSN   // replay position at the start of a promotion that uses the archive
}

// restoreCall is the last observed call of restore_command. shell is zero once it has ended.
type restoreCall struct {
	shell    int
	since    election.Instant
	duration time.Duration
}

// archiveCommands is the part of postgres.RecoveryCommands that controls the commands of a recovery.
type archiveCommands interface {
	BypassArchive(bypass bool) error
	RunningCommand(postmaster int, c postgres.ArchiveCommand) int
	InterruptCommand(postmaster int, c postgres.ArchiveCommand)
}

// recoveryState is what the limiter needs to know about the server.
type recoveryState struct {
	postmaster int
	leader     int64 // revision of the leader key
	// recovering is set for a standby that does not stream and may run restore_command.
	recovering bool
	// upstream is set if the standby could stream, and unready if it cannot take part in an election yet.
	upstream, unready bool
	// remote is set in a standby cluster.
	remote bool
	// delayed is set while replay waits for recovery_min_apply_delay, on a member that is never promoted.
	delayed bool
	// promoted is set between a promotion and the next checkpoint.
	promoted bool
	// replayed is the replay position. Until the server accepts connections, only its WAL segment is known.
	replayed pgstate.LSN
	segment  string
}

// bypass makes the standby do without the archive for a while, starting with the call that is running.
func (r *restoreLimiter) bypass() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.close()
}

func (r *restoreLimiter) close() {
	r.until, r.call = r.clock()+bypassDuration, restoreCall{}
	r.set(true)
	r.pg.InterruptCommand(r.last.postmaster, postgres.RestoreCommand)
}

func (r *restoreLimiter) set(bypass bool) {
	if r.bypassed == pgstate.KnownBool(bypass) && !bypass { // a rewind may have ended a bypass
		return
	}
	if err := r.pg.BypassArchive(bypass); err != nil {
		r.Log.Debug("could not update the archive bypass file", zap.Error(err)) // calls are still interrupted
		return
	}
	r.bypassed = pgstate.KnownBool(bypass)
}

// observe ends a bypass that has expired, and starts one if restore_command hangs although the standby has something
// else to do.
func (r *restoreLimiter) observe(s recoveryState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.promoted {
		r.pg.InterruptCommand(s.postmaster, postgres.CleanupCommand) // a restartpoint may have been in progress
	}
	if s.leader != r.last.leader {
		r.timeouts = 0
	}
	r.remoteArchive = s.recovering && (r.remoteArchive || s.remote)
	r.backedOff.Store(s.recovering && s.upstream && r.timeouts > 0)
	if s.delayed && s.recovering && s.upstream && !s.remote {
		// The archive always has the next segment of a delayed standby, so it would never stream again, and its slot
		// would retain WAL without end. If the upstream lacks that WAL, replay stops waiting and the bypass ends.
		r.until = r.clock() + bypassDuration
		r.set(true)
	}
	if !r.track(s) || !s.upstream && !s.unready {
		return
	}
	timeout := restoreTimeout
	if s.upstream {
		timeout = upstreamRestoreTimeout
	}
	if r.call.duration > max(timeout<<r.timeouts, 3*r.slowest) {
		r.timeouts++
		r.SetProblemsWhile("restore_command", whileServerUp, problem.New(problem.RestoreCommandSlow,
			"restore_command timed out and was interrupted; the standby alternates between the archive and other WAL sources").
			WithRemedy("check whether the command hangs or the archive is slow"))
		r.hung = r.call.duration
		r.close()
	}
}

// probed records the result of a test connection. When the upstream returns, the timeout starts again at its minimum.
func (r *restoreLimiter) probed(reachable bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	recovered := reachable && r.unreachable
	if recovered && r.last.upstream && r.promotion == 0 {
		r.slowest, r.timeouts = 0, 0
	}
	r.unreachable = !reachable
}

// track records the progress of the recovery, and reports whether restore_command is running outside a bypass. It
// proceeds in three steps:
//
//  1. A standby that has streamed for a while starts again with the shortest timeouts.
//  2. A bypass is extended while replay advances without the archive, and otherwise ends.
//  3. Outside a bypass, the running call of restore_command is timed.
func (r *restoreLimiter) track(s recoveryState) bool {
	now := r.clock()
	if s.postmaster == r.last.postmaster {
		s.replayed, s.segment = max(s.replayed, r.last.replayed), max(s.segment, r.last.segment)
	}
	advanced := s.recovering && (s.replayed > r.last.replayed || s.segment > r.last.segment)
	r.last = s
	r.trackStreaming(now, !s.recovering)
	if now < r.until {
		if advanced {
			r.until = now + bypassDuration
		}
		return false
	}
	r.set(false)
	shell := 0
	if s.recovering {
		shell = r.pg.RunningCommand(s.postmaster, postgres.RestoreCommand)
	}
	r.trackCall(now, shell, advanced)
	return shell != 0
}

// trackStreaming forgets the archive's slowness once the standby has streamed for bypassDuration. A stream that fails
// at once does not count.
func (r *restoreLimiter) trackStreaming(now election.Instant, streaming bool) {
	switch {
	case !streaming:
		r.streamingSince = 0
	case r.streamingSince == 0:
		r.streamingSince = now
	case now-r.streamingSince > bypassDuration:
		r.slowest = 0
		r.hung = 0
		r.timeouts = 0
		r.unreachable = false
		r.SetProblems("restore_command")
	}
}

// trackCall times the calls of restore_command. shell identifies the running one, and is zero if there is none.
func (r *restoreLimiter) trackCall(now election.Instant, shell int, advanced bool) {
	sameCall := shell != 0 && shell == r.call.shell
	if !sameCall && r.call.shell != 0 { // the previous call has ended without being interrupted
		r.hung = 0
		r.SetProblems("restore_command")
	}
	if !sameCall && advanced { // it has delivered WAL
		r.slowest = max(r.slowest, r.call.duration)
		r.call.duration = 0
	}
	r.call.shell = shell
	if shell == 0 {
		return
	}
	if !sameCall {
		r.call.since = now
	}
	r.call.duration = now - r.call.since
}

// beginPromotion bypasses the archive if the standby's last WAL came from streaming. Otherwise the archive may have
// more, and is used until it hangs. The same applies to a standby cluster that has stopped streaming, because the
// archive is then its only way to get the remote cluster's last WAL, and to a standby that has the history file of a
// later timeline.
func (r *restoreLimiter) beginPromotion(postmaster int, o *postgres.Observation, laterTimeline bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last.postmaster, r.promotion = postmaster, 0
	switch {
	case o.ReplayLSN <= o.ReceiveLSN && !r.remoteArchive && !laterTimeline || o.RestoreCommand == "":
		r.close()
	case r.hung >= max(restoreTimeout, 3*r.slowest):
		r.abandon(o.ReplayLSN)
	default:
		r.promotion, r.until = o.ReplayLSN, 0
		r.set(false)
	}
	r.pg.InterruptCommand(postmaster, postgres.CleanupCommand)
}

// continuePromotion is called repeatedly until the promotion has ended.
func (r *restoreLimiter) continuePromotion(replayed pgstate.LSN) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.promotion == 0 {
		r.until = r.clock() + bypassDuration
		return
	}
	s, timeout := r.last, restoreTimeout
	s.recovering, s.replayed = true, replayed
	if replayed > r.promotion {
		timeout = backlogRestoreTimeout
	}
	if r.track(s) && r.call.duration > max(timeout, 3*r.slowest) {
		r.abandon(replayed)
	}
}

func (r *restoreLimiter) abandon(replayed pgstate.LSN) {
	r.ReportEvent("promotion.without_archive", problem.New(problem.RestoreCommandSlow,
		"restore_command timed out, so this standby is promoted without any archived WAL after %s", replayed).
		WithRemedy("check whether the archive has later WAL, and recover its transactions on another server"))
	r.promotion = 0
	r.close()
}

// BeforePromotion runs pre_promote, and then keeps the archive from delaying the promotion.
func (s *Server) BeforePromotion(ctx context.Context) error {
	if err := s.serverRun.BeforePromotion(ctx); err != nil {
		return err
	}
	postmaster, _, _ := s.serverRun.fencer.Server()
	later := s.pg.WAL.LocalTimeline(s.serverRun.known().Local.Timeline)
	s.limiter.beginPromotion(postmaster, s.facts.lastObservation(), later != 0)
	return nil
}

// observeArchive passes an observation to the limiter, and adds the timeline numbers that are in use to it.
func (w *serverObserver) observeArchive(l *member.Observation) {
	s := recoveryState{postmaster: l.Postmaster}
	var reserved pgstate.Timeline
	promoting, noFailover := false, false
	w.facts.With(func(f *Facts) {
		c := &f.Known.Cluster
		s.leader, reserved = c.Leader.ModRevision, max(c.LeaderEpoch.NextTimeline, f.Local.Timeline)
		s.recovering = l.Postmaster != 0 && f.Local.Signal && !f.Local.Streaming
		s.upstream = f.Upstream.ConnURL != "" && !f.Self.Tags.NoStream &&
			(f.Upstream.Name == c.Leader.Name || c.Leader.Present && f.Upstream.Name != f.Known.PreviousLeader)
		s.unready = l.Response == nil || f.Local.LSN == 0
		s.remote = f.Policy.StandbyCluster
		promoting, noFailover = f.Job.Kind == election.JobPromote, f.Self.Tags.NoFailover
	})
	if o := l.Response; o != nil && !l.Refused {
		s.replayed, s.promoted = o.ReplayLSN, o.Role == pgstate.RolePrimary && o.CheckpointTimeline != o.Timeline
		s.recovering = s.recovering && o.Role == pgstate.RoleStandby
		s.delayed = o.StartupWait == "RecoveryApplyDelay" && noFailover
	} else if s.recovering {
		const positionDigits = 16 // the end of a WAL file name, without the timeline
		if doing := w.pg.Processes.RecoveryActivity(l.Postmaster); len(doing) > positionDigits &&
			!strings.HasSuffix(doing, "history") {
			s.segment = doing[len(doing)-positionDigits:]
		}
	}
	if !promoting {
		w.limiter.observe(s)
	}
	l.UsedTimeline = pgstate.Timeline(w.limiter.archived.Load())
	if s.recovering {
		l.UsedTimeline = max(l.UsedTimeline, w.pg.WAL.LocalTimeline(reserved))
	}
}

// upstreamProbeWork tests a replication connection to the upstream, which PostgreSQL does not try while restore_command
// runs. A timeout that has grown during a partition would otherwise delay streaming after it.
func (s *Server) upstreamProbeWork(*election.View) task.Work {
	var up member.Upstream
	s.facts.With(func(f *Facts) { up = f.Upstream })
	src, err := postgres.ParseSource(up.Name, up.ConnURL)
	if err != nil {
		return nil
	}
	return func(ctx context.Context) error {
		probe, cancel := context.WithTimeout(ctx, upstreamProbeInterval)
		defer cancel()
		if _, err := s.pg.Sources.IdentifySource(probe, src); ctx.Err() == nil {
			s.limiter.probed(err == nil)
		}
		return nil
	}
}

// archivedTimelineWork finds the timeline numbers that the next leader must skip because the archive has them.
func (s *Server) archivedTimelineWork(v *election.View) task.Work {
	restore := s.facts.CurrentSettings().recoveryConf(v)["restore_command"]
	known := max(v.Local.Timeline, v.Store.Cluster.LeaderEpoch.NextTimeline, pgstate.Timeline(s.limiter.archived.Load()))
	if restore == "" || v.Local.Timeline == 0 {
		return nil
	}
	return func(ctx context.Context) error {
		if tl := s.pg.Archive.ArchivedTimeline(ctx, restore, known); tl != 0 {
			s.limiter.archived.Store(uint32(tl))
			s.Log.Info("the WAL archive has a timeline that this cluster has not reserved; the next promotion skips it",
				zap.Uint32("timeline", uint32(tl)))
		}
		return nil
	}
}
