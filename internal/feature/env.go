package feature

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/client"
)

// Settings is the configuration in effect. It must not be modified.
type Settings struct {
	Config    *config.Config           // this member's file and environment
	Dynamic   config.Dynamic           // the cluster's settings in the consensus store
	Effective config.EffectivePostgres // what both mean for PostgreSQL
}

// Env holds the facilities that the agent provides to a feature. Functions without a context perform no I/O. A test
// sets only the fields that it needs.
type Env struct {
	Member Member
	Log    *zap.Logger
	// Problems shows problems in pghactl list and in the metrics. Sources are private to each task, service or kind.
	Problems problem.Reporter

	Store Store
	// Snapshot returns the last known content of Store, in which the records of operations may be out of date.
	Snapshot func() dcs.Snapshot
	Settings func() *Settings
	// Status returns everything that the agent has published about itself and its server.
	Status func() *restapi.State

	// Postgres gives access to the local server's files and programs.
	Postgres *postgres.Server
	// Connect opens a superuser session in a local database. An empty name selects the agent's database.
	Connect func(ctx context.Context, database string) (*pgx.Conn, error)
	// Agents sends requests to the other members; see Call.
	Agents *client.Client

	// Changed returns a channel that is closed when the agent next publishes its Status. It does so after a change of
	// the member's state or settings, and at least once per loop_wait. If Changed is nil, waits poll.
	Changed func() <-chan struct{}
	// Now returns the time on the clock to which the agent aligns its timers. If it is nil, ticks follow the wall
	// clock.
	Now func() election.Instant
}

// ConfirmLeader reads the consensus store, and returns ErrNotLeader unless this member has the leader key. Call it
// before deleting shared data outside the store, because a replaced leader can still hold its lease.
func (e Env) ConfirmLeader(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	snapshot, err := e.Store.Load(ctx)
	if err != nil {
		return fmt.Errorf("could not read the leader key: %w", err)
	}
	if key, _ := snapshot.Get(dcs.KeyLeader); string(key.Value) != e.Member.State().Name {
		return ErrNotLeader
	}
	return nil
}

// TickInterval is the shortest interval for periodic work in an idle agent. Features that use it share one wake-up.
const TickInterval = 2 * time.Second

// NextTick returns a channel that receives a value at the next multiple of interval on the agent's clock. The timers
// of all features and of the core therefore expire together. In an idle agent, a wake-up costs more than the work.
func (e Env) NextTick(interval time.Duration) <-chan time.Time {
	now := time.Duration(time.Now().UnixNano())
	if e.Now != nil {
		now = e.Now()
	}
	return time.After(interval - now%interval)
}

// Tick waits for NextTick. It returns false if ctx ends first.
func (e Env) Tick(ctx context.Context, interval time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-e.NextTick(interval):
	}
	return ctx.Err() == nil
}

// Await waits without a timer until condition holds. It returns false if ctx ends first. condition is evaluated
// whenever the agent publishes its state, so it must be cheap.
func (e Env) Await(ctx context.Context, condition func() bool) bool {
	for ctx.Err() == nil {
		changed := e.nextChange()
		if condition() {
			return true
		}
		var poll <-chan time.Time
		if changed == nil {
			poll = time.After(leasePollInterval)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-poll:
		}
	}
	return false
}

// Every returns a sequence that yields at each Tick while enabled returns true, until ctx ends. After that has changed
// it yields once more, so that the caller can clear its problems, and then waits as Await does.
func (e Env) Every(ctx context.Context, interval time.Duration, enabled func() bool) func(yield func() bool) {
	return func(yield func() bool) {
		for active := false; ; {
			if !active && e.Changed != nil {
				e.Await(ctx, enabled)
			}
			if !e.Tick(ctx, interval) {
				return
			}
			wasActive := active
			active = enabled()
			if (active || wasActive) && !yield() {
				return
			}
		}
	}
}

// nextChange returns the result of Changed, or nil if that is not set.
func (e Env) nextChange() <-chan struct{} {
	if e.Changed == nil {
		return nil
	}
	return e.Changed()
}
