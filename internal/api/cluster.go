package api

import (
	"encoding/json"
	"errors"

	"github.com/pgha/pgha/internal/election"
)

// AddressesQuery reduces GET /cluster to the members' names, roles and addresses, and adds TooFewToCommit. It never
// needs a login, because proxies hold no secret.
const AddressesQuery = "only=addresses"

// ClusterDocument is the part of GET /cluster that pgha's clients read. Of a member, they can rely on the fields that
// AddressesQuery selects.
type ClusterDocument struct {
	Members []MemberStatus `json:"members"`
	Scope   string         `json:"scope"`
	// TooFewToCommit is true if no commit is possible until a member returns. Only AddressesQuery returns it.
	TooFewToCommit bool `json:"too_few_to_commit,omitempty"`
}

// UnmarshalJSON skips the fields that have another type in Patroni's format. It copies some from the store.
func (d *ClusterDocument) UnmarshalJSON(data []byte) error {
	type plain ClusterDocument
	if !DecodeObject(data, (*plain)(d)) {
		return errors.New("the cluster's description is not a JSON object")
	}
	return nil
}

// ClusterView holds the content of the consensus store for GET /cluster, both decoded and raw.
type ClusterView struct {
	Scope   string
	Cluster election.Cluster
	// Members holds the raw value of each members/<name> key, for the fields that only API clients use: tags, pending
	// restart reasons and schedules.
	Members         map[string]json.RawMessage
	Pause           bool
	SynchronousMode string // "", "on" or "quorum"
	StrictSync      bool   // commits block while there is no synchronous standby
	StandbyCluster  bool
}

// IsLeader reports whether m holds the leader key.
func (v ClusterView) IsLeader(m election.Member) bool {
	return v.Cluster.Leader.Present && v.Cluster.Leader.Name == m.Name
}
