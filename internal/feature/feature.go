// Package feature is the interface between the agent and features that do not take part in failover, such as backups
// or a connection pooler. A feature exports a function Register, which adds any number of the following to a Host:
//
//   - a Service: runs as long as the agent does, and repeats work with Env.Every or Repeat;
//   - an Operation: started on request, with an ID, progress and a result in the consensus store;
//   - a StopHook: called around a switchover, a restart or the shutdown of the agent;
//   - a Route: a JSON endpoint of the REST API.
//
// Every function of a feature runs on a goroutine of its own, never on the decision loop. A panic, or a function that
// ignores its canceled context, is reported as a problem and leaves the agent running.
//
// See docs/development/features.md.
package feature

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// Reasons for which the context of a feature ends. context.Cause returns them.
var (
	ErrNotLeader = errors.New("this member is not the leader, or its primary is not running")
	ErrCanceled  = errors.New("the operation was canceled")
)

// State describes the local member at one moment.
type State struct {
	Name  string // member name
	Scope string // cluster name
	// Joined reports that the agent has read the consensus store and found no other agent with its name. Leader and
	// Paused are unreliable until then.
	Joined   bool
	Leader   string // name of the leader; empty if there is none
	Paused   bool   // the cluster is in maintenance mode
	Running  bool   // the local PostgreSQL responds
	Writable bool   // the local PostgreSQL is a primary that accepts connections
	// FailoversRepeated reports that repeated failovers have lengthened the failover and stall timeouts.
	FailoversRepeated bool
}

// Member gives read-only access to the local member. Its methods perform no I/O and are safe for concurrent use.
type Member interface {
	State() State
	// LeaderFor returns how much longer this member holds the leader lease unless that is renewed. The result is zero
	// or negative without the lease, and during a promotion, a handover or a restart of PostgreSQL. Late heartbeats do
	// not affect it, so an isolated member can hold its lease after a quorum failover has replaced it.
	LeaderFor() time.Duration
}

// Service is work that runs as long as the agent does. If Run returns or panics before its context ends, the failure
// is reported as a problem and Run is called again after a delay that grows from 1 s to 30 s.
type Service struct {
	Name string
	// LeaderOnly runs the service only while the leader lease is valid. Its context ends when the lease does, even if
	// the consensus store is unreachable and the decision loop is stalled.
	LeaderOnly bool
	Run        func(ctx context.Context, env Env) error
}

// Operation is a kind of long work that is started on request. It runs on the member that received the request. A
// cluster has at most one unfinished operation of each kind.
type Operation struct {
	// Kind identifies the operation in requests, such as "backup".
	Kind string
	// LeaderOnly refuses a request on other members and interrupts the operation when the leader lease ends.
	LeaderOnly bool
	// Resumable calls Run again after a restart of the agent, with the last checkpoint. Otherwise a restart leaves the
	// operation recorded as interrupted.
	Resumable bool
	// OperatorParams, unless nil, lets accounts with the role operator start and cancel the operation, with only these
	// parameters. Validate must restrict each of them to a fixed set of values.
	OperatorParams []string
	// Validate, if set, checks the parameters of a request before anything is recorded.
	Validate func(params json.RawMessage) error
	// Run does the work. Its result is stored as JSON of at most MaxDocument bytes.
	Run func(ctx context.Context, env Env, run *Execution) (result any, err error)
}

// LastError remembers the result of repeated work, so that a lasting failure is logged once.
type LastError struct{ text string }

// Record stores err, which may be nil. It reports whether err is a failure that differs from the previous result.
func (l *LastError) Record(err error) bool {
	previous := l.text
	l.text = ""
	if err != nil {
		l.text = err.Error()
	}
	return err != nil && l.text != previous
}

// Failed reports whether the last result was a failure.
func (l *LastError) Failed() bool { return l.text != "" }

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
	// Problems shows problems in pghactl list and in the metrics. Sources are private to each service or kind.
	Problems problem.Reporter

	Store Store
	// Snapshot returns the last known content of Store, in which the records of operations may be out of date.
	Snapshot func() dcs.Snapshot
	Settings func() *Settings
	// Status returns everything that the agent has published about itself and its server.
	Status func() *api.State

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
	// Postponed returns how much longer a leader change postpones periodic work, or zero. It may be nil.
	Postponed func() time.Duration

	service *service // nil outside a service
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

// IsPrimary reports whether m is the leader and accepts writes.
func IsPrimary(m Member) bool { return m.LeaderFor() > 0 && m.State().Writable }

// RequirePrimary is like IsPrimary for a change of roles or databases, and returns the error for its client.
func RequirePrimary(m Member) error {
	if !IsPrimary(m) {
		return errhint.With(fmt.Errorf("member %s is not a writable primary", m.State().Name),
			"retry when pghactl list shows one; a standby cluster gets its roles and databases from its source")
	}
	return nil
}
