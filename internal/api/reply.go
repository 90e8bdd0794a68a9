package api

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// Reply is the agent's response to an operation: a status code and a text or JSON body. The agent builds replies with
// the functions below, which keeps the texts that patronictl and scripts match in one place. Use Refused for any other
// rejection.
type Reply struct {
	Code int
	Text string
	JSON json.RawMessage // if set, it is sent instead of Text
	// Page marks an error that Patroni sends as an HTML page instead of plain text.
	Page bool

	outcome Outcome // empty: the one that Code implies
}

// OK reports whether the operation was completed or accepted.
func (r Reply) OK() bool { return r.Code >= 200 && r.Code < 300 }

// Refused returns a rejection with a custom text.
func Refused(code int, text string) Reply { return Reply{Code: code, Text: text} }

// Failed returns a 503 reply with the text of an unexpected error.
func Failed(err error) Reply { return Reply{Code: http.StatusServiceUnavailable, Text: err.Error()} }

// ConfigDocument returns the reply to PATCH and PUT /config, which contains the resulting configuration.
func ConfigDocument(doc json.RawMessage) Reply { return Reply{Code: http.StatusOK, JSON: doc} }

// ConfigMissing reports that the store contains no configuration to patch.
func ConfigMissing() Reply {
	return Reply{Code: http.StatusServiceUnavailable, Text: "there is no dynamic configuration to change", Page: true}
}

// Conflict reports that the key was changed concurrently.
func Conflict() Reply {
	return Reply{Code: http.StatusConflict, Text: "the key was changed concurrently; try again", Page: true}
}

// WriteFailed reports that a write to the consensus store failed.
func WriteFailed() Reply {
	return Reply{Code: http.StatusBadGateway, Text: "could not write the change to the consensus store", Page: true}
}

// ReloadScheduled returns the reply to POST /reload.
func ReloadScheduled() Reply { return Reply{Code: http.StatusAccepted, Text: "reload scheduled"} }

// InProgress rejects an operation because the local job named action is running. patronictl matches the end of this
// text.
func InProgress(action string) Reply {
	return Reply{Code: http.StatusServiceUnavailable, Text: action + " already in progress"}.as(OutcomeInProgress)
}

// Restarted reports that PostgreSQL was restarted and accepts connections.
func Restarted() Reply { return Reply{Code: http.StatusOK, Text: "restarted successfully"} }

// RestartScheduled reports that the restart was scheduled.
func RestartScheduled() Reply { return Reply{Code: http.StatusAccepted, Text: "Restart scheduled"} }

// RestartAlreadyScheduled rejects a second scheduled restart.
func RestartAlreadyScheduled() Reply {
	return Refused(http.StatusConflict, "Another restart is already scheduled")
}

// RestartNotNeeded reports that the role, version or pending restart condition does not match (row H-197).
func RestartNotNeeded() Reply {
	return Refused(http.StatusServiceUnavailable, "restart conditions are not satisfied").as(OutcomeNotNeeded)
}

// StillStarting rejects the restart of a server that is still starting.
func StillStarting() Reply {
	return NotPossible("postgres is still starting")
}

// RestartFailed reports that PostgreSQL did not start again.
func RestartFailed() Reply { return Refused(http.StatusServiceUnavailable, "restart failed") }

// RestartWhilePaused rejects a scheduled restart in pause mode.
func RestartWhilePaused() Reply {
	return Refused(http.StatusInternalServerError, "Can't schedule restart in the paused state").as(OutcomeRefused)
}

// RestartCancelled returns the reply to a successful DELETE /restart.
func RestartCancelled() Reply { return Reply{Code: http.StatusOK, Text: "scheduled restart deleted"} }

// NoRestartScheduled returns the reply to DELETE /restart if no restart is scheduled.
func NoRestartScheduled() Reply { return Refused(http.StatusNotFound, "no restarts are scheduled") }

// ReinitializeStarted returns the reply to a successful POST /reinitialize.
func ReinitializeStarted() Reply { return Reply{Code: http.StatusOK, Text: "reinitialize started"} }

// ReinitializeLeader refuses to discard the leader's data.
func ReinitializeLeader() Reply {
	return NotPossible("I am the leader, can not reinitialize")
}

// ReinitializeNoLeader refuses to discard data while there is no leader to clone from.
func ReinitializeNoLeader() Reply {
	return NotPossible("Cluster has no leader, can not reinitialize")
}

// SwitchoverCancelled returns the reply to a successful DELETE /switchover.
func SwitchoverCancelled() Reply {
	return Reply{Code: http.StatusOK, Text: "scheduled switchover deleted"}
}

// NoSwitchoverScheduled returns the reply to DELETE /switchover if no switchover is scheduled.
func NoSwitchoverScheduled() Reply { return Refused(http.StatusNotFound, "no switchover is scheduled") }

// FailsafeAccepted grants the promise that a primary requests with POST /failsafe (row R-110).
func FailsafeAccepted() Reply { return Reply{Code: http.StatusOK, Text: "Accepted"} }

// FailsafeIAmLeader refuses the promise because this node is itself a running primary.
func FailsafeIAmLeader() Reply { return Refused(http.StatusInternalServerError, "Running as a leader") }

// FailsafeOff refuses the promise because failsafe_mode is off.
func FailsafeOff() Reply {
	return Reply{Code: http.StatusBadGateway, Text: "failsafe mode is off", Page: true}
}

// Outcome returns the machine-readable result of the operation.
func (r Reply) Outcome() Outcome {
	return cmp.Or(r.outcome, OutcomeOf(r.Code))
}

func (r Reply) as(outcome Outcome) Reply {
	r.outcome = outcome
	return r
}

// Because returns r with the cause appended to its text.
func (r Reply) Because(cause string) Reply {
	r.Text += ": " + cause
	return r
}

// Invalid rejects a request that is not valid.
func Invalid(reason string) Reply { return Refused(http.StatusBadRequest, reason) }

// PreconditionFailed rejects a switchover or failover that the current state of the cluster does not permit.
func PreconditionFailed(reason string) Reply { return Refused(http.StatusPreconditionFailed, reason) }

// NotPossible rejects an operation that the current state of this member does not permit.
func NotPossible(reason string) Reply {
	return Refused(http.StatusServiceUnavailable, reason).as(OutcomeRefused)
}

// ReloadFailed reports that the configuration file could not be loaded.
func ReloadFailed(err error) Reply { return Refused(http.StatusInternalServerError, err.Error()) }

// WriteUnconfirmed reports that a write to the consensus store may or may not have been applied.
func WriteUnconfirmed() Reply {
	const text = "the consensus store did not confirm the change, but may have applied it: check before you retry"
	return Refused(http.StatusBadGateway, text).as(OutcomeUnknown)
}

// RestartTimedOut reports that PostgreSQL was restarted but did not accept connections in time.
func RestartTimedOut() Reply { return StillStarting().as(OutcomeUnknown) }

// names returns the capitalized name of the request and its past tense (row H-196).
func (r SwitchoverRequest) names() (title, past string) {
	if r.IsSwitchover() {
		return "Switchover", "switched over"
	}
	return "Failover", "failed over"
}

// Succeeded reports the new leader.
func (r SwitchoverRequest) Succeeded(leader string) Reply {
	_, past := r.names()
	if r.Candidate == "" || r.Candidate == leader {
		return Reply{Code: http.StatusOK, Text: fmt.Sprintf("Successfully %s to %q", past, leader)}
	}
	first := strings.ToUpper(past[:1]) + past[1:]
	return Reply{Code: http.StatusOK, Text: fmt.Sprintf("%s to %q instead of %q", first, leader, r.Candidate)}
}

// Scheduled reports that the request was scheduled.
func (r SwitchoverRequest) Scheduled() Reply {
	title, _ := r.names()
	return Reply{Code: http.StatusAccepted, Text: title + " scheduled"}
}

// Failed reports that the request ended without a leader change.
func (r SwitchoverRequest) Failed() Reply {
	title, _ := r.names()
	return Reply{Code: http.StatusServiceUnavailable, Text: title + " failed"}
}

// StatusUnknown reports that no outcome was observed within waited.
func (r SwitchoverRequest) StatusUnknown(waited time.Duration) Reply {
	title, _ := r.names()
	return Reply{
		Code: http.StatusServiceUnavailable,
		Text: fmt.Sprintf("%s status unknown after %d seconds; operation may still be in progress", title,
			int(waited.Seconds())),
	}.as(OutcomeUnknown)
}

// WriteFailed reports that the request could not be stored and was therefore not started.
func (r SwitchoverRequest) WriteFailed() Reply {
	return Refused(http.StatusServiceUnavailable, "failed to write failover key into DCS")
}
