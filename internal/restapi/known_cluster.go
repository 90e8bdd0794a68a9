package restapi

import "github.com/pgha/pgha/internal/election"

// KnownMember is a member in the agent's last view of the consensus store, or one that has left that view recently.
type KnownMember struct {
	Name    string `json:"name"`
	APIURL  string `json:"api_url,omitempty"`
	ConnURL string `json:"conn_url,omitempty"`
	// Missing is true if the member's key is gone. MissingMS is for how long, or zero if that is unknown.
	Missing   bool  `json:"missing,omitempty"`
	MissingMS int64 `json:"missing_ms,omitempty"`
}

// KnownCluster is the part of GET /pgha/why that lets a client describe the cluster without the consensus store.
type KnownCluster struct {
	// Serving is true if this member passes the leader's health check.
	Serving bool `json:"serving"`
	// OutageMS estimates for how long the cluster has had no running leader. It is zero if it has one.
	OutageMS int64         `json:"outage_ms,omitempty"`
	Members  []KnownMember `json:"members"`
}

// knownCluster returns nil if the agent has no information about the cluster.
func (m snapshot) knownCluster() *KnownCluster {
	if len(m.View.Members)+len(m.View.Departed) == 0 {
		return nil
	}
	k := &KnownCluster{Serving: m.leader}
	if m.OutageSince != 0 {
		k.OutageMS = max(1, (m.now - m.OutageSince).Milliseconds())
	}
	known := func(m election.Member) KnownMember {
		return KnownMember{Name: m.Name, APIURL: m.APIURL, ConnURL: m.ConnURL}
	}
	for _, member := range m.View.Members {
		k.Members = append(k.Members, known(member))
	}
	for _, departed := range m.View.Departed {
		member := known(departed.Member)
		// Of a member that left before this agent started, only the name of its slot is known.
		member.Missing = true
		if member.APIURL != "" {
			member.MissingMS = max(1, (m.now - departed.Since).Milliseconds())
		}
		k.Members = append(k.Members, member)
	}
	return k
}
