package member

import (
	"time"

	"github.com/pgha/pgha/internal/election"
)

// EligibilityCache holds, by member name, the last report of whether the member will soon be eligible to lead.
type SoonSaid map[string]heardSoon

type heardSoon struct {
	at   election.Instant
	said election.Soon
}

// eligibilityTTL is how long a cached report is used. A host that is busy with recovery may miss some probes.
const soonKept = 2 * time.Second

// Update caches new responses, and fills in recent cached reports for the members that did not respond.
func (s SoonSaid) Keep(now election.Instant, answers []election.Probe, heard func(i int) bool) {
	for i := range answers {
		a := &answers[i]
		if heard(i) {
			s[a.Name] = heardSoon{now, a.Soon}
		} else if last := s[a.Name]; now-last.at < soonKept {
			a.Soon = last.said
		}
	}
}
