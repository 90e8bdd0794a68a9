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

// archiveGate keeps a hung or slow WAL archive from delaying a promotion, a vote or streaming replication. PostgreSQL
// prefers the archive to every other source of WAL, and waits for it without a limit.
type archiveGate struct {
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

// archiveCommands is the part of postgres.ArchiveGate that controls the commands of a recovery.
type archiveCommands interface {
	BypassArchive(bypass bool) error
	RunningCommand(postmaster int, c postgres.ArchiveCommand) int
	InterruptCommand(postmaster int, c postgres.ArchiveCommand)
}

// recoveryState is what the gate needs to know about the server.
type recoveryState struct {
	postmaster int
	leader     int64 // revision of the leader key
	// recovering is set for a standby that does not stream and may run restore_command.
	recovering bool
	// upstream is set if the standby could stream, and unready if it cannot take part in an election yet.
	upstream, unready bool
	// remote is set in a standby cluster.
	remote bool
	// promoted is set between a promotion and the next checkpoint.
	promoted bool
	// replayed is the replay position. Until the server accepts connections, only its WAL segment is known.
	replayed pgstate.LSN
	segment  string
}

// bypass makes the standby do without the archive for a while, starting with the call that is running.
func (g *archiveGate) bypass() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.close()
}

func (g *archiveGate) close() {
	g.until, g.call = g.clock()+bypassDuration, restoreCall{}
	g.set(true)
	g.pg.InterruptCommand(g.last.postmaster, postgres.RestoreCommand)
}

func (g *archiveGate) set(bypass bool) {
	if g.bypassed == pgstate.KnownBool(bypass) && !bypass { // a rewind may have ended a bypass
		return
	}
	if err := g.pg.BypassArchive(bypass); err != nil {
		g.Log.Debug("could not update the archive bypass file", zap.Error(err)) // calls are still interrupted
		return
	}
	g.bypassed = pgstate.KnownBool(bypass)
}

// observe ends a bypass that has expired, and starts one if restore_command hangs although the standby has something
// else to do.
func (g *archiveGate) observe(s recoveryState) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if s.promoted {
		g.pg.InterruptCommand(s.postmaster, postgres.CleanupCommand) // a restartpoint may have been in progress
	}
	if s.leader != g.last.leader {
		g.timeouts = 0
	}
	g.remoteArchive = s.recovering && (g.remoteArchive || s.remote)
	g.backedOff.Store(s.recovering && s.upstream && g.timeouts > 0)
	if !g.track(s) || !s.upstream && !s.unready {
		return
	}
	timeout := restoreTimeout
	if s.upstream {
		timeout = upstreamRestoreTimeout
	}
	if g.call.duration > max(timeout<<g.timeouts, 3*g.slowest) {
		g.timeouts++
		g.SetProblemsWhile("restore_command", whileServerUp, problem.New(problem.RestoreCommandSlow,
			"restore_command timed out and was interrupted; the standby alternates between the archive and other WAL sources").
			WithRemedy("check whether the command hangs or the archive is slow"))
		g.hung = g.call.duration
		g.close()
	}
}

// probed records the result of a test connection. When the upstream returns, the timeout starts again at its minimum.
func (g *archiveGate) probed(reachable bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	recovered := reachable && g.unreachable
	if recovered && g.last.upstream && g.promotion == 0 {
		g.slowest, g.timeouts = 0, 0
	}
	g.unreachable = !reachable
}

// track records the progress of the recovery, and reports whether restore_command is running outside a bypass.
func (g *archiveGate) track(s recoveryState) bool {
	now := g.clock()
	if s.postmaster == g.last.postmaster {
		s.replayed, s.segment = max(s.replayed, g.last.replayed), max(s.segment, g.last.segment)
	}
	advanced := s.recovering && (s.replayed > g.last.replayed || s.segment > g.last.segment)
	g.last = s
	switch {
	case s.recovering:
		g.streamingSince = 0
	case g.streamingSince == 0:
		g.streamingSince = now
	case now-g.streamingSince > bypassDuration: // a stream that fails at once does not count
		g.slowest = 0
		g.hung = 0
		g.timeouts = 0
		g.unreachable = false
		g.SetProblems("restore_command")
	}
	if now < g.until {
		if advanced {
			g.until = now + bypassDuration
		}
		return false
	}
	g.set(false)
	shell := 0
	if s.recovering {
		shell = g.pg.RunningCommand(s.postmaster, postgres.RestoreCommand)
	}
	if g.call.shell != 0 && shell != g.call.shell {
		g.hung = 0
		g.SetProblems("restore_command")
	}
	if advanced && (shell == 0 || shell != g.call.shell) {
		g.slowest, g.call.duration = max(g.slowest, g.call.duration), 0
	}
	if shell != 0 && shell != g.call.shell {
		g.call.since = now
	}
	if g.call.shell = shell; shell != 0 {
		g.call.duration = now - g.call.since
	}
	return shell != 0
}

// beginPromotion bypasses the archive if the standby's last WAL came from streaming. Otherwise the archive may have
// more, and is used until it hangs. The same applies to a standby cluster that has stopped streaming, because the
// archive is then its only way to get the remote cluster's last WAL, and to a standby that has the history file of a
// later timeline.
func (g *archiveGate) beginPromotion(postmaster int, o *postgres.Observation, laterTimeline bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.last.postmaster, g.promotion = postmaster, 0
	switch {
	case o.ReplayLSN <= o.ReceiveLSN && !g.remoteArchive && !laterTimeline || o.RestoreCommand == "":
		g.close()
	case g.hung >= max(restoreTimeout, 3*g.slowest):
		g.abandon(o.ReplayLSN)
	default:
		g.promotion, g.until = o.ReplayLSN, 0
		g.set(false)
	}
	g.pg.InterruptCommand(postmaster, postgres.CleanupCommand)
}

// continuePromotion is called repeatedly until the promotion has ended.
func (g *archiveGate) continuePromotion(replayed pgstate.LSN) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.promotion == 0 {
		g.until = g.clock() + bypassDuration
		return
	}
	s, timeout := g.last, restoreTimeout
	s.recovering, s.replayed = true, replayed
	if replayed > g.promotion {
		timeout = backlogRestoreTimeout
	}
	if g.track(s) && g.call.duration > max(timeout, 3*g.slowest) {
		g.abandon(replayed)
	}
}

func (g *archiveGate) abandon(replayed pgstate.LSN) {
	g.ReportEvent("promotion.without_archive", problem.New(problem.RestoreCommandSlow,
		"restore_command timed out, so this standby is promoted without any archived WAL after %s", replayed).
		WithRemedy("check whether the archive has later WAL, and recover its transactions on another server"))
	g.promotion = 0
	g.close()
}

// BeforePromotion runs pre_promote, and then keeps the archive from delaying the promotion.
func (s *Server) BeforePromotion(ctx context.Context) error {
	if err := s.serverRun.BeforePromotion(ctx); err != nil {
		return err
	}
	postmaster, _, _ := s.serverRun.fencer.Server()
	later := s.pg.WAL.LocalTimeline(s.serverRun.known().Local.Timeline)
	s.gate.beginPromotion(postmaster, s.facts.lastObservation(), later != 0)
	return nil
}

// observeArchive passes an observation to the gate, and adds the timeline numbers that are in use to it.
func (w *serverObserver) observeArchive(l *member.Observation) {
	s := recoveryState{postmaster: l.Postmaster}
	var reserved pgstate.Timeline
	promoting := false
	w.facts.With(func(f *Facts) {
		c := &f.Known.Cluster
		s.leader, reserved = c.Leader.ModRevision, max(c.LeaderEpoch.NextTimeline, f.Local.Timeline)
		s.recovering = l.Postmaster != 0 && f.Local.Signal && !f.Local.Streaming
		s.upstream = f.Upstream.ConnURL != "" && !f.Self.Tags.NoStream &&
			(f.Upstream.Name == c.Leader.Name || c.Leader.Present && f.Upstream.Name != f.Known.PreviousLeader)
		s.unready = l.Response == nil || f.Local.LSN == 0
		s.remote = f.Policy.StandbyCluster
		promoting = f.Job.Kind == election.JobPromote
	})
	if o := l.Response; o != nil && !l.Refused {
		s.replayed, s.promoted = o.ReplayLSN, o.Role == pgstate.RolePrimary && o.CheckpointTimeline != o.Timeline
		s.recovering = s.recovering && o.Role == pgstate.RoleStandby
	} else if s.recovering {
		const positionDigits = 16 // the end of a WAL file name, without the timeline
		if doing := w.pg.Processes.RecoveryActivity(l.Postmaster); len(doing) > positionDigits &&
			!strings.HasSuffix(doing, "history") {
			s.segment = doing[len(doing)-positionDigits:]
		}
	}
	if !promoting {
		w.gate.observe(s)
	}
	l.UsedTimeline = pgstate.Timeline(w.gate.archived.Load())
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
			s.gate.probed(err == nil)
		}
		return nil
	}
}

// archivedTimelineWork finds the timeline numbers that the next leader must skip because the archive has them.
func (s *Server) archivedTimelineWork(v *election.View) task.Work {
	restore := s.facts.CurrentSettings().recoveryConf(v)["restore_command"]
	known := max(v.Local.Timeline, v.Store.Cluster.LeaderEpoch.NextTimeline, pgstate.Timeline(s.gate.archived.Load()))
	if restore == "" || v.Local.Timeline == 0 {
		return nil
	}
	return func(ctx context.Context) error {
		if tl := s.pg.Archive.ArchivedTimeline(ctx, restore, known); tl != 0 {
			s.gate.archived.Store(uint32(tl))
			s.Log.Info("the WAL archive has a timeline that this cluster has not reserved; the next promotion skips it",
				zap.Uint32("timeline", uint32(tl)))
		}
		return nil
	}
}
