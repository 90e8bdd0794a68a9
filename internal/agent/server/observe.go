package server

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

const (
	observeTimeout = 3 * time.Second
	readyTimeout   = 500 * time.Millisecond
)

// serverObserver observes the local server.
type serverObserver struct {
	*journal.Tracker
	pg      *postgres.Server
	facts   *Facts
	limiter *restoreLimiter

	directory directoryObserver
	restarts  restartDetector
	libraries *libraryCheck

	naming   chan struct{} // holds a token while the data ID is being read or written
	observed broadcaster   // signaled after each observation
	// silentSince is the start of the first observation to which the server has not responded, or zero.
	silentSince atomic.Int64
	// strayTarget is the postmaster to which election.Local.StrayTarget applies.
	strayTarget atomic.Int64
}

func newServerObserver(t *journal.Tracker, pg *postgres.Server, f *Facts) *serverObserver {
	w := &serverObserver{Tracker: t, pg: pg, facts: f, naming: make(chan struct{}, 1)}
	w.directory = directoryObserver{
		pg:               pg.Bootstrap,
		dir:              pg.Data,
		hasStandbySignal: pg.Config.HasStandbySignal,
		facts:            f,
	}
	w.restarts = restartDetector{Tracker: t, pg: pg.Processes, resetID: pg.Data.ResetID, facts: f}
	w.limiter = &restoreLimiter{Tracker: t, pg: pg.RecoveryCommands, clock: func() election.Instant { return f.Clock() }}
	w.libraries = &libraryCheck{Tracker: t, pg: pg, lastObservation: f.lastObservation}
	w.observed.init()
	return w
}

// Observe inspects the data directory and queries the server. The returned function must be called with the lock held.
func (w *serverObserver) Observe(ctx context.Context, l *member.Observation) (complete func()) {
	var optime pgstate.LSN
	w.facts.With(func(f *Facts) {
		optime = f.Known.Cluster.Status.Optime
		w.silentSince.CompareAndSwap(0, int64(f.Clock()))
	})
	l.Data, l.DataDetail = w.directory.dataState()
	if l.Data == election.DataPartial {
		l.OfCluster, l.NewCluster = w.directory.unfinishedKind()
	}
	if l.Postmaster != 0 {
		w.queryServer(ctx, l)
	}
	responding := l.Response != nil && !l.Refused
	if responding && l.Data == election.DataUnreadable {
		l.Data, l.DataDetail = election.DataCluster, "" // for example EMFILE; a responding server has its data
	}
	// A restore script may run its own server. The data is partial until it finishes.
	noKnownPostmaster := l.Postmaster == 0 && !l.Dying
	l.UnknownServer = noKnownPostmaster && l.Data == election.DataCluster && w.pg.Data.Running()
	if l.UnknownServer {
		w.restarts.unknownServer.Store(true)
	}
	if l.Data == election.DataCluster && (l.Postmaster != 0 || !l.Dying) {
		l.DataID = w.dataID(l.Postmaster)
		if l.Response == nil {
			w.readControl(l)
		}
	}
	w.recordAddress(l.Postmaster, responding)
	w.observeArchive(l)
	damage := describeDamage(w.pg.Data.Damage())
	return func() {
		l.Damage = damage
		w.facts.complete(l, responding)
		w.facts.Optime = optime
		if l.Response != nil || l.Postmaster == 0 {
			w.silentSince.Store(0)
		}
		w.observed.wake()
	}
}

// complete adds stored facts to an observation and saves the parts that are reported. The caller must hold the lock.
func (f *Facts) complete(l *member.Observation, responding bool) {
	now, o := f.Clock(), postgres.Observation{}
	if l.Response != nil {
		o = *l.Response
	}
	if !responding || o.StartupWait != "RestoreCommand" {
		f.RestoreSince = 0
	} else if f.RestoreSince == 0 {
		f.RestoreSince = now
	}
	if f.RestoreSince == 0 || o.ReplayLSN != f.Restored.at {
		f.Restored = ReplayStall{o.ReplayLSN, now}
	}
	if f.RestoreSince != 0 {
		l.RestoringSince = max(f.RestoreSince, f.Restored.Since)
	}
	l.Members = f.saved.members
	if now-f.slots.spaceAt < walSpaceAge {
		l.WALSpace = f.slots.space
	}
	l.WALSpace.Segment = f.slots.segment
	if len(f.RawConfig) > 0 { // otherwise the configured slots are unknown
		l.SlotsCreated, l.SlotsCopied = f.slots.created, f.slots.copied
	}
	f.ObserveSlots(l, now)
	l.SlotsMoved = l.SlotsMoved || f.archiveMoved() // standbys advance their slots up to that position
	f.Observation = o
}

// dataID returns the ID of this copy of the data, or "", in which case it cannot vote. The call can write to disk, so
// it has a timeout: a leader whose observations hang would never step down.
func (w *serverObserver) dataID(postmaster int) string {
	t := time.NewTimer(observeTimeout)
	defer t.Stop()
	select {
	case w.naming <- struct{}{}:
	case <-t.C:
		return ""
	}
	found := make(chan string, 1)
	go func() {
		id, _ := w.pg.Data.CachedID(postmaster)
		<-w.naming
		found <- id
	}()
	select {
	case id := <-found:
		return id
	case <-t.C:
		return ""
	}
}

// queryServer queries a server whose postmaster is running.
func (w *serverObserver) queryServer(ctx context.Context, l *member.Observation) {
	octx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	o, err := w.pg.Status.Observe(octx)
	w.SetProblemsWhile("postgresql", whileServerUp, refusalProblems(err, w.facts.isVoter())...)
	if err != nil {
		w.diagnose(ctx, err, l)
		return
	}
	l.Response = &o
	l.ShuttingDown, l.StrayTarget = w.pg.Processes.Stopping(), w.strayTarget.Load() == int64(l.Postmaster)
	checked := w.libraries.of(l.Postmaster)
	l.Libraries, l.StreamFailure = checked.libraries, checked.stream
	var names postgres.MemberNames
	managed := false
	w.facts.With(func(f *Facts) { names, managed = postgres.MemberNamesOf(f.Known.Cluster.KnownNames()), f.Managed() })
	names.ResolveSenders(&o)
	l.AmbiguousNames, l.Unsure = w.observeSenders(&o)
	if o.Role == pgstate.RoleStandby {
		l.Relaxed = w.pg.Config.Relaxed()
	}
	w.restarts.detectRestart(o, l.Adopted)
	if o.Role == pgstate.RoleStandby && o.WalReceiver == nil {
		if wal, err := w.pg.WAL.WALTimeline(max(o.ReceiveLSN, o.ReplayLSN)); err == nil {
			o.Timeline = max(o.Timeline, wal) // the timeline of the WAL at its position
		}
	}
	// An error leaves the setting unknown, and no decision depends on an unknown setting.
	l.Sync, _ = w.pg.Sync.SyncNow(o)
	if managed { // otherwise it is compared with the user's own setting
		l.Sync.Setting = names.ResolveSetting(l.Sync.Setting)
	}
	w.examinePause(octx, o, &l.Local)
}

// diagnose determines the state of a server whose query failed.
func (w *serverObserver) diagnose(ctx context.Context, err error, l *member.Observation) {
	l.Response = w.observeRefusing(ctx, err)
	if l.Response != nil {
		l.Refused = true
		return
	}
	pm, _ := w.pg.Data.ReadPIDFile() // the next observation tries again
	l.Isolated = pm.PID == l.Postmaster && pm.SocketDir == postgres.IsolatedSocketDir
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	l.Ready, _ = w.pg.Status.Ready(ctx)
	if l.Ready == postgres.ShuttingDown &&
		!errors.Is(err, postgres.ErrNotRunning) {
		l.Ready = postgres.ReadyUnknown
	}
}

// readControl reads pg_control and the signal file of a server that does not respond.
func (w *serverObserver) readControl(l *member.Observation) {
	l.Signal = w.pg.Config.HasStandbySignal()
	c, err := w.pg.Data.Control()
	if err != nil {
		l.DataDetail = err.Error()
		return
	}
	l.Control = &c
}

// examinePause determines why a standby's replay is paused: insufficient settings, which a restart fixes, or an
// operator's request, which is respected. It also reports delayed replay, during which PostgreSQL starts no new WAL
// receiver, for example after a failover.
func (w *serverObserver) examinePause(ctx context.Context, o postgres.Observation, l *election.Local) {
	if o.Role != pgstate.RoleStandby || o.ReplayPaused != "paused" {
		if why, remedy := replayWaits(o); why != "" {
			w.SetProblemsWhile("replay", whileServerUp, problem.New(problem.ReplayDelayed,
				"this standby reconnects only after it has replayed its WAL, and replay waits for %s", why).
				WithRemedy("%s; no reinit is needed", remedy))
			return
		}
		w.SetProblems("replay")
		return
	}
	var err error
	l.InsufficientSettings, err = w.pg.Status.InsufficientSettings(ctx)
	switch {
	case l.InsufficientSettings != "":
		w.SetProblemsWhile("replay", whileServerUp, problem.New(problem.ReplayPaused,
			"PostgreSQL has paused WAL replay because the primary has a larger %s", l.InsufficientSettings).
			WithRemedy("the agent restarts this standby; in maintenance mode, run pghactl restart"))
	case w.facts.restoring():
		w.SetProblems("replay") // resuming would end recovery
	case err == nil:
		w.SetProblemsWhile("replay", whileServerUp, problem.New(problem.ReplayPaused,
			"WAL replay was paused by pg_wal_replay_pause(): this standby serves stale data and cannot follow a new leader").
			WithRemedy(problem.InPsql+"SELECT pg_wal_replay_resume();"))
	}
}

// replayWaits returns what holds up the replay of a standby that is not connected, and how to end that, or "".
func replayWaits(o postgres.Observation) (why, remedy string) {
	switch {
	case o.WalReceiver != nil && o.WalReceiver.Status != "waiting":
		return "", ""
	case o.StartupWait == "RecoveryApplyDelay":
		return "recovery_min_apply_delay", "this is normal after a restart or a change of the leader"
	case strings.HasPrefix(o.StartupWait, "RecoveryConflict"):
		return "sessions with a recovery conflict (max_standby_streaming_delay)",
			"end the oldest transactions in this standby's pg_stat_activity"
	}
	return "", ""
}

// broadcaster wakes all goroutines that wait for the next observation.
type broadcaster struct {
	mu sync.Mutex
	ch chan struct{}
}

func (b *broadcaster) init() { b.ch = make(chan struct{}) }

func (b *broadcaster) wait() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.ch
}

func (b *broadcaster) wake() {
	b.mu.Lock()
	defer b.mu.Unlock()
	close(b.ch)
	b.ch = make(chan struct{})
}

// observeRefusing returns an observation from the files of a server that responds with an error, or nil for other
// errors or if the files are insufficient. Such a server is running: it is configured, serves clients, and can be the
// leader.
func (w *serverObserver) observeRefusing(ctx context.Context, err error) *postgres.Observation {
	if _, refused := postgres.Refusal(err); !refused {
		return nil
	}
	var reached pgstate.LSN
	w.facts.With(func(f *Facts) { reached = f.Local.LSN })
	o, err := w.pg.WAL.ObserveFiles(ctx, reached)
	if err != nil {
		w.Log.Debug("PostgreSQL rejects the agent's query, and its WAL position could not be read from its files",
			zap.Error(err))
		return nil
	}
	return &o
}

// refusalProblems returns a problem if err is an error response from PostgreSQL. It is critical on a voter, because a
// vote needs a query.
func refusalProblems(err error, voter bool) []problem.Problem {
	why, refused := postgres.Refusal(err)
	if !refused {
		return nil
	}
	p := problem.New(problem.AgentLoginFailed,
		"could not query PostgreSQL, so replication slots and synchronous standbys are not updated: %s", why)
	if voter {
		p = problem.New(problem.AgentLoginFailed,
			"could not query PostgreSQL, so a failover that needs this standby's vote cannot complete: %s", why).
			WithSeverity(problem.Critical)
	}
	return []problem.Problem{
		p.WithRemedy("make sure that postgresql.authentication.superuser can log in on the local address"),
	}
}

// NextObservation returns a channel that is closed when the next observation of the server is complete.
func (w *serverObserver) NextObservation() <-chan struct{} { return w.observed.wait() }

// directoryObserver determines the state of the data directory.
type directoryObserver struct {
	pg               initializer
	dir              dataDirectory
	hasStandbySignal func() bool
	facts            *Facts
}

// dataDirectory is the part of datadir.Dir that directoryObserver uses.
type dataDirectory interface {
	State() (datadir.State, error)
	DescribeConflict(clone bool) string
	Unfinished() (*datadir.Marker, error)
	Control() (wal.ControlData, error)
}

// initializer is the part of postgres.Bootstrap that completes a bootstrap.
type initializer interface {
	Options() postgres.Options
	FinishInit() error
}

func (w *directoryObserver) dataState() (election.DataState, string) {
	st, err := w.dir.State()
	detail := ""
	if err != nil {
		detail = err.Error()
	}
	switch st {
	case datadir.Missing, datadir.Empty:
		made := false
		w.facts.With(func(f *Facts) { made = f.Known.Cluster.Initialize.State == election.BootstrapDone })
		if why := w.dir.DescribeConflict(made); why != "" && !w.hadData() {
			return election.DataForeign, why
		}
		return election.DataEmpty, detail
	case datadir.Cluster:
		return election.DataCluster, detail
	case datadir.Partial:
		if w.finishIfPublished() {
			return election.DataCluster, detail
		}
		return election.DataPartial, detail
	case datadir.Foreign:
		return election.DataForeign, w.dir.DescribeConflict(false)
	default:
		return election.DataUnreadable, detail
	}
}

// hadData reports whether this member has run a server on its data directory before. In that case, data in neighboring
// directories is not a configuration mistake.
func (w *directoryObserver) hadData() bool {
	_, err := os.Stat(filepath.Join(w.pg.Options().StateDir, upstreamFile))
	return err == nil
}

// unfinishedKind reports which operation left the directory unfinished.
func (w *directoryObserver) unfinishedKind() (aCopy, newCluster bool) {
	mark, err := w.dir.Unfinished()
	if err != nil || mark == nil {
		return false, false
	}
	return mark.Operation == datadir.OpClone || mark.Operation == datadir.OpRewind, mark.Operation == datadir.OpInit
}

// finishIfPublished completes a bootstrap whose cluster is published but whose directory is still marked unfinished.
// That happens if the agent died or etcd's response was lost between the two steps.
func (w *directoryObserver) finishIfPublished() bool {
	var job election.Job
	var in election.Initialize
	w.facts.With(func(f *Facts) { job, in = f.Job, f.Known.Cluster.Initialize })
	if job.Kind == election.JobBootstrap {
		return false
	}
	mark, err := w.dir.Unfinished()
	if err != nil || mark == nil || mark.Operation != datadir.OpInit {
		return false
	}
	c, err := w.dir.Control()
	if err != nil || c.State != wal.ShutDown && !(w.hasStandbySignal() && c.SystemID == mark.SystemID) {
		return false
	}
	if in.State != election.BootstrapDone || in.SystemID != strconv.FormatUint(c.SystemID, 10) {
		return false
	}
	return w.pg.FinishInit() == nil
}

// restartDetector detects starts of the server that the agent did not request.
type restartDetector struct {
	*journal.Tracker
	pg      restartedServer
	resetID func() error // gives the data directory a new ID
	facts   *Facts

	unknownServer atomic.Bool // the last observation found a server that the fencer did not start
}

// restartedServer is the part of postgres.Processes that restartDetector uses.
type restartedServer interface {
	Options() postgres.Options
	CrashReason(path string, runs bool) string
}

// detectRestart detects a crash restart under the same postmaster, and a start outside pgha. Both bypass RepairWAL, so
// a standby may then report less WAL than it has acknowledged. Its data ID is reset, which invalidates its vote. A
// standby can restart in this way during a pause.
func (w *restartDetector) detectRestart(o postgres.Observation, adopted bool) {
	var before postgres.Incarnation
	now := o.Incarnation()
	w.facts.With(func(f *Facts) {
		before = f.lastResponse.Incarnation()
		f.setLastResponse(o)
	})
	known := before.Checkpointer != 0 && now.Checkpointer != 0
	restarted := known && !before.Start.Equal(now.Start)
	external := adopted && (w.unknownServer.Load() || restarted)
	w.unknownServer.Store(false)
	switch {
	case external:
		w.ReportEvent("server.started_externally", problem.New(problem.PostgresControlledExternally,
			"PostgreSQL was started outside pgha; the agent now manages it").
			WithRemedy("disable any other service that starts this server"))
	case !known || before.Checkpointer == now.Checkpointer || !before.Start.Equal(now.Start):
		return
	default:
		cause := cmp.Or(w.pg.CrashReason(logFile(w.pg.Options()), true), "cause unknown")
		w.ReportEvent("server.restarted", problem.New(problem.PostgresRestarted,
			"PostgreSQL restarted after a crash, which ended all sessions: %s",
			cause).WithRemedy("check PostgreSQL's log"))
	}
	if o.Role != pgstate.RoleStandby {
		return
	}
	if err := w.resetID(); err != nil {
		w.Log.Error("could not reset the data ID after an unexpected restart; check that the state directory is "+
			"writable", zap.Error(err))
	}
}
