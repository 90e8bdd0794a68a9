package member

import "github.com/pgha/pgha/internal/election"

// EligibilityCache holds, by member name, the last report of whether the member will soon be eligible to lead.
type EligibilityCache map[string]cachedEligibility

type cachedEligibility struct {
	vacantSince election.Instant
	report      election.PendingCandidate
}

// Update caches new responses. For a member that did not respond, it fills in the last report from the same vacancy of
// the leader key, because a host that is busy with recovery may miss any number of probes.
func (s EligibilityCache) Update(vacantSince election.Instant, replies []election.Probe, responded func(i int) bool) {
	for i := range replies {
		a := &replies[i]
		if responded(i) {
			s[a.Name] = cachedEligibility{vacantSince, a.Pending}
		} else if last := s[a.Name]; vacantSince != 0 && last.vacantSince == vacantSince {
			a.Pending = last.report
		}
	}
}
