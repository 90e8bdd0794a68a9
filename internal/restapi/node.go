package restapi

import (
	"context"
	"encoding/json"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// Observer is the part of the agent that health checks use. Its methods must not run SQL, call the consensus store or
// take a lock that is held during such calls. Load balancers call them hundreds of times per second, and they must
// return even when everything else is blocked.
type Observer interface {
	// State returns the last published state. It is never nil and is immutable. The zero value describes a member with
	// no information.
	State() *api.State
	// Now returns the local CLOCK_BOOTTIME.
	Now() election.Instant
	// LeaderUntil returns the instant until which this node may report itself as the leader, or zero if it is not the
	// leader. It is computed on each call and accounts for everything that must fail the check: ownership that was not
	// confirmed again, an unresponsive fencer, and too few responding synchronous standbys. It is compared with Now for
	// each request, so /primary fails even if the loop is hung.
	LeaderUntil() election.Instant
}

// Operator is the part of the agent that the other endpoints use. Every context has a deadline.
type Operator interface {
	// Fresh returns State after a new observation of the local server. It serves GET /patroni, whose positions peers
	// compare before they compete for the leader key. The agent merges concurrent calls into one observation, and
	// returns the last published state if that fails or ctx ends.
	Fresh(ctx context.Context) *api.State
	// Cluster loads the current content of the consensus store (row R-011).
	Cluster(ctx context.Context) (api.ClusterView, error)
	// PatchConfig merges the JSON object patch into the dynamic configuration (row R-098).
	PatchConfig(ctx context.Context, patch json.RawMessage) api.Reply
	// PutConfig replaces the dynamic configuration with the JSON object doc (row R-099).
	PutConfig(ctx context.Context, doc json.RawMessage) api.Reply
	// Switchover performs or schedules a well-formed request and waits for the outcome (rows ).
	// CancelSwitchover cancels a scheduled switchover (row R-109).
	Switchover(ctx context.Context, req api.SwitchoverRequest) api.Reply
	CancelSwitchover(ctx context.Context) api.Reply
	// Restart restarts PostgreSQL and waits for it, or schedules a restart (row R-101). CancelRestart cancels a
	// scheduled restart (row R-102).
	Restart(ctx context.Context, req api.RestartRequest) api.Reply
	CancelRestart(ctx context.Context) api.Reply
	// Reload makes the main loop reread the configuration (row R-100).
	Reload(ctx context.Context) api.Reply
	// Reinitialize starts a new clone of this member (row R-103).
	Reinitialize(ctx context.Context, req api.ReinitializeRequest) api.Reply
	// Failsafe responds to a primary that cannot reach the consensus store (row R-110). FailsafeAccepted means that the
	// promise not to compete for the leader key is already durable. lsn is then this member's received or replayed
	// position, or zero if unknown.
	Failsafe(ctx context.Context, req api.FailsafeRequest) (reply api.Reply, lsn pgstate.LSN)
	// CaughtUp waits until this server has received WAL up to lsn or ctx ends, and returns the received position. It is
	// woken by observations and does not poll.
	CaughtUp(ctx context.Context, lsn pgstate.LSN) (received pgstate.LSN, ok bool)
}

// HeartbeatObserver is an optional extension of Node that records which members receive its heartbeat responses (see
// getHeartbeat). Only the leader of a synchronous cluster needs it.
type HeartbeatObserver interface {
	// Heartbeat records that the member from had not voted against the leader key of the given revision at the given
	// time (local CLOCK_BOOTTIME). Unknown names must be ignored. Heartbeat must not block.
	Heartbeat(from string, revision int64, at election.Instant)
}

// ClusterWatcher is an optional extension of Node for the proxies, which each request the addresses once per second.
type ClusterWatcher interface {
	// WatchedCluster is like Cluster, but returns what the agent's watch has delivered, without ClusterView.Members. ok
	// is false unless the consensus store has responded recently.
	WatchedCluster() (view api.ClusterView, ok bool)
}

// DuplicateNameObserver is an optional extension of Node that is notified of such probes.
type DuplicateNameObserver interface {
	// DuplicateName reports that an agent with the same name, possibly this one, sent a probe from the given host. The
	// method must not block. If it returns false, this agent yields: the response
	// is 503 and the other agent may continue.
	DuplicateName(from, incarnation string) (keepsRunning bool)
}

// Node is the HTTP server's view of the agent.
type Node interface {
	Observer
	Operator
}
