package server

import (
	"sync"
	"time"

	"github.com/pgha/pgha/internal/election"
)

// diskTestValidity, plus loop_wait, is how long after its start a successful test shows that a standby's disks work.
const diskTestValidity = 5 * time.Second

// diskRecoveryDelay is how long a standby's tests do not count after it has recovered. If the storage is shared, the
// leader recovers at about the same time, and must notice that before it is offered a successor.
const diskRecoveryDelay = 10 * time.Second

// diskEvidence decides whether a standby tells a stalled leader that its disks work. It recognizes a recovery by a period
// without a successful test, because stalled storage can block a test, fail it, or keep it from starting.
type diskEvidence struct {
	mu sync.Mutex
	// awaitedSince is when the leader's stall was first seen, or the end of the last successful test after that. It is zero
	// while the leader reports no stall.
	awaitedSince election.Instant
	// trustedFrom is the end of diskRecoveryDelay.
	trustedFrom election.Instant
	// tested is the start of the last successful test that counts.
	tested election.Instant
}

// observe must be called in each pass of the decision loop. It reports whether the disks are to be tested.
func (e *diskEvidence) observe(v *election.View) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	c := &v.Store.Cluster
	if leader, _ := c.Member(c.Leader.Name); !leader.Stalled {
		e.awaitedSince = 0
	} else if e.awaitedSince == 0 {
		e.awaitedSince = v.Now
	}
	return election.TestsDisk(v)
}

func (e *diskEvidence) recordSuccess(start, end election.Instant, loopWait time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	since := start
	if e.awaitedSince != 0 {
		since, e.awaitedSince = min(start, e.awaitedSince), end
	}
	if end-since >= diskTestValidity+loopWait {
		e.trustedFrom = end + diskRecoveryDelay
	} else if end >= e.trustedFrom {
		e.tested = start
	}
}

func (e *diskEvidence) works(v *election.View) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return election.TestsDisk(v) && e.tested != 0 && v.Now-e.tested < diskTestValidity+v.Policy.LoopWait
}
