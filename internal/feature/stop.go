package feature

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/base/parallel"
)

// defaultHookTimeout applies to a stage of a StopHook without a timeout.
const defaultHookTimeout = 10 * time.Second

// hookGrace is how long a hook may take to return its own error after its context has ended.
const hookGrace = 20 * time.Millisecond

// StopKind is the reason for a planned stop.
type StopKind string

// The kinds of planned stops.
const (
	StopSwitchover StopKind = "switchover"
	StopShutdown   StopKind = "shutdown" // the agent is stopping, for example for a reboot or a pod eviction
	StopRestart    StopKind = "restart"
)

// PlannedStop describes a stop of the local PostgreSQL that no failure has caused.
type PlannedStop struct {
	Kind StopKind
	// Primary is false for a standby, including the leader of a standby cluster.
	Primary bool
	// Successor is the candidate of a switchover. After a shutdown, the standbys elect the next leader.
	Successor string
	// Final is set for a shutdown after which no member is expected to take over.
	Final bool
	// Required is set if the stop cannot be refused: the agent is stopping, or has itself decided on the restart or
	// switchover. The errors of hooks are then only logged. A restart is still canceled if the hooks are interrupted.
	Required bool
	// WithoutPoolers is set if the operator requested that connection poolers be left alone.
	WithoutPoolers bool
}

// StopHook acts around every planned stop of the local PostgreSQL, but never around a failover. All functions are
// optional. Hold runs in the order of registration, the other stages concurrently. Two stops never overlap.
//
// An error or a timeout of Prepare or Hold refuses the stop, unless it is Required. Their context also ends when
// PostgreSQL exits, the leader is lost, the request changes or the agent begins to stop.
type StopHook struct {
	Name string
	// Prepare runs before the checkpoint, while the server still serves its clients.
	Prepare func(ctx context.Context, env Env, stop PlannedStop) error
	// Hold runs after the checkpoint, right before the shutdown.
	Hold func(ctx context.Context, env Env, stop PlannedStop) error
	// End runs once for each stop, in the background: when the leader key has been handed over or released, when a
	// restart has started the server, or with the error that refused or ended the stop. The successor may not accept
	// writes yet. The next stop and the exit of a stopping agent wait for End.
	End func(ctx context.Context, env Env, stop PlannedStop, err error)
	// The timeouts default to 10 s.
	PrepareTimeout, HoldTimeout, EndTimeout time.Duration
}

// Stops runs the registered hooks. Prepare, Hold and End must be called in this order, and not concurrently.
type Stops struct {
	host  *Host
	hooks []StopHook

	mu    sync.Mutex
	ended chan struct{} // closed when the hooks of the last stop have ended; nil before the first
}

// AddStopHook registers a hook.
func (h *Host) AddStopHook(hook StopHook) { h.stops.hooks = append(h.stops.hooks, hook) }

// Stops returns the hooks for the member to call.
func (h *Host) Stops() *Stops { return &h.stops }

// Prepare waits for the end of the previous stop, and runs the first stage of all hooks.
func (s *Stops) Prepare(ctx context.Context, stop PlannedStop) error {
	if err := s.Wait(ctx); err != nil {
		return err
	}
	return s.each(func(hook StopHook) error { return s.call(ctx, hook.Name, hook.PrepareTimeout, hook.Prepare, stop) })
}

// Hold runs the second stage of all hooks, in the order of their registration. A layer that is closer to the clients
// may need the next one while it comes to rest.
func (s *Stops) Hold(ctx context.Context, stop PlannedStop) (err error) {
	for _, hook := range s.hooks {
		if err == nil || stop.Required {
			err = cmp.Or(err, s.call(ctx, hook.Name, hook.HoldTimeout, hook.Hold, stop))
		}
	}
	return err
}

// End starts the last stage of all hooks, and returns without waiting for it.
func (s *Stops) End(stop PlannedStop, outcome error) {
	ended := make(chan struct{})
	s.mu.Lock()
	previous := s.ended
	s.ended = ended
	s.mu.Unlock()
	go func() {
		defer close(ended)
		if previous != nil {
			<-previous
		}
		// A panic or a hook that is stuck is reported as a problem.
		_ = s.each(func(hook StopHook) error {
			if hook.End == nil {
				return nil
			}
			return s.call(context.Background(), hook.Name, hook.EndTimeout, func(
				ctx context.Context, env Env, stop PlannedStop,
			) error {
				hook.End(ctx, env, stop, outcome)
				return nil
			}, stop)
		})
	}()
}

// Wait returns when End has finished for all hooks, which their EndTimeout limits, or with the error of ctx.
func (s *Stops) Wait(ctx context.Context) error {
	s.mu.Lock()
	ended := s.ended
	s.mu.Unlock()
	if ended == nil {
		return nil
	}
	select {
	case <-ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// each returns the error of the first hook that has one.
func (s *Stops) each(run func(StopHook) error) error {
	return cmp.Or(parallel.Map(s.hooks, run)...)
}

// call runs one stage of one hook. It returns when the context ends, even if the hook does not.
func (s *Stops) call(
	ctx context.Context, name string, timeout time.Duration, stage func(context.Context, Env, PlannedStop) error,
	stop PlannedStop,
) error {
	if stage == nil {
		return nil
	}
	timeout = cmp.Or(timeout, defaultHookTimeout)
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result := s.host.spawn(ctx, name, func(ctx context.Context) error { return stage(ctx, s.host.envFor(name), stop) })
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-result:
		return err
	case <-time.After(hookGrace):
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("%s did not finish within %s", name, timeout)
	}
	return fmt.Errorf("%s was interrupted: %w", name, ctx.Err())
}
