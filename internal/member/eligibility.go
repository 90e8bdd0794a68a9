package member

import (
	"time"

	"github.com/pgha/pgha/internal/election"
)

// EligibilityCache holds, by member name, the last report of whether the member will soon be eligible to lead.
type EligibilityCache map[string]cachedEligibility

type cachedEligibility struct {
	at     election.Instant
	report election.PendingCandidate
}

// eligibilityTTL is how long a cached report is used. A host that is busy with recovery may miss some probes.
const eligibilityTTL = 2 * time.Second

// Update caches new responses, and fills in recent cached reports for the members that did not respond.
func (s EligibilityCache) Update(now election.Instant, replies []election.Probe, responded func(i int) bool) {
	for i := range replies {
		a := &replies[i]
		if responded(i) {
			s[a.Name] = cachedEligibility{now, a.Pending}
		} else if last := s[a.Name]; now-last.at < eligibilityTTL {
			a.Pending = last.report
		}
	}
}
