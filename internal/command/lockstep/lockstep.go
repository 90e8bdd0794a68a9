// Package lockstep lets the hosts of a migration run a list of steps together, without a consensus store: no host begins
// a step before all have completed the previous one. It decides nothing about who may write.
package lockstep

import "slices"

// Goal is the list of steps that a host follows. It only ever increases, and a host adopts the highest of its peers.
//
// An operator can replace Migrate by Finish or by Back, but not Finish by Back. A host with Back has therefore never
// reported Finish, so no host has begun that list.
type Goal int

// The goals. Rehearse and Cancel have no steps.
const (
	Rehearse Goal = iota
	Cancel
	Migrate
	Finish
	Back
)

// Progress is the position of one host. It is stored on the host, and sent to the others.
type Progress struct {
	Goal Goal `json:"goal"`
	// Done is the number of steps of Goal that the host has completed.
	Done int `json:"done"`
	// Without lists the addresses of the hosts that the operator has declared lost.
	Without []string `json:"without,omitempty"`
}

// Follow returns the progress of a host that has received that of a peer.
func (p Progress) Follow(peer Progress) Progress {
	if peer.Goal > p.Goal {
		p.Goal, p.Done = peer.Goal, 0
	}
	if peer.Goal == p.Goal {
		p.Without = slices.Compact(slices.Sorted(slices.Values(slices.Concat(p.Without, peer.Without))))
	}
	return p
}

// Behind returns the hosts that have not completed as many steps of the same goal. The next step may begin if there are
// none. peers holds the last progress that each host has reported.
func (p Progress) Behind(hosts []string, peers map[string]Progress) (behind []string) {
	for _, host := range hosts {
		peer := peers[host]
		if !slices.Contains(p.Without, host) && (peer.Goal != p.Goal || peer.Done < p.Done) {
			behind = append(behind, host)
		}
	}
	return behind
}
