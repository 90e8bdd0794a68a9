package etcd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pgha/pgha/internal/dcs"
)

// verdict classifies the outcome of a failed request.
type verdict uint8

const (
	// verdictFailed means no useful response; another endpoint may succeed. The outcome of a write that was sent is
	// unknown.
	verdictFailed verdict = iota
	// verdictRefused means that the request certainly had no effect; another endpoint may succeed.
	verdictRefused
	// verdictFinal means that the request certainly had no effect, and every endpoint would return the same.
	verdictFinal
)

// errStale marks a response from a stale server (row D-11).
var errStale = errors.New("the etcd member is stale: its raft term is older than one already seen")

// errForeign marks a response from another etcd cluster while the known one is still responding, or from one
// of Options.Refused.
var errForeign = errors.New("the endpoint belongs to another etcd cluster")

// classify classifies an error of the etcd client, and converts it to the error that callers receive.
func classify(err error) (verdict, error) {
	if err == nil {
		return verdictFinal, nil
	}
	if errors.Is(err, dcs.ErrLeaseNotFound) || errors.Is(err, dcs.ErrAuth) {
		return verdictFinal, err
	}
	st, ok := status.FromError(err)
	if !ok {
		return verdictFailed, fmt.Errorf("%w: %w", dcs.ErrUnavailable, err)
	}
	unavailable := fmt.Errorf("%w: %s", dcs.ErrUnavailable, st.Message())
	switch {
	case is(st, rpctypes.ErrGRPCLeaseNotFound):
		return verdictFinal, dcs.ErrLeaseNotFound
	case is(st, rpctypes.ErrGRPCAuthFailed), is(st, rpctypes.ErrGRPCPermissionDenied),
		is(st, rpctypes.ErrGRPCUserEmpty),
		is(st, rpctypes.ErrGRPCInvalidAuthToken), is(st, rpctypes.ErrGRPCAuthOldRevision),
		st.Code() == codes.Unauthenticated:
		return verdictFinal, fmt.Errorf("%w: %s", dcs.ErrAuth, st.Message())
	case is(st, rpctypes.ErrGRPCNoLeader), is(st, rpctypes.ErrGRPCRequestTooManyRequests),
		is(st, rpctypes.ErrGRPCNotSupportedForLearner), is(st, rpctypes.ErrGRPCNotCapable),
		st.Code() == codes.Unimplemented:
		// etcd returns these before it proposes the request.
		return verdictRefused, unavailable
	case is(st, rpctypes.ErrGRPCNoSpace):
		return verdictRefused, fmt.Errorf("%w: %w", dcs.ErrUnavailable, errFull)
	case st.Code() == codes.InvalidArgument:
		return verdictFinal, fmt.Errorf("etcd rejected the request: %s", st.Message())
	default:
		return verdictFailed, unavailable
	}
}

// is compares error texts, because the status codes differ between etcd versions.
func is(st *status.Status, want error) bool {
	return st.Message() == rpctypes.ErrorDesc(want)
}

// tokenRejected reports whether a new token may fix the error (row D-16).
func tokenRejected(err error) bool {
	st, ok := status.FromError(err)
	if !ok {
		return false
	}
	staleToken := is(st, rpctypes.ErrGRPCInvalidAuthToken) || is(st, rpctypes.ErrGRPCAuthOldRevision)
	denied := is(st, rpctypes.ErrGRPCUserEmpty) || is(st, rpctypes.ErrGRPCPermissionDenied)
	return st.Code() == codes.Unauthenticated || staleToken || denied
}

// authOff reports whether the error means that authentication is disabled in etcd.
func authOff(err error) bool {
	st, ok := status.FromError(err)
	return ok && (is(st, rpctypes.ErrGRPCAuthNotEnabled) ||
		strings.Contains(st.Message(), "authentication is not enabled"))
}

// unavailable returns the error for a request that no endpoint served in time.
func unavailable(ctx context.Context, last error) error {
	if last != nil {
		return last
	}
	if cause := context.Cause(ctx); cause != nil {
		return fmt.Errorf("%w: %w", dcs.ErrUnavailable, cause)
	}
	return dcs.ErrUnavailable
}
