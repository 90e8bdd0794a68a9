package dcs

import (
	"context"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// StoreMember is one server of the consensus store. Its JSON form is documented output of pghactl.
type StoreMember struct {
	ID       uint64 `json:"-"`              // zero if no server returned the member list
	Name     string `json:"name,omitempty"` // empty if it never started, or if no server returned the member list
	Endpoint string `json:"endpoint,omitempty"`
	Version  string `json:"version,omitempty"`
	// Healthy is true if the server responded to the caller. It may still lack a quorum.
	Healthy bool   `json:"healthy"`
	Leader  bool   `json:"leader,omitempty"`
	Learner bool   `json:"learner,omitempty"`
	Error   string `json:"error,omitempty"`
	// PeerEndpoint is the address for the other servers. NoLeader is true if a healthy server has no contact with a
	// leader, and Rejected if a request failed without timing out.
	PeerEndpoint string `json:"-"`
	NoLeader     bool   `json:"-"`
	Rejected     bool   `json:"-"`
}

// Inspector is an optional extension of Store for status displays. No decision depends on it.
type Inspector interface {
	// Members returns the store's servers, sorted by name. It also works without a quorum.
	Members(ctx context.Context) []StoreMember
	// LeaseRemaining returns the time until a lease expires unless it is renewed, rounded down to seconds.
	LeaseRemaining(ctx context.Context, id election.LeaseID) (time.Duration, error)
}
