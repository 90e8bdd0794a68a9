package feature

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
)

const (
	// The delay before a service is restarted doubles from minBackoff to maxBackoff.
	minBackoff = time.Second
	maxBackoff = 30 * time.Second
	// stableAfter is how long a restarted service must run before its failure is forgotten.
	stableAfter = 30 * time.Second
	// shutdownTimeout is how long features may delay the agent's exit. It is short because the next agent must be
	// running before the leader lease expires.
	shutdownTimeout = 250 * time.Millisecond
)

// Host runs features. Register all of them before calling Run or Handler.
type Host struct {
	// Env is for Register and for routes. Services, operations and hooks receive a copy with their own name.
	Env
	REST    Server
	Metrics prometheus.Registerer
	// Codes describes the problems of the agent and of all features.
	Codes problem.Catalog
	// OnBusy, if set, is called with true when an operation starts while none is running, and with false when the last
	// one ends. It must not block.
	OnBusy func(busy bool)

	records  Records
	services []*service
	kinds    map[string]Operation
	stops    Stops
	// wake makes runOperations read the store.
	wake chan struct{}
	// wg counts the goroutines that Run waits for.
	wg sync.WaitGroup

	mu      sync.Mutex
	running map[uint64]bool // IDs of the operations that this process runs
}

// NewHost returns a Host without features.
func NewHost(env Env) *Host {
	h := &Host{
		Env: env, records: NewRecords(env.Store), kinds: map[string]Operation{},
		wake: make(chan struct{}, 1), running: map[uint64]bool{},
	}
	h.stops.host = h
	return h
}

// AddService registers s.
func (h *Host) AddService(s Service) { h.services = append(h.services, &service{Service: s, host: h}) }

// AddOperation registers a kind of operation.
func (h *Host) AddOperation(o Operation) { h.kinds[o.Kind] = o }

// Operations returns the registered kinds of operation.
func (h *Host) Operations() map[string]Operation { return maps.Clone(h.kinds) }

func (h *Host) envFor(name string) Env {
	env := h.Env
	env.Log = env.Log.With(zap.String("feature", name))
	env.Problems = prefixedReporter{"feature " + name + ": ", env.Problems}
	return env
}

// prefixedReporter keeps a feature from replacing the problems of the agent or of another feature.
type prefixedReporter struct {
	prefix string
	next   problem.Reporter
}

func (r prefixedReporter) Clear(source string) { r.next.Clear(r.prefix + source) }

// Set copies the measurements, because a write to the map while the REST API encodes it would crash the agent. It omits
// NaN and infinity, which JSON cannot represent and which would make /pgha/status and /pgha/why fail.
func (r prefixedReporter) Set(source string, problems ...problem.Problem) {
	problems = slices.Clone(problems)
	for i := range problems {
		fields := maps.Clone(problems[i].Fields)
		maps.DeleteFunc(fields, func(_ string, v float64) bool { return math.IsNaN(v) || math.IsInf(v, 0) })
		problems[i].Fields = fields
	}
	r.next.Set(r.prefix+source, problems...)
}

// Run runs services and operations until ctx ends. It then waits at most 250 ms for them to return.
func (h *Host) Run(ctx context.Context) {
	for _, s := range h.services {
		h.wg.Go(func() { h.runService(ctx, s) })
	}
	h.wg.Go(func() { h.runOperations(ctx) })
	<-ctx.Done()
	stopped := make(chan struct{})
	go func() {
		h.wg.Wait()
		close(stopped)
	}()
	select {
	case <-stopped:
	case <-time.After(shutdownTimeout):
		h.Log.Warn("a service or operation did not stop in time; the agent exits without waiting for it")
	}
}

// runService restarts s until ctx ends. It never starts s while the previous call is still running.
func (h *Host) runService(ctx context.Context, s *service) {
	env := h.envFor(s.Name)
	env.service = s
	source, backoff := "feature "+s.Name+" service", wait.Backoff{Min: minBackoff, Max: maxBackoff}
	for ctx.Err() == nil && (!s.LeaderOnly || h.awaitLeader(ctx)) {
		runCtx, cancel := h.whileLeader(ctx, s.LeaderOnly)
		result := h.spawn(runCtx, s.Name, func(ctx context.Context) error { return s.Run(ctx, env) })
		var err error
		select {
		case err = <-result:
		case <-time.After(stableAfter):
			backoff.Reset()
			h.Problems.Clear(source)
			h.Problems.Clear(panicSource(s.Name))
			err = <-result
		}
		expected := runCtx.Err() != nil
		cancel(nil)
		if expected {
			h.Problems.Clear(source)
			continue
		}
		if err == nil {
			err = errors.New("it returned without an error")
		}
		if !errors.Is(err, errPanic) {
			h.Problems.Set(source, problem.New(problem.TaskFailed, "service %s failed and is being restarted: %v",
				s.Name, err))
		}
		wait.Sleep(ctx, backoff.Next())
		if s.LeaderOnly && !h.isLeader() { // it is not restarted here, so the failure is no longer current
			h.Problems.Clear(source)
			h.Problems.Clear(panicSource(s.Name))
		}
	}
}

const (
	// stuckAfter is how long a function may run on after its context has ended before that is reported.
	stuckAfter = 10 * time.Second
	// leasePollInterval is how soon a feature notices a change of leadership that Env.Changed does not report. The
	// expiry of a lease is timed exactly.
	leasePollInterval = 100 * time.Millisecond
)

// spawn calls fn on a new goroutine and delivers exactly one result, even after a panic or runtime.Goexit. The error
// is a plain copy, so that no method of a feature's error type runs on another goroutine. It keeps only ErrNoSpace.
func (h *Host) spawn(ctx context.Context, name string, fn func(context.Context) error) <-chan error {
	result := make(chan error, 1)
	returned := h.watchForStuck(ctx, name)
	go func() {
		var err error
		normal := false
		defer func() {
			if !normal {
				err = h.reportPanic(name, recover())
			}
			returned()
			result <- err
		}()
		if failure := fn(ctx); failure != nil {
			err = errors.New(failure.Error())
			if errors.Is(failure, ErrNoSpace) {
				err = classError{ErrNoSpace, err}
			}
		}
		normal = true
		h.Problems.Clear(panicSource(name))
	}()
	return result
}

func panicSource(name string) string { return "feature " + name + " panic" }

// errPanic marks a failure that has already been logged and reported.
var errPanic = errors.New("panic")

func (h *Host) reportPanic(name string, value any) error {
	if value == nil {
		value = "runtime.Goexit was called"
	}
	h.Log.Error("feature panicked; the agent and PostgreSQL keep running",
		zap.String("feature", name), zap.String("panic", fmt.Sprint(value)), zap.Stack("stack"))
	h.Problems.Set(panicSource(name), problem.New(problem.TaskFailed, "%s panicked: %v", name, value).
		WithRemedy("report this bug with the stack trace from the agent's log"))
	return fmt.Errorf("%w: %v", errPanic, value)
}

// watchForStuck reports a function that runs on after ctx has ended. Call returned when the function has returned.
func (h *Host) watchForStuck(ctx context.Context, name string) (returned func()) {
	done := make(chan struct{})
	stopWatching := context.AfterFunc(ctx, func() { h.reportIfStuck(name, done) })
	return func() {
		stopWatching()
		close(done)
	}
}

// reportIfStuck shows a problem from stuckAfter on, until returned is closed.
func (h *Host) reportIfStuck(name string, returned <-chan struct{}) {
	select {
	case <-returned:
		return
	case <-time.After(stuckAfter):
	}
	source := "feature " + name + " stuck"
	h.Problems.Set(source,
		problem.New(problem.TaskFailed, "%s is still running after it was canceled or timed out", name).
			WithRemedy("check for a hung disk or network mount, or restart the agent"))
	<-returned
	h.Problems.Clear(source)
}

// whileLeader returns a context that ends with the leader lease, with the cause ErrNotLeader. With leaderOnly false it
// ends only with ctx.
func (h *Host) whileLeader(ctx context.Context, leaderOnly bool) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if !leaderOnly {
		return ctx, cancel
	}
	go func() {
		for {
			changed := h.nextChange()
			left := h.Member.LeaderFor()
			if left <= 0 {
				cancel(ErrNotLeader)
			}
			if changed == nil {
				left = min(left, leasePollInterval)
			}
			if !sleepUntil(ctx, left, changed) {
				return
			}
		}
	}()
	return ctx, cancel
}

func (h *Host) isLeader() bool { return h.Member.LeaderFor() > 0 }

// awaitLeader waits until the member may act as the leader. It returns false if ctx ends first.
func (h *Host) awaitLeader(ctx context.Context) bool {
	for {
		changed, wait := h.nextChange(), leasePollInterval
		if h.isLeader() {
			return ctx.Err() == nil
		}
		// The holder of the leader key can also be waiting for a time or a renewal, which change no state.
		if s := h.Member.State(); changed != nil && s.Leader != s.Name {
			wait = time.Hour
		}
		if !sleepUntil(ctx, wait, changed) {
			return false
		}
	}
}

// sleepUntil is like wait.Sleep, but also ends when changed is closed.
func sleepUntil(ctx context.Context, d time.Duration, changed <-chan struct{}) bool {
	select {
	case <-ctx.Done():
	case <-changed:
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
