package api

import (
	"time"

	"github.com/pgha/pgha/internal/election"
)

// SwitchoverRequest is a well-formed POST /switchover or /failover. Its methods return the replies.
type SwitchoverRequest election.FailoverRequest

// IsSwitchover reports whether r is a switchover, which names the leader, rather than a manual failover.
func (r SwitchoverRequest) IsSwitchover() bool { return r.Leader != "" }

// RestartRequest is a well-formed POST /restart. The zero value requests an immediate, unconditional restart.
type RestartRequest struct {
	Schedule        time.Time // zero means now
	Role            string    // primary, standby_leader, replica or empty
	PostgresVersion string    // empty means any
	Timeout         time.Duration
	RestartPending  bool
	WithoutPoolers  bool `json:",omitempty"` // leave the connection poolers alone
}

// ReinitializeRequest is a POST /reinitialize.
type ReinitializeRequest struct {
	Force      bool `json:"force,omitempty"`       // cancel the running job
	FromLeader bool `json:"from_leader,omitempty"` // clone only from the leader
	FromRemote bool `json:"from_remote,omitempty"` // a standby leader clones the remote cluster
}

// ReinitializeTimeout is how long an agent waits for the checks before a clone, or for a canceled job to end. It then
// refuses the request.
const ReinitializeTimeout = 2 * time.Minute
