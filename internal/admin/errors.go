package admin

import (
	"errors"
	"fmt"

	"github.com/pgha/pgha/internal/base/errhint"
)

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
