// Package agent connects a member (internal/member) to its environment. It observes the store, the local server, the
// peers and the clock, runs background tasks, and reports status and problems. It never decides which server may accept
// writes: every step toward a writable server requires a plan from the election package and a deadline armed in the
// fencer.
//
// Separate goroutines run the decision loop, renew the lease, watch the store, observe the local server, own the fencer
// connection and send heartbeats to the leader. Each job also has a goroutine. They share server.Facts, which one lock
// protects, and wake the decision loop after a change.
package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/agent/callback"
	"github.com/pgha/pgha/internal/agent/host"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/agent/peer"
	"github.com/pgha/pgha/internal/agent/server"
	"github.com/pgha/pgha/internal/agent/task"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/metric"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// storeTimeout limits one short write to the store. It does not affect any lease deadline.
const storeTimeout = member.StoreTimeout

// Options holds the dependencies of an Agent.
type Options struct {
	Config      *config.Config
	Store       dcs.Store
	Postgres    *postgres.Server
	Fencer      fencer.Options
	Peers       *client.Client
	Registry    prometheus.Registerer
	Log         *zap.Logger
	Version     string
	Incarnation string
	// Clock is the lease clock. If nil, CLOCK_BOOTTIME is used.
	Clock func() election.Instant
	// Reload rereads the local configuration file. ReloadNow requires it.
	Reload func() (*config.Config, error)
	// Restorer, if set, performs point-in-time recovery.
	Restorer interface {
		member.Restorer
		server.RestoreTarget
	}
	// Upgrader, if set, performs major upgrades.
	Upgrader member.Upgrader
	// MoveEtcd, if set, moves the leadership of an embedded etcd off this node.
	MoveEtcd func(context.Context) error
	// AvoidStore, if set, keeps the store's client from switching to the etcd cluster with this ID.
	AvoidStore func(clusterID uint64)
}

// Agent runs one cluster member.
type Agent struct {
	// OnSnapshot, if set before Run, receives each snapshot after it has been applied. It must not block.
	OnSnapshot func(dcs.Snapshot)

	opt     Options
	runtime host.Runtime
	// cancelRuntime cancels the context of runtime.
	cancelRuntime context.CancelFunc
	store         dcs.Store
	pg            *postgres.Server

	// m executes everything that concerns leadership. The rest of this package supports it.
	m     *member.Member
	facts server.Facts

	*journal.Tracker
	peers    *peer.Peers
	scripts  *callback.Runner
	server   *server.Server
	progress *server.Progress
	metrics  *metrics
	outcomes outcomes
	pause    pauseConfirmation

	restarts       *restarts
	duplicateNames *duplicateNames
	successions    *successions
	heartbeatLog   heartbeatLog
	wall           wallClock
	reads          readGate
	declared       *declared
	tasks          task.Runner
	roleChanges    *history.Tracker
	wasPaused      bool       // at the previous decision
	reloading      sync.Mutex // keeps an earlier ReloadNow from overwriting a later one

	published       atomic.Pointer[publication]
	firstReplay     atomic.Pointer[replaySample]
	publishedSignal chan struct{}

	// settled is closed once the agent has determined whether the fencer's token is still a valid leader lease.
	settled chan struct{}
}

// New returns an Agent with its saved state restored. Call Run to start it.
func New(o Options) (*Agent, error) {
	if o.Config == nil || o.Store == nil || o.Postgres == nil || o.Log == nil {
		return nil, errors.New("could not create agent: Config, Store, Postgres and Log are required")
	}
	a := assemble(context.Background(), o)
	if err := a.restore(); err != nil {
		a.cancelRuntime()
		return nil, err
	}
	a.restarts.next.Store(loadSchedule(o.Postgres.Options().StateDir, o.Log))
	a.publish()
	return a, nil
}

func (a *Agent) restore() error {
	return errors.Join(a.server.Restore(a.opt.Config), a.successions.load())
}

// assemble connects the components of an Agent without reading any saved state.
func assemble(ctx context.Context, o Options) *Agent {
	if o.Clock == nil {
		o.Clock = fencer.Now
	}
	a := &Agent{
		opt: o, store: o.Store, pg: o.Postgres, settled: make(chan struct{}), publishedSignal: make(chan struct{}, 1),
		roleChanges: history.NewTracker(),
	}
	runtimeCtx, cancel := context.WithCancel(ctx)
	a.runtime, a.cancelRuntime = host.New(runtimeCtx, o.Clock), cancel
	a.Tracker = journal.NewTracker(o.Log, o.Clock, a.wake)
	a.progress = &server.Progress{Clock: o.Clock}
	a.scripts = &callback.Runner{
		Runtime: a.runtime, Tracker: a.Tracker, Run: o.Postgres.RunCommand, Scope: o.Config.Scope,
		Role:     a.publishedRole,
		Commands: func() config.Callbacks { return a.facts.CurrentSettings().Effective.Callbacks },
	}
	a.peers = &peer.Peers{
		Tracker: a.Tracker, Client: o.Peers, Heartbeat: peer.NewLeaderHeartbeat(o.Peers, o.Config.Name),
		Scope: o.Config.Scope,
		View:  a.view, FailsafeCall: a.failsafeCall,
		Promised: func(responses []client.FailsafeResult) {
			a.facts.With(func(f *server.Facts) { recordMemberPositions(f, responses) })
		},
		ShutDown: func() { a.scripts.Notify(a.scripts.ShutDown()...) },
	}
	a.server = server.New(server.Options{
		Runtime: a.runtime, Tracker: a.Tracker, Postgres: o.Postgres, Facts: &a.facts, Callbacks: a.scripts,
		Progress: a.progress, Store: o.Store, Restore: o.Restorer,
		Fencer: o.Fencer, Hello: fencer.Hello{Name: o.Config.Name, Incarnation: o.Incarnation}, View: a.view,
		Describe: a.encodeMemberKey,
	})
	a.restarts = &restarts{
		Tracker: a.Tracker,
		pg:      o.Postgres,
		state:   a.State,
		publish: a.publish,
		restart: a.restartNow,
	}
	a.duplicateNames = &duplicateNames{
		Tracker: a.Tracker, client: o.Peers, name: o.Config.Name, incarnation: o.Incarnation,
		written: a.facts.MemberKeyRevision, stop: a.facts.StopUnlessPaused,
		// the lease may have expired while the host was suspended
		isLeader: func() bool { lease, _ := a.m.LeaderLease(); return lease.Held() && a.Now() < lease.ExpiresAt() },
	}
	a.successions = newSuccessions(a)
	a.declared = &declared{
		Tracker: a.Tracker, settings: a.facts.CurrentSettings, snapshot: a.facts.StoreSnapshot, store: a.storeConfig,
	}
	reporter := &reporter{
		Tracker: a.Tracker, scripts: a.scripts, progress: a.progress, outcomes: &a.outcomes, publish: a.publish,
	}
	a.m = a.facts.NewMember(member.Options{
		Name: o.Config.Name, Incarnation: o.Incarnation, Runtime: a.runtime, Store: store{o.Store}, Server: a.server,
		Peers: a.peers, Restorer: o.Restorer, Upgrader: o.Upgrader,
		Reporter: reporter, Hooks: a, Log: o.Log, RenewalOffset: renewalOffset(o.Config), Extended: a.signalChange,
	})
	a.metrics = newMetrics(o.Registry, o.Version, &a.m.Count)
	reporter.metrics = a.metrics
	if o.Registry != nil {
		o.Registry.MustRegister(metric.Collector(a.collectProblems))
	}
	a.server.Attach(a.m, a.metrics)
	a.peers.UnresponsiveLeader, a.peers.Heartbeat.OnResponse = a.m.UnresponsiveLeader, a.m.RecordHeartbeat
	a.m.Fencer.Lacks = fencerRequirements(o.Config)
	a.m.Fencer.Watchdog = func(ttl time.Duration) fencer.Watchdog { return watchdogOf(o.Config.Watchdog, ttl) }
	a.facts.Clock = o.Clock
	a.tasks = task.Runner{Runtime: a.runtime, Tracker: a.Tracker, Steps: a.m, Tasks: a.allTasks()}
	return a
}

// SetStopHooks installs the hooks for planned stops. It must be called before Run.
func (a *Agent) SetStopHooks(h member.StopHooks) { a.m.SetStopHooks(h) }

// Run blocks until ctx is canceled or a graceful stop (see Stop) has shut down the server. Canceling ctx leaves the
// server and the fencer running.
func (a *Agent) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	defer context.AfterFunc(ctx, a.cancelRuntime)()
	a.reportConfig(a.opt.Config)
	a.scripts.CheckPrivileges(a.facts.CurrentSettings().Effective)
	g.Go(func() error { return a.server.KeepFencerConnected(ctx) })
	g.Go(func() error { return a.watchStore(ctx) })
	g.Go(func() error { return a.afterFencer(ctx, a.keepLease) })
	g.Go(func() error { return a.afterFencer(ctx, a.m.KeepObserving) })
	checkProgress := func(ctx context.Context) error { return a.m.KeepCheckingProgress(ctx, a.server.StallProbe()) }
	g.Go(func() error { return a.afterFencer(ctx, checkProgress) })
	g.Go(func() error { return a.m.KeepHeartbeat(ctx) })
	g.Go(func() error { return a.m.KeepCheckingNetwork(ctx, peer.CheckNetwork) })
	g.Go(func() error { return a.successions.keepDelivering(ctx) })
	g.Go(func() error { return a.m.Decide(ctx) })
	err := g.Wait()
	a.cancelRuntime()
	a.runtime.Wait()
	if errors.Is(err, errStopped) || errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// afterFencer calls do after the first successful connection to the fencer.
func (a *Agent) afterFencer(ctx context.Context, do func(context.Context) error) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-a.server.FencerReached:
		return do(ctx)
	}
}

func (a *Agent) keepLease(ctx context.Context) error {
	return a.m.KeepLease(ctx, func() { close(a.settled) })
}

// errStopped makes Run return after a graceful stop.
var errStopped = errors.New("stopped")

// Stop requests a graceful stop: the agent shuts down the server and releases the leader key, and then Run returns.
func (a *Agent) Stop() {
	a.facts.With(func(f *server.Facts) { f.RequestStop(f.Clock()) })
	a.wake()
}

// ReloadNow rereads and applies the local configuration file. On error the previous configuration remains in effect.
func (a *Agent) ReloadNow() error {
	a.reloading.Lock()
	defer a.reloading.Unlock()
	c, err := a.opt.Reload()
	if err != nil {
		a.SetProblems("configuration file", problem.New(problem.ConfigFileInvalid,
			"could not reload the configuration file, so the previous settings remain: %s",
			strings.ReplaceAll(err.Error(), "\n", "; ")).
			WithRemedy("correct the file and run pghactl reload"))
		return fmt.Errorf("could not reload the configuration file, so the previous settings remain in effect: %w", err)
	}
	a.facts.Reload(c)
	a.Log.Info("reloaded the configuration file")
	a.reportConfig(c)
	a.publish() // a client that waits for the reload must not see the state from before it
	a.wake()
	return nil
}

// ReportProgress describes the current step of the running job. done and total are in bytes.
func (a *Agent) ReportProgress(step string, done, total int64) {
	a.server.ReportProgress(step, done, total)
}

// wake triggers the decision loop. It never blocks.
func (a *Agent) wake() { a.m.Wake() }

// The member calls the agent's hooks in every iteration of the decision loop.
var _ member.Hooks = (*Agent)(nil)

// Decided reports a plan in the log, the journal and the callbacks before the member executes it.
func (a *Agent) Decided(v *election.View, p *election.Plan) {
	a.detectClockStep()
	a.recordDecision(v, explainFailsafe(v, *p))
	a.observeEvents(v, p)
	a.logHeartbeat(v, p)
	a.scripts.Notify(a.scripts.WithoutJob(v, p)...)
	a.tasks.Begin(v, true)
}

// AfterActions runs after the member has started a plan. It reconciles background state and returns the time until the
// next scheduled restart or postponed task (0 if none). A non-nil error makes the agent exit.
func (a *Agent) AfterActions(ctx context.Context, v *election.View, p *election.Plan) (time.Duration, error) {
	a.reconcile(v)
	a.metrics.loop(a.Now()-v.Now, p.Actions)
	soon := a.restarts.until(time.Now())
	if routine := a.tasks.RoutineIn(); routine > 0 {
		soon = min(cmp.Or(soon, routine), routine)
	}
	return soon, a.exitReason(ctx, v, *p)
}

// reconcile updates the problems and callbacks that depend on v, and starts the tasks that are due.
func (a *Agent) reconcile(v *election.View) {
	a.server.ReportSlots(v)
	a.server.ReconcileStandbySlots(v)
	a.scripts.Notify(a.scripts.FoundRunning(v)...)
	a.server.ReportBlockedCommits(v)
	a.server.ReportHealth(v)
	a.Expire(v)
	a.tasks.Begin(v, false)
}

// publishStopped publishes the stopped state. The member key remains until its lease expires (row H-233).
func (a *Agent) publishStopped(ctx context.Context, v *election.View) {
	storeDown := false
	a.facts.With(func(f *server.Facts) { storeDown = f.StoreErr() != "" })
	if v.Lease == 0 || storeDown {
		return
	}
	wctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	value := dcs.EncodeMember(a.memberData(a.State(), v))
	if _, err := a.store.Apply(wctx, dcs.PutMember(v.Self.Name, v.Lease, value)); err != nil {
		a.Log.Warn("could not publish the stopped state to the consensus store", zap.Error(err))
	}
}

// etcdLeaderCheckInterval is how often the leader checks whether the etcd leader is on the same node.
const etcdLeaderCheckInterval = 30 * time.Second

// recordDecision adds a decision to the journal and the log, unless it repeats the previous one.
func (a *Agent) recordDecision(v *election.View, p election.Plan) {
	if !a.Journal.Add(v, p) {
		return
	}
	a.metrics.decision(p)
	fields := []zap.Field{
		zap.String("rule", string(p.Rule)), zap.String("reason", p.Reason),
		zap.String("role", v.Local.Role.String()), zap.Uint32("timeline", uint32(v.Local.Timeline)),
		zap.Stringer("lsn", v.Local.LSN),
	}
	if own := v.LeaderLease; own.Held() { // failsafe promises extend the lease
		fields = append(fields, zap.Duration("lease_remaining", max(own.Sent, own.Promised)+own.TTL-v.Now))
	}
	if p.Change != "" {
		fields = append(fields, zap.String("change", p.Change))
	}
	switch {
	case p.Rule == "guard.refused":
		a.metrics.GuardRefused()
		a.Log.Error("safety guard rejected the agent's plan; this is a bug in pgha, please report it", fields...)
	case p.Rule == ruleFailsafe:
		a.Log.Warn(
			"failsafe mode: the consensus store is unreachable; the primary keeps running while all members respond",
			fields...,
		)
	case p.Problem:
		a.Log.Warn("decision changed", fields...)
	default:
		a.Log.Info("decision changed", fields...)
	}
}

// view returns the current input of the decision rules.
func (a *Agent) view() *election.View {
	v := new(election.View)
	a.m.View(v)
	return v
}

// name returns the member name.
func (a *Agent) name() string { return a.opt.Config.Name }

// renewalOffset returns a random offset for stores that keep all leases in one document. Members on one machine share
// the clock, so their renewals would otherwise coincide and conflict.
func renewalOffset(c *config.Config) time.Duration {
	if c.Store().IsEtcd() {
		return 0
	}
	return rand.N(time.Minute) //nolint:gosec // not a secret
}

// SetMayArchive installs postgres.ConfigSpec.MayArchive. It must be called before Run.
func (a *Agent) SetMayArchive(mayArchive func(command string) bool) {
	a.server.SetMayArchive(mayArchive)
}

// Reconfigure schedules a rewrite of PostgreSQL's configuration files. It does not block.
func (a *Agent) Reconfigure() {
	a.facts.With(func(f *server.Facts) { f.InvalidateConfig() })
	a.wake()
}

// SetBackupSource installs the source of replicas and new clusters in a repository. It must be called before Run.
func (a *Agent) SetBackupSource(b server.BackupSource) { a.server.SetBackupSource(b) }

// SetDamageReporter sets the function that reports a damaged clone source. It must be called before Run.
func (a *Agent) SetDamageReporter(report server.DamageReporter) { a.server.SetDamageReporter(report) }

// allTasks returns the background tasks of the agent, including those of its server.
func (a *Agent) allTasks() []*task.Task {
	always := task.Always()
	leading := task.Scope{
		Name:   "while this member is the leader",
		Active: func(v *election.View) bool { return v.LeaderLease.Held() },
	}
	all := append(a.server.Tasks(), []*task.Task{
		{Step: task.Named("run the scheduled restart"), While: always, Timeout: restartTaskLimit, Due: a.restarts.work},
		a.confirmPauseTask(),
		{Step: task.Named("apply declared settings"), While: leading, Timeout: storeTimeout, Due: a.declared.work},
		{Step: task.Named("count the servers"), While: leading, Timeout: storeTimeout, Due: a.countServers},
		{
			Step:  task.Named("check for a duplicate member name"),
			While: always, Timeout: 2 * duplicateProbeTimeout, Due: a.duplicateNames.work,
		},
		{Step: task.Named("save the history of stores"), While: always, Timeout: storeTimeout, Due: a.successions.saveWork},
		{
			Step:  task.Named("publish the notices for lost members"),
			While: leading, Interval: time.Second, Timeout: storeTimeout, Due: a.successions.publishWork,
		},
		{
			Step:  task.Quiet("check whether the cluster has continued in another store"),
			While: always, Interval: time.Second, Timeout: successionQueryTimeout, Due: a.successions.queryWork,
		},
	}...)
	// the etcd leader must not stay on the primary's node (docs/development/proofs.md, hazard 20)
	if a.opt.MoveEtcd != nil {
		all = append(all, &task.Task{
			Step:  task.Named("move the etcd leader off this node"),
			While: leading, Interval: time.Second, Timeout: 3 * storeTimeout,
			Due: a.etcdLeaderCheck(), Routine: true,
		})
	}
	return all
}

// etcdLeaderCheck returns the Due function of the task that calls MoveEtcd. It runs after each election of the cluster
// or of etcd, and periodically in case that attempt has failed.
func (a *Agent) etcdLeaderCheck() func(*election.View) task.Work {
	type leaders struct{ epoch, raftTerm uint64 }
	var checked leaders
	var next election.Instant
	return func(v *election.View) task.Work {
		current := leaders{epoch: v.Store.Cluster.LeaderEpoch.Epoch}
		current.raftTerm = a.m.RaftTerm()
		if current == checked && v.Now < next {
			return nil
		}
		checked, next = current, v.Now+etcdLeaderCheckInterval
		return a.opt.MoveEtcd
	}
}

// Settings returns the local and the dynamic configuration in effect. The caller must not modify them.
func (a *Agent) Settings() *server.Settings { return a.facts.CurrentSettings() }

// View returns the current input of the decision rules. The caller must not modify its slices.
func (a *Agent) View() *election.View { return a.view() }

// QueryFencer returns an error if the fencer does not respond. A standby sends it no requests, so the agent does not
// otherwise notice that.
func (a *Agent) QueryFencer(ctx context.Context) error { return a.m.Fencer.Refresh(ctx) }

// StoreSnapshot returns the last known content of the store, in which the records of operations may be out of date.
func (a *Agent) StoreSnapshot() dcs.Snapshot { return a.facts.StoreSnapshot() }

// RoutineIn returns how much longer a leader change postpones routine work, or zero.
func (a *Agent) RoutineIn() time.Duration { return a.tasks.RoutineIn() }

// watchdogOf returns the watchdog settings for a leader lease with the given TTL (rows C-125 to C-128). As in Patroni,
// automatic mode uses the device only if the PostgreSQL user can write to it, so that a host is never reset
// unexpectedly.
func watchdogOf(c config.Watchdog, ttl time.Duration) fencer.Watchdog {
	if c.Mode == config.WatchdogOff || c.Mode == config.WatchdogAutomatic && unix.Access(c.Device, unix.W_OK) != nil {
		return fencer.Watchdog{}
	}
	margin := election.MarginFloor(ttl)
	timeout := ttl - max(c.SafetyMargin, margin)
	if c.SafetyMargin < 0 || timeout < ttl/2 {
		timeout = ttl / 2
	}
	return fencer.Watchdog{
		// Half of the margin is reserved for clock drift.
		Device: c.Device, Timeout: max(2*time.Second, timeout.Truncate(time.Second)), After: margin / 2,
		Testing: c.Driver == "testing",
	}
}

// fencerRequirements returns a function that describes the first requirement of c that the fencer does not meet, or
// returns "" if it meets all. armed means that the fencer holds a token, so the watchdog should be armed too. The
// result is nil if c requires nothing.
func fencerRequirements(c *config.Config) func(st fencer.State, armed bool) string {
	netFence, device := c.Pgha.NetworkFence == config.NetworkFenceRequired, ""
	if c.Watchdog.Mode == config.WatchdogRequired {
		device = c.Watchdog.Device
	}
	if !netFence && device == "" {
		return nil
	}
	return func(st fencer.State, armed bool) string {
		if netFence && !st.NetFence.Available() {
			return "its fencer cannot set up the network fence (pgha.network_fence: required)"
		}
		if device == "" || st.Policy == fencer.PolicyObserve {
			return ""
		}
		if err := unix.Access(device, unix.W_OK); err != nil {
			return fmt.Sprintf("its operating system user cannot write to %s: %v (watchdog.mode: required)",
				device, err)
		}
		if armed && !st.Watchdog {
			return fmt.Sprintf("its fencer could not arm %s; see the fencer's log (watchdog.mode: required)", device)
		}
		return ""
	}
}
