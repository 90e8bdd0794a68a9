package rolechange

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

// observationSlack is the time that an observation may take before the monitor's timer expires.
const observationSlack = 100 * time.Millisecond

// monitor finds interruptions. It runs when the agent has observed its server or published its state, so it does not
// wake an idle agent.
func (r *Recorder) monitor(ctx context.Context, env feature.Env) error {
	var d detector
	var due election.Instant
	// The timer expires only if an observation is late. If the timer is late too, this process did not run.
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		changed, observed := env.Changed(), r.server.NextObservation()
		s := r.server.Sample()
		var frozen time.Duration
		if due != 0 {
			frozen = s.Now - due
		}
		if i := d.observe(s, r.tracker.takeDecisions(), frozen); i != nil {
			i.Member = env.Member.State().Name
			env.Log.Info("writes were interrupted without a change of the leader", zap.String("cause", string(i.Cause)),
				zap.String("duration", i.DurationText()), zap.String("detail", i.Detail))
			select {
			case r.unsaved <- *i:
			default: // the store has been unavailable for very long
			}
		}
		due = r.server.Now() + s.Interval + observationSlack
		timer.Reset(s.Interval + observationSlack)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-observed:
		case <-timer.C:
		}
	}
}

// saveInterruptions stores each interruption as soon as the store is available.
func (r *Recorder) saveInterruptions(ctx context.Context, env feature.Env) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case i := <-r.unsaved:
			backoff := wait.Backoff{Min: storeRetry, Max: storeTimeout}
			for err := r.trySave(ctx, i); err != nil && wait.Sleep(ctx, backoff.Next()); err = r.trySave(ctx, i) {
				env.Log.Debug("could not store an interruption; retrying", zap.Error(err))
			}
		}
	}
}
