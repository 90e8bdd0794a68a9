package document

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// observer measures, on the local clock, for how long the counter of each lease has not changed.
//
//	since          confirmed (at first)                        TTL              deadline
//	  ├── the watch suffices ──┼── a read every ttl/10 ──────────┼─ RollbackGrace ──┤
//
// A watch that is silent does not show that the store would have accepted a renewal. From the last 60% of the TTL on,
// only time between successful reads counts. After a failed or late read the measurement starts again, so that the end
// of an outage does not depose a leader that could not renew.
type observer struct{ timers []timer }

type timer struct {
	lease    Lease
	deadline election.Instant
	// confirmed is the time up to which the absence of renewals counts.
	confirmed election.Instant
	lifetime  time.Duration
}

func (t *timer) restart(now election.Instant) {
	t.deadline = now + t.lifetime
	t.confirmed = t.deadline - t.lease.TTL*6/10
	if critical := t.lifetime == t.lease.TTL; critical {
		t.deadline += RollbackGrace(t.lease.TTL)
	}
}

// observe records a new version of the document. now must not be earlier than the response that contained it.
func (o *observer) observe(d *Document, now election.Instant) {
	timers := make([]timer, 0, len(d.Leases))
	for _, l := range d.Leases {
		t := timer{lease: l, lifetime: d.lifetime(l)}
		// The lifetime grows when the lease loses its last critical key. It shrinks only together with a new counter.
		if i := slices.IndexFunc(o.timers, func(t timer) bool { return t.lease == l }); i >= 0 {
			old := o.timers[i]
			longer := max(0, t.lifetime-old.lifetime)
			t.lifetime = old.lifetime + longer
			t.deadline = old.deadline + longer
			t.confirmed = old.confirmed + longer
		} else {
			t.restart(now)
		}
		timers = append(timers, t)
	}
	o.timers = timers
}

// responded records the success of a linearizable request that was sent at the given time.
func (o *observer) responded(sent, now election.Instant) {
	for i := range o.timers {
		if t := &o.timers[i]; now-t.confirmed > t.lease.TTL/4 {
			t.restart(now)
		} else {
			t.confirmed = max(t.confirmed, sent)
		}
	}
}

// failed records that a request failed.
func (o *observer) failed(now election.Instant) {
	for i := range o.timers {
		o.timers[i].restart(now)
	}
}

// expired reports whether the lease, with exactly this counter, may be ended.
func (o *observer) expired(l Lease) bool {
	return slices.ContainsFunc(o.timers, func(t timer) bool { return t.lease == l && t.confirmed >= t.deadline })
}

// next returns when the next read is due and how long it may take. ok is false if there are no leases.
func (o *observer) next() (due election.Instant, timeout time.Duration, ok bool) {
	for _, t := range o.timers {
		if at := min(t.confirmed+t.lease.TTL/10, t.deadline); !ok || at < due {
			due = at
			timeout = t.lease.TTL / 4
			ok = true
		}
	}
	return due, timeout, ok
}
