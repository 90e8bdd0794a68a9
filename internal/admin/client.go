// Package admin implements the operations that an administrator performs on a cluster: status, switchover, failover,
// restart, reinitialization, reload, pause, configuration changes, removal, and the promotion and demotion of standby
// clusters. It works with members that run pgha and with members that run Patroni.
//
// The package neither prints nor prompts, so any front end can use it. Operations return typed results, report
// progress through Options.Progress, and return errors that may carry a hint (see package errhint).
//
// Most operations take the cluster.State that the caller loaded and presented to the user. Where the operation depends
// on that state, it fails if the state has changed. The Check functions let a front end reject a request before it
// prompts for confirmation; the operations repeat those checks.
package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
)

const (
	storeTimeout    = 10 * time.Second // for one read or write of the consensus store
	minPollInterval = 20 * time.Millisecond
	maxPollInterval = 500 * time.Millisecond
)

// Store is the part of the consensus store that the operations use. Keys are relative to the cluster's base path.
type Store interface {
	Load(ctx context.Context) (dcs.Snapshot, error)
	Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error)
}

// Options configures a Client.
type Options struct {
	Scope     string // the cluster name
	Namespace string
	Store     Store
	Agents    *client.Client
	Checks    Checks

	// Progress receives events on the goroutine that called the operation. It may be nil.
	Progress func(Event)
	// Now and Sleep replace the system clock in tests. They may be nil.
	Now   func() time.Time
	Sleep func(context.Context, time.Duration) error
}

// Checks are the checks that features add to the operations. Each may be nil.
type Checks struct {
	// Move returns further preflight checks of a switchover or failover.
	Move func(ctx context.Context, c *Client, state *cluster.State, move cluster.Move) []cluster.Check
	// Config returns an error if the cluster must not get the dynamic configuration next.
	Config func(ctx context.Context, c *Client, state *cluster.State, next []byte) error
	// ConfigWarnings returns the consequences of next that the operator should see before confirming it. It may be nil.
	ConfigWarnings func(ctx context.Context, c *Client, state *cluster.State, next []byte) []string
	// HasPoolers reports whether the cluster has connection poolers.
	HasPoolers func(ctx context.Context, c *Client, state *cluster.State) (bool, error)
}

// Client performs operations on one cluster. It is safe for concurrent use if Options.Progress is.
type Client struct{ opts Options }

// New returns a Client. The caller remains responsible for closing opts.Store and opts.Agents.
func New(opts Options) *Client {
	if opts.Progress == nil {
		opts.Progress = func(Event) {}
	}
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if opts.Sleep == nil {
		opts.Sleep = wait.For
	}
	if opts.Checks.Move == nil {
		opts.Checks.Move = func(context.Context, *Client, *cluster.State, cluster.Move) []cluster.Check { return nil }
	}
	if opts.Checks.Config == nil {
		opts.Checks.Config = func(context.Context, *Client, *cluster.State, []byte) error { return nil }
	}
	if opts.Checks.HasPoolers == nil {
		opts.Checks.HasPoolers = func(context.Context, *Client, *cluster.State) (bool, error) { return false, nil }
	}
	return &Client{opts: opts}
}

// Now returns the time on the clock of c.
func (c *Client) Now() time.Time { return c.opts.Now() }

// BasePath returns the prefix of a cluster's keys, with a trailing slash (row D-01).
func BasePath(namespace, scope string) string {
	parts := slices.DeleteFunc(strings.Split(namespace+"/"+scope, "/"), func(part string) bool { return part == "" })
	return "/" + strings.Join(parts, "/") + "/"
}

// LoadError indicates that the consensus store could not be read, has no keys for the cluster (ErrNoCluster), or has
// another format. Only the last has a hint: the other remedies depend on the connection settings of the front end.
type LoadError struct {
	Scope string
	Err   error
}

func (e *LoadError) Error() string {
	return fmt.Sprintf("could not read cluster %s: %v", e.Scope, e.Err)
}

// Unwrap returns the cause.
func (e *LoadError) Unwrap() error { return e.Err }

// Load reads the current state of the cluster from the consensus store. Its error is a *LoadError.
func (c *Client) Load(ctx context.Context) (*cluster.State, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	snap, err := c.opts.Store.Load(ctx)
	if err == nil && len(snap.KVs) == 0 {
		err = fmt.Errorf("%w (no keys under %s)", ErrNoCluster, BasePath(c.opts.Namespace, c.opts.Scope))
	}
	if err == nil {
		err = snap.CheckFormat()
	}
	if err != nil {
		return nil, &LoadError{Scope: c.opts.Scope, Err: err}
	}
	return cluster.Decode(snap, c.opts.Scope), nil
}

// AuditedStore returns the store for writes on behalf of a user, which it adds to the audit trail.
func (c *Client) AuditedStore() history.AuditedStore {
	return history.AuditedStore{Store: c.opts.Store, Warn: func(err error) { c.Noticef("%s", err) }}
}

// Record adds a change that AuditedStore does not see to the audit trail. A failure is only reported as a notice.
func (c *Client) Record(ctx context.Context, action, detail string) {
	if err := history.Record(ctx, c.opts.Store, action, detail); err != nil {
		c.Noticef("%s", err)
	}
}

// apply runs a transaction and reports whether its conditions held.
func (c *Client) apply(ctx context.Context, txn dcs.Txn) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	res, err := c.AuditedStore().Apply(ctx, txn)
	return res.Done, err
}

// waitFor polls check until it reports done, and then returns its error. Errors without done do not end the wait,
// because the store and the agents are often briefly unavailable during the changes that callers wait for. The last
// status or error becomes part of the timeout error. If check calls advance, the timeout starts again.
func (c *Client) waitFor(
	ctx context.Context, timeout time.Duration, check func(advance func()) (status string, done bool, err error),
) error {
	began := c.opts.Now()
	deadline := began.Add(timeout)
	for {
		status, done, err := check(func() { deadline = c.opts.Now().Add(timeout) })
		if done {
			return err
		}
		if err != nil {
			status = err.Error()
		}
		if !c.opts.Now().Before(deadline) {
			return fmt.Errorf("%w after %s; last status: %s", ErrTimeout, timeout, status)
		}
		if err := c.pause(ctx, began); err != nil {
			return fmt.Errorf("stopped waiting: %w; last status: %s", err, status)
		}
	}
}

// pause sleeps between two checks of a wait. It adds at most a tenth to the time that the wait has taken, so that a
// short wait ends promptly and a long one puts little load on the store.
func (c *Client) pause(ctx context.Context, began time.Time) error {
	return c.opts.Sleep(ctx, min(max(c.opts.Now().Sub(began)/10, minPollInterval), maxPollInterval))
}

// waitAdvancing is like waitFor, but loads the cluster before each check.
func (c *Client) waitAdvancing(
	ctx context.Context, timeout time.Duration, check func(now *cluster.State, advance func()) (string, bool, error),
) error {
	return c.waitFor(ctx, timeout, func(advance func()) (string, bool, error) {
		state, err := c.Load(ctx)
		if err != nil {
			return "", false, err
		}
		return check(state, advance)
	})
}

// waitForState is like waitAdvancing with a fixed timeout.
func (c *Client) waitForState(
	ctx context.Context, timeout time.Duration, check func(*cluster.State) (status string, done bool, err error),
) error {
	return c.waitAdvancing(ctx, timeout, func(now *cluster.State, _ func()) (string, bool, error) { return check(now) })
}

// Errors that callers can detect with errors.Is.
var (
	// ErrNoCluster indicates that the consensus store has no keys for the cluster.
	ErrNoCluster = errors.New("not found in the consensus store")
	// ErrTimeout indicates that a wait ended before its condition was met.
	ErrTimeout = errors.New("timed out")
)

// InvalidRequestError indicates that a request is malformed, so nothing was attempted.
type InvalidRequestError struct{ Err error }

func (e *InvalidRequestError) Error() string { return e.Err.Error() }

// Unwrap returns the underlying error.
func (e *InvalidRequestError) Unwrap() error { return e.Err }

// Invalidf returns an *InvalidRequestError with a formatted message.
func Invalidf(format string, args ...any) error {
	return &InvalidRequestError{Err: fmt.Errorf(format, args...)}
}

// withRecheckHint attaches the hint for an operation that lost a race against a concurrent change.
func withRecheckHint(err error, scope string) error {
	return errhint.With(err, "check the current state before you retry: pghactl list %s", scope)
}

// WithWhyHint attaches the hint to inspect the decisions of a cluster or member.
func WithWhyHint(err error, name string) error {
	return errhint.With(err, "for details, run: pghactl why %s", name)
}

// EventKind identifies the type of an Event.
type EventKind int

// The kinds of events.
const (
	// EventNotice is a message for the user, such as a fallback that the operation takes.
	EventNotice EventKind = iota
	// EventStepStarted marks the start of a step that may take long and reports no progress. Message names the step.
	EventStepStarted
	// EventProgress reports the progress of a base backup or similar work.
	EventProgress
	// EventStepFinished follows EventStepStarted, or the last EventProgress of a member.
	EventStepFinished
	// EventResult delivers the result for one member as soon as it is available.
	EventResult
)

// Event reports the progress of a running operation.
type Event struct {
	Kind    EventKind
	Message string
	// Done and Total are in bytes, and Rate is in bytes per second. They are set for EventProgress; zero means unknown.
	Done, Total int64
	Rate        float64
	Result      MemberResult // set for EventResult
}

// Noticef reports a message as an EventNotice.
func (c *Client) Noticef(format string, args ...any) {
	c.opts.Progress(Event{Kind: EventNotice, Message: fmt.Sprintf(format, args...)})
}

// startStep reports the start of a step and returns the function that reports its end.
func (c *Client) startStep(name string) (finish func()) {
	c.opts.Progress(Event{Kind: EventStepStarted, Message: name})
	return func() { c.opts.Progress(Event{Kind: EventStepFinished}) }
}

// publish delivers a result to the progress callback and returns it.
func (c *Client) publish(result MemberResult) MemberResult {
	c.opts.Progress(Event{Kind: EventResult, Result: result})
	return result
}
