package api

import "net/http"

// OutcomeHeader is the response header that carries the Outcome of an operation. Patroni's status codes and bodies are
// ambiguous (503 can mean refused, failed or unknown) and must stay as they are, so clients read this header instead.
const OutcomeHeader = "Pgha-Outcome"

// Outcome is the machine-readable result of an operation. Clients must tolerate values that they do not recognize.
type Outcome string

// Rejected reports whether the request was turned down before it could change anything.
func (o Outcome) Rejected() bool {
	return o != "" && o != OutcomeDone && o != OutcomeScheduled && o != OutcomeFailed && o != OutcomeUnknown
}

// The outcomes of an operation.
const (
	OutcomeDone       Outcome = "done"        // completed, or started if it runs in the background
	OutcomeScheduled  Outcome = "scheduled"   // accepted and will run later
	OutcomeNotNeeded  Outcome = "not_needed"  // its conditions did not match, or there was nothing to cancel
	OutcomeInProgress Outcome = "in_progress" // rejected because another operation is running
	OutcomeConflict   Outcome = "conflict"    // rejected because of a concurrent change or an existing schedule
	OutcomeInvalid    Outcome = "invalid"     // rejected because the request is not valid
	OutcomeRefused    Outcome = "refused"     // rejected because of the state of the member or the cluster
	OutcomeFailed     Outcome = "failed"      // attempted without success
	OutcomeUnknown    Outcome = "unknown"     // may have taken effect, or may still take effect

	// OutcomeUnauthenticated occurs only in the audit trail.
	OutcomeUnauthenticated Outcome = "unauthenticated"
)

// OutcomeOf returns the outcome that an HTTP status code implies when nothing more specific is available.
func OutcomeOf(code int) Outcome {
	switch {
	case code == http.StatusAccepted:
		return OutcomeScheduled
	case code >= 200 && code < 300:
		return OutcomeDone
	case code == http.StatusNotFound:
		return OutcomeNotNeeded
	case code == http.StatusConflict:
		return OutcomeConflict
	case code == http.StatusUnauthorized, code == http.StatusForbidden, code == http.StatusPreconditionFailed:
		return OutcomeRefused
	case code >= 400 && code < 500:
		return OutcomeInvalid
	default:
		return OutcomeFailed
	}
}
