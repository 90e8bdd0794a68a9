package api

import (
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

// WhyDocument is the body of GET /pgha/why.
type WhyDocument struct {
	Scope string `json:"scope"`
	Name  string `json:"name"`
	Explanation
	Cluster    *KnownCluster `json:"cluster,omitempty"`
	Deployment Deployment    `json:"deployment,omitempty"`
}

// Explanation is what a member is doing, and why.
type Explanation struct {
	Now       CurrentRule `json:"now,omitzero"`
	Decisions []Decision  `json:"decisions"` // newest last
	// State that restricts this member's actions or its vote. Each field is omitted if it does not apply.
	Frozen     *Freeze    `json:"frozen,omitempty"`
	LostLeader int64      `json:"lost_leader,omitempty"`
	PromiseMS  int64      `json:"promise_remaining_ms,omitempty"`
	Sync       *SyncState `json:"sync,omitempty"`
}

// CurrentRule describes the current plan.
type CurrentRule struct {
	Rule     string            `json:"rule"`
	Reason   string            `json:"reason"`
	AgeMS    int64             `json:"age_ms"`
	Problems []problem.Problem `json:"problems,omitempty"`
	NoWrites bool              `json:"no_writes,omitempty"`
	// Tasks lists the background tasks.
	Tasks []Task `json:"tasks,omitempty"`
}

// Decision is an entry in the history that `pghactl why` shows.
type Decision struct {
	At      time.Time `json:"at"`
	Rule    string    `json:"rule"` // stable rule ID
	Reason  string    `json:"reason"`
	Change  string    `json:"change,omitempty"` // the change that would lead to a different decision
	Actions []string  `json:"actions"`
	Result  string    `json:"result,omitempty"` // empty while in progress
}

// Task reports when a background task last ran and its error, if any.
type Task struct {
	Name      string           `json:"name"`
	Scope     string           `json:"scope,omitempty"`  // human-readable condition under which it runs
	StartedAt election.Instant `json:"-"`                // start of the last run, or zero
	AgeMS     int64            `json:"age_ms,omitempty"` // omitted before the first run
	Failure   string           `json:"failure,omitempty"`
}

// KnownCluster is the part of GET /pgha/why that lets a client describe the cluster without the consensus store.
type KnownCluster struct {
	// Serving is true if this member passes the leader's health check.
	Serving bool `json:"serving"`
	// OutageMS estimates for how long the cluster has had no running leader. It is zero if it has one.
	OutageMS int64         `json:"outage_ms,omitempty"`
	Members  []KnownMember `json:"members"`
}

// KnownMember is a member in the agent's last view of the consensus store, or one that has left that view recently.
type KnownMember struct {
	Name    string `json:"name"`
	APIURL  string `json:"api_url,omitempty"`
	ConnURL string `json:"conn_url,omitempty"`
	// Missing is true if the member's key is gone. MissingMS is for how long, or zero if that is unknown.
	Missing   bool  `json:"missing,omitempty"`
	MissingMS int64 `json:"missing_ms,omitempty"`
}

// Deployment is how an agent is run, which determines the commands in remedies. It is empty if none of these applies.
type Deployment string

// The deployments.
const (
	DeployedWithSystemd  Deployment = "systemd"
	DeployedByInit       Deployment = "init" // with systemd, and with etcd in the unit pgha-etcd
	DeployedOnKubernetes Deployment = "kubernetes"
)
