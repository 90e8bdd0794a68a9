package member

import (
	"context"
	"errors"
	"fmt"
	"sync"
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
