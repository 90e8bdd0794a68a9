package member

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/fencer"
)

// Timeouts for requests to the fencer. None of them affects the fencer's deadline.
const (
	// FencerTimeout bounds a short request.
	FencerTimeout = 2 * time.Second
	// fencerStartTimeout is longer, because the fencer syncs files and starts a program before it responds.
	fencerStartTimeout = 10 * time.Second
	// minFencerTimeout is the minimum time that a renewal waits for the fencer.
	minFencerTimeout = 300 * time.Millisecond
	// recheckInterval is how often the fencer's state is queried while the server is starting or stopping.
	recheckInterval = time.Second
)

// policyUnknown means that the last SetPolicy request may or may not have been applied.
const policyUnknown fencer.Policy = "unknown"

var errNoFencer = errors.New("the fencer is not connected")

// ErrMayNotLead is returned when the fencer lacks a capability that the configuration requires of a leader.
var ErrMayNotLead = errors.New("this member is not allowed to become the leader")

// Fencer is the connection to the fencer process and the state that it last reported. That state changes only
// under the member's lock. Exported methods that merely read it may be called with or without that lock.
type Fencer struct {
	lock                  *stateLock
	rt                    runtime
	log                   logger
	wakeup, observeSignal Signal // shared with the Member
	// Lacks describes a capability that the configuration requires and the fencer lacks, or returns "". armed is true
	// right after the fencer received a token. Nil means that nothing is required.
	Lacks func(st fencer.State, armed bool) string
	// Watchdog returns the watchdog settings for a leader lease. Nil means no watchdog.
	Watchdog func(ttl time.Duration) fencer.Watchdog

	// mu guards client, state, dying and starting against readers that do not hold the member's lock. It is taken last.
	mu     sync.Mutex
	client FencerClient // nil while disconnected
	state  fencer.State
	// dying is set when the postmaster has exited but other server processes may remain.
	dying bool
	// startUnconfirmed is set when a start request got no response. Events received since may predate the start.
	startUnconfirmed bool
	// starting is set while a start request is in flight.
	starting bool
	// exited and downed are the PIDs in the last EventExited and EventDown. An event can overtake the response to its
	// start request, or arrive late and refer to an earlier server.
	exited, downed int
	recheckedAt    election.Instant // time of the last recheck query
	// generation counts local changes of the state. A state response is stale if an event or another request has
	// changed the state since the query was sent.
	generation uint64
	// healthEvents counts EventHealth, which outdates only its own fields of a state response.
	healthEvents uint64
	// reloads counts requested reloads, and reloaded is the last one that reached the server.
	reloads, reloaded uint64
	// reloading counts the reload requests in flight.
	reloading int
	// stalled is set when the fencer has not responded to an arm request or to any request since.
	stalled bool
	// lastRequestedArm is the highest arm number that was sent to the fencer.
	lastRequestedArm uint64
	// down is raised at each EventDown.
	down Signal
}

func (g *Fencer) with(fn func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	fn()
}

// Connected records a new connection and the state that the fencer reported on it.
func (g *Fencer) Connected(c FencerClient, st fencer.State) {
	g.lock.Lock()
	defer g.lock.Unlock()
	g.with(func() {
		g.generation++ // responses from the previous fencer are stale
		g.client = c
		g.state = st
		g.dying = st.Busy
		g.startUnconfirmed = st.Starting
	})
	g.observeSignal.Raise()
	g.wakeup.Raise()
}

// Disconnected records that the connection was lost.
func (g *Fencer) Disconnected() {
	g.lock.Lock()
	defer g.lock.Unlock()
	g.with(func() { g.client = nil })
	g.wakeup.Raise()
}

// View returns the fencer's state as the rules see it, without the failsafe promise.
func (g *Fencer) View() election.Fencer {
	st, alive := g.State()
	t := &st.Token
	return election.Fencer{
		Alive: alive, Armed: st.Armed, Arm: t.Arm, Until: t.Until, Revision: t.LeaderRevision,
		Lease: election.LeaseID(t.Lease), Unmet: g.lacks(st, false), Promoted: st.Promoted,
	}
}

func (g *Fencer) lacks(st fencer.State, armed bool) string {
	if g.Lacks == nil {
		return ""
	}
	return g.Lacks(st, armed)
}

// mayLead checks that the armed fencer has every capability that the configuration requires.
func (g *Fencer) mayLead(ctx context.Context) error {
	if g.Lacks == nil {
		return nil
	}
	st, err := g.query(ctx) // the cached state may predate the arm
	if err != nil {
		return fmt.Errorf("could not check the fencer's capabilities: %w", err)
	}
	defer g.lock.release().Lock() // Lacks may check a device
	if lacks := g.lacks(st, true); lacks != "" {
		return fmt.Errorf("%w: %s", ErrMayNotLead, lacks)
	}
	return nil
}

// State returns the fencer's last reported state and whether it is connected.
func (g *Fencer) State() (fencer.State, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.state, g.client != nil
}

// Server returns the postmaster's PID, or zero, and whether server processes are still exiting. known is false while
// the fencer is disconnected.
func (g *Fencer) Server() (pid int, dying, known bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.state.Postmaster, g.dying || g.state.Busy, g.client != nil
}

// Starting reports whether a start request is in flight.
func (g *Fencer) Starting() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.starting
}

// Event handles an event from the fencer.
func (g *Fencer) Event(ev fencer.Event) {
	g.lock.Lock()
	defer g.lock.Unlock()
	log := g.log.With(zap.Int("pid", ev.Pid), zap.String("fencer_reason", ev.Reason))
	g.note(ev)
	switch ev.Kind {
	case fencer.EventExited:
		if ev.Status.Known && ev.Status.Code == 0 && ev.Status.Signal == 0 {
			log.Debug("postmaster exited normally") // EventDown follows
			break
		}
		log.Warn(
			"postmaster exited abnormally or with an unknown status",
			zap.Bool("status_known", ev.Status.Known),
			zap.Int("code", ev.Status.Code),
			zap.Int("signal", ev.Status.Signal),
		)
	case fencer.EventDown:
		log.Info("PostgreSQL is stopped")
	case fencer.EventFenced:
		log.Error("fencer killed PostgreSQL: the leader lease deadline passed")
	case fencer.EventExpired:
		log.Warn("leader lease deadline passed while the cluster is paused: PostgreSQL keeps running without fencing")
	case fencer.EventKilled:
		log.Error("fencer killed PostgreSQL: it was writable although this member does not hold the leader lease")
	case fencer.EventObserved:
		log.Warn("PostgreSQL is writable without the leader lease; not fencing it, because the cluster is paused or " +
			"not managed yet")
	case fencer.EventHealth:
		log.Debug("the fencer's health changed", zap.Strings("problems", ev.Problems))
	case fencer.EventClosed:
		log.Warn("lost the connection to the fencer process")
	}
	g.observeSignal.Raise()
	g.wakeup.Raise()
}

func (g *Fencer) note(ev fencer.Event) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if ev.Kind != fencer.EventHealth {
		g.generation++
	}
	switch ev.Kind {
	case fencer.EventExited:
		g.exited = ev.Pid
		g.state.LastExitPid, g.state.LastExit = ev.Pid, ev.Status
		if ev.Pid == g.state.Postmaster || g.state.Postmaster == 0 {
			g.state.Postmaster = 0
			g.dying = true
		}
	case fencer.EventDown:
		g.downed = ev.Pid
		// without a postmaster, the event is about leftover processes of an earlier server
		if g.state.Postmaster == 0 || ev.Pid == g.state.Postmaster {
			// After an unconfirmed start, only a State can show that no server is starting: this event may predate the
			// start.
			g.state.Postmaster = 0
			g.dying = false
			g.state.Busy = g.startUnconfirmed
			g.state.Lingering = ev.Lingering
		}
		g.down.Raise()
	case fencer.EventFenced:
		g.dying = true
		g.state.FencedAt = ev.At
		g.ended(ev.Arm)
	case fencer.EventExpired:
		g.ended(ev.Arm)
	case fencer.EventKilled:
		g.dying = true
	case fencer.EventHealth:
		g.healthEvents++
		g.state.BackupPID = ev.Pid
		g.state.NetFence = ev.NetFence
		g.state.Problems = ev.Problems
	case fencer.EventObserved, fencer.EventClosed:
	}
}

// ended records that an arm has expired. Its event may arrive after the response to the next arm request. The caller
// must hold mu.
func (g *Fencer) ended(arm uint64) {
	if arm == 0 || arm == g.state.Token.Arm {
		g.state.Armed = false
	}
}

// Observing reports whether the fencer is disconnected or has the policy not to kill the server.
func (g *Fencer) Observing() bool {
	st, alive := g.State()
	return !alive || st.Policy == fencer.PolicyObserve
}

// hasPolicy reports whether the fencer is disconnected or has the given policy.
func (g *Fencer) hasPolicy(want fencer.Policy) bool {
	st, alive := g.State()
	killsByDefault := st.Policy == "" && want == fencer.PolicyKill
	return !alive || st.Policy == want || killsByDefault
}

// IsDown reports whether the fencer has confirmed that no server process is left.
func (g *Fencer) IsDown() bool {
	pid, dying, known := g.Server()
	return known && pid == 0 && !dying
}

// waitDown waits until the server is proven down or ctx ends.
func (g *Fencer) waitDown(ctx context.Context) error {
	for !g.IsDown() {
		if ctx.Err() != nil {
			return fmt.Errorf("could not confirm that PostgreSQL has stopped: %w", ctx.Err())
		}
		if !g.down.Wait(ctx, recheckInterval) && ctx.Err() == nil {
			_ = g.refresh(ctx) // the event may have been lost with a connection
		}
	}
	return nil
}

// recheck queries the fencer's state, at most once per recheckInterval. It is called while the server is starting or
// stopping, because the final event may have been lost with a connection.
func (g *Fencer) recheck(ctx context.Context) {
	if g.rt.Now()-g.recheckedAt > recheckInterval {
		g.recheckedAt = g.rt.Now()
		_ = g.refresh(ctx)
	}
}

// refresh queries the fencer's state. The response is discarded if the state changed while the query was in flight.
// Otherwise a server that has just stopped would appear to run forever, and one that has just started would appear to
// be down.
func (g *Fencer) refresh(ctx context.Context) error {
	_, err := g.query(ctx)
	return err
}

// query is like refresh, but also returns the response.
func (g *Fencer) query(ctx context.Context) (fencer.State, error) {
	var st fencer.State
	generation, healthEvents := g.generation, g.healthEvents
	err := g.call(ctx, func(ctx context.Context, c FencerClient) (err error) {
		st, err = c.State(ctx)
		return err
	})
	if err != nil {
		return st, err
	}
	g.with(func() {
		g.stalled = false
		if g.generation != generation {
			return
		}
		if g.state.Policy == policyUnknown {
			st.Policy = policyUnknown // this query may have overtaken the last SetPolicy request
		}
		last := g.state
		g.state = st
		if g.healthEvents != healthEvents {
			g.state.BackupPID = last.BackupPID
			g.state.NetFence = last.NetFence
			g.state.Problems = last.Problems
		}
		g.dying = st.Busy
		g.startUnconfirmed = st.Starting
	})
	return st, nil
}

// call sends a short request. once sent, the request is not cancelled with ctx: the caller must learn the outcome even
// if its job is cancelled, or the recorded server state would stay wrong.
func (g *Fencer) call(ctx context.Context, fn func(context.Context, FencerClient) error) error {
	return g.callWithin(ctx, FencerTimeout, fn)
}

func (g *Fencer) callWithin(
	ctx context.Context, timeout time.Duration, fn func(context.Context, FencerClient) error,
) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	ctx, cancel := g.rt.Uninterruptible(ctx, timeout)
	defer cancel()
	return g.on(ctx, fn)
}

// on calls fn with the current connection. Every request passes through here, and runs without the member's lock.
func (g *Fencer) on(ctx context.Context, fn func(context.Context, FencerClient) error) error {
	c := g.client
	if c == nil {
		return errNoFencer
	}
	defer g.lock.release().Lock()
	return fn(ctx, c)
}

// arm sends the fencer a token and returns its arm number. It allocates a new number if the token has none.
func (g *Fencer) arm(ctx context.Context, t fencer.Token) (uint64, error) {
	if t.Arm == 0 {
		t.Arm = g.nextArm()
	}
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Arm(ctx, t) })
	if errors.Is(err, fencer.ErrArmMismatch) || errors.Is(err, fencer.ErrDeadlinePassed) {
		// The recorded arm has expired in the meantime. Use the number after the fencer's last one.
		_ = g.refresh(ctx)
		t.Arm = g.nextArm()
		err = g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Arm(ctx, t) })
	}
	if err != nil {
		// The fencer may have accepted the token anyway. A fencer that does not respond at all would prevent both this
		// member from leading and its leader lease from ending.
		if g.refresh(context.WithoutCancel(ctx)) != nil {
			g.stalled = true
			g.unresponsive(err)
		}
		st, _ := g.State()
		sameToken := st.Token.Arm == t.Arm && st.Token.LeaderRevision == t.LeaderRevision && st.Token.Lease == t.Lease
		if !st.Armed || !sameToken {
			return 0, err
		}
	}
	g.recordToken(t)
	return t.Arm, nil
}

// nextArm returns an arm number that was never sent before. A request that timed out may be processed after its
// successor, and within one arm the later deadline wins.
func (g *Fencer) nextArm() uint64 {
	g.lastRequestedArm = max(g.state.LastArm, g.lastRequestedArm) + 1
	return g.lastRequestedArm
}

// recordToken records a token that the fencer has accepted. Within one arm the fencer only moves the deadline forward,
// so an earlier deadline needs a new arm.
func (g *Fencer) recordToken(t fencer.Token) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.state.Armed && g.state.Token.Arm == t.Arm {
		t.Until = max(t.Until, g.state.Token.Until)
	}
	g.generation++
	g.state.Armed = true
	g.state.Token = t
	g.state.LastArm = max(g.state.LastArm, t.Arm)
}

// renew extends the deadline. It returns when the fencer has acknowledged it.
func (g *Fencer) renew(
	ctx context.Context, arm uint64, lease election.LeaseID, revision int64, until election.Instant,
) error {
	st, _ := g.State()
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error {
		if t := st.Token; t.Arm == arm && t.Lease != int64(lease) {
			// The token does not name the current lease yet. The next agent process needs it to resume the leader
			// lease.
			t.Lease = int64(lease)
			t.LeaderRevision = revision
			t.Until = until
			return c.Arm(ctx, t)
		}
		return c.Renew(ctx, arm, revision, until)
	})
	if err != nil {
		return err
	}
	g.with(func() {
		g.generation++
		if t := &g.state.Token; t.Arm == arm {
			t.Until = max(t.Until, until)
			t.LeaderRevision = revision
			t.Lease = int64(lease)
		}
	})
	return nil
}

// responsive reports whether the fencer responds. It sends a query only if the fencer has stalled recently.
func (g *Fencer) responsive(ctx context.Context) bool {
	return !g.stalled || g.refresh(ctx) == nil
}

// unresponsive kills a fencer that does not respond, if the agent is permitted to. Its replacement adopts the server
// with the same token. Otherwise the leader lease expires and the backup fencer kills the server.
func (g *Fencer) unresponsive(err error) {
	st, _ := g.State()
	if !errors.Is(err, context.DeadlineExceeded) || st.PID <= 1 {
		return
	}
	if kerr := g.rt.KillFencer(st.PID); kerr != nil {
		g.log.Error(
			"fencer process is not responding, and could not be killed to replace it",
			zap.Int("fencer_pid", st.PID),
			zap.Error(kerr),
		)
		return
	}
	g.log.Warn("fencer process was not responding; killed it and starting a new one", zap.Int("fencer_pid", st.PID))
}

// disarm removes the deadline of a server that is down or in recovery, which the fencer verifies. Arm zero is a no-op.
func (g *Fencer) disarm(ctx context.Context, arm uint64) error {
	if arm == 0 {
		return nil
	}
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Disarm(ctx, arm) })
	if err != nil {
		return err
	}
	g.with(func() {
		g.generation++
		g.state.Armed = false
	})
	return nil
}

// start starts the server.
func (g *Fencer) start(ctx context.Context, spec fencer.StartSpec) error {
	var pid int
	g.with(func() {
		g.generation++
		g.starting = true
		// PIDs are reused, quickly so in a container
		g.exited = 0
		g.downed = 0
	})
	err := g.callWithin(ctx, fencerStartTimeout, func(ctx context.Context, c FencerClient) (err error) {
		pid, err = c.Start(ctx, spec)
		return err
	})
	g.with(func() {
		g.starting = false
		if err != nil {
			// The request may still be in flight, or another server may be running. The server does not count as down
			// until the fencer has reported its state.
			g.state.Busy = true
			g.startUnconfirmed = true
			g.recheckedAt = 0
			return
		}
		g.generation++
		// no start succeeds while an earlier server is still exiting
		g.state.Busy = false
		g.startUnconfirmed = false
		switch pid {
		case g.downed:
			g.state.Postmaster = 0
			g.dying = false
		case g.exited:
			g.state.Postmaster = 0
			g.dying = true
		default:
			g.state.Postmaster = pid
			g.dying = false
			g.state.Primary = spec.Primary
			g.state.Promoted = false
			g.state.Adopted = false
		}
	})
	g.observeSignal.Raise()
	return err
}

// promote requests the promotion of the running standby. The server ends up either as a primary or down.
func (g *Fencer) promote(ctx context.Context, arm uint64) error {
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Promote(ctx, arm) })
	if err == nil || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, fencer.ErrClosed) {
		g.with(func() { g.state.Promoted = true })
	}
	return err
}

// stop signals the postmaster to shut down.
func (g *Fencer) stop(ctx context.Context, mode fencer.StopMode) error {
	return g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Stop(ctx, mode) })
}

// reload signals the server to reload its configuration. A failed reload stays pending, because the written settings
// would otherwise be considered applied and never be reloaded.
func (g *Fencer) reload(ctx context.Context) error {
	g.reloads++
	g.reloading++
	n := g.reloads
	defer func() {
		g.reloading--
		if g.reloadPending() {
			g.wakeup.Raise()
		}
	}()
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Signal(ctx, syscall.SIGHUP) })
	if err == nil || errors.Is(err, fencer.ErrNotRunning) { // a server reads its files at startup anyway
		g.reloaded = max(g.reloaded, n)
	}
	return err
}

// reloadPending reports whether a requested reload has failed to reach the running server.
func (g *Fencer) reloadPending() bool {
	canReload := g.client != nil && g.state.Postmaster != 0
	return g.reloaded < g.reloads && g.reloading == 0 && canReload
}

// promise persists that this member will not race for the leader key before until. The promise is durable only if the
// result is nil.
func (g *Fencer) promise(ctx context.Context, until election.Instant) error {
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Promise(ctx, until) })
	if err != nil {
		return err
	}
	g.with(func() {
		g.generation++
		g.state.PromiseUntil = max(g.state.PromiseUntil, until)
	})
	return nil
}

// adopt makes the fencer supervise a running server that it did not start.
func (g *Fencer) adopt(ctx context.Context) error {
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Adopt(ctx) })
	if err == nil {
		err = g.refresh(ctx)
	}
	if pid, _, _ := g.Server(); pid != 0 {
		g.observeSignal.Raise()
		g.wakeup.Raise()
	}
	return err
}

// Replace requests that the fencer start a successor and exit. The server must be down.
func (g *Fencer) Replace(ctx context.Context) error {
	g.lock.Lock()
	defer g.lock.Unlock()
	return g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.Replace(ctx) })
}

// kill kills the server and returns when none of its processes is left.
func (g *Fencer) kill(ctx context.Context) error {
	return g.on(ctx, func(ctx context.Context, c FencerClient) error { return c.Kill(ctx) })
}

// setPolicy sets how the fencer treats a writable server without a token. The policy is recorded, so that it is set
// again after a pause.
func (g *Fencer) setPolicy(ctx context.Context, p fencer.Policy) error {
	err := g.call(ctx, func(ctx context.Context, c FencerClient) error { return c.SetPolicy(ctx, p) })
	g.with(func() {
		g.generation++
		g.state.Policy = p
		if err != nil {
			g.state.Policy = policyUnknown // it may have been applied; repeat the request until it is confirmed
		}
	})
	return err
}
