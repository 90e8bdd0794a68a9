package api

import (
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// StatusDocument is the body of GET /pgha/status: the fields of /patroni and the underlying state.
type StatusDocument struct {
	Status

	Lease    LeaseStatus `json:"lease"`
	Fencer   FencerState `json:"fencer"`
	Loop     LoopState   `json:"loop"`
	Cluster  ViewStatus  `json:"cluster"`
	Sync     *SyncState  `json:"sync,omitempty"`
	Decision *Decision   `json:"last_decision,omitempty"`
	Usage    *Usage      `json:"usage,omitempty"`
}

// LeaseStatus describes the leader lease of a member.
type LeaseStatus struct {
	Leader      bool  `json:"leader"`
	RemainingMS int64 `json:"remaining_ms"`
	TTLMS       int64 `json:"ttl_ms"`
}

// FencerState is the last known state of the fencer.
type FencerState struct {
	Connected   bool     `json:"connected"`
	PID         int      `json:"pid,omitempty"`
	Version     string   `json:"version,omitempty"`
	Armed       bool     `json:"armed"`
	Epoch       uint64   `json:"epoch,omitempty"`
	RemainingMS int64    `json:"remaining_ms,omitempty"`
	Postmaster  int      `json:"postmaster_pid,omitempty"`
	Priority    string   `json:"priority,omitempty"`      // "fifo", "nice", "normal"
	KillMethod  string   `json:"kill_method,omitempty"`   // "cgroup", "scan"
	NetFence    string   `json:"network_fence,omitempty"` // "off", "ready", "up", "failed"
	FencedAgeMS *int64   `json:"fenced_age_ms,omitempty"`
	PromiseMS   int64    `json:"promise_remaining_ms,omitempty"`
	Problems    []string `json:"problems,omitempty"`

	// Until is the deadline T, or zero if the fencer is not armed.
	Until, FencedAt, PromiseUntil election.Instant `json:"-"`
}

// LoopState summarizes the agent's main loop.
type LoopState struct {
	Count    uint64            `json:"count"`
	AgeMS    int64             `json:"age_ms"`
	NextInMS int64             `json:"next_in_ms"`
	Rule     string            `json:"rule"`
	Reason   string            `json:"reason"`
	Problems []problem.Problem `json:"problems,omitempty"`
	// LastAt is the time of the last decision, and Since is when the current plan was first chosen.
	LastAt, Since election.Instant `json:"-"`
	// NoWrites is true if this leader's server is running but accepts no writes. Problems gives the cause.
	NoWrites bool `json:"-"`
}

// ViewStatus summarizes ViewState for a StatusDocument.
type ViewStatus struct {
	Valid           bool        `json:"valid"`
	ValidForMS      int64       `json:"valid_for_ms"`
	Leader          string      `json:"leader,omitempty"`
	LeaderOptime    pgstate.LSN `json:"leader_optime"`
	SynchronousMode string      `json:"synchronous_mode,omitempty"`
	FailsafeMode    bool        `json:"failsafe_mode"`
	FailsafeMember  bool        `json:"failsafe_member"`
	StandbyCluster  bool        `json:"standby_cluster,omitempty"`
	MaximumLag      int64       `json:"maximum_lag_on_failover"`
}

// SyncState describes synchronous replication on the leader. It is zero on any other member and in an asynchronous
// cluster.
type SyncState struct {
	Voters []string `json:"voters"` // the last published set, sorted
	Wait   int      `json:"wait"`   // the number of voters that a commit waits for
	Quorum int      `json:"quorum"` // the number of votes that a quorum failover needs
	// Applied is "yes" once PostgreSQL is confirmed to use the setting, and otherwise "no" or "unknown".
	Applied string `json:"applied"`
	// Lowered counts the server, database, role and subscription settings that weaken synchronous_commit.
	Lowered int `json:"lowered,omitempty"`
}
