package member

import (
	"time"

	"github.com/pgha/pgha/internal/election"
)

// SoonSaid is what members said last that could lead soon.
type SoonSaid map[string]heardSoon

type heardSoon struct {
	at   election.Instant
	said election.Soon
}

// soonKept is for how long that counts: a machine on which a server recovers does not answer each question in time.
const soonKept = 2 * time.Second

// Keep takes up new answers, and fills in what those said that did not answer this time.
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
