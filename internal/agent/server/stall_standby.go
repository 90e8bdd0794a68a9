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

// maxReportGap is the longest time between two reports of the same stall. A single completed request makes the leader
// withdraw its report for several seconds.
const maxReportGap = 30 * time.Second

// diskEvidence decides whether a standby tells a stalled leader that its disks work. It recognizes a recovery by a period
// without a successful test, because stalled storage can block a test, fail it, or keep it from starting.
type diskEvidence struct {
	mu sync.Mutex
	// awaitedSince is when the leader's stall was first seen, or the end of the last successful test after that. It is zero
	// once the leader reports no stall and the local server responds.
	awaitedSince election.Instant
	// leader is the member that last reported a stall. When it withdrew the report at gapSince, a successful test had been
	// awaited for beforeGap. The gap itself does not count, because no test starts during it.
	leader    string
	gapSince  election.Instant
	beforeGap time.Duration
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
	switch leader, _ := c.Member(c.Leader.Name); {
	case !leader.Stalled && e.awaitedSince != 0 && v.Local.Server != election.ServerUnresponsive:
		e.gapSince, e.beforeGap, e.awaitedSince = v.Now, v.Now-e.awaitedSince, 0
	case leader.Stalled && e.awaitedSince == 0:
		if leader.Name != e.leader || v.Now-e.gapSince >= maxReportGap {
			e.beforeGap = 0
		}
		e.leader, e.awaitedSince = leader.Name, v.Now-e.beforeGap
	}
	return election.TestsDisk(v)
}

func (e *diskEvidence) recordSuccess(start, end election.Instant, loopWait time.Duration) {
	e.mu.Lock()
	defer e.mu.Unlock()
	since := start
	if e.awaitedSince != 0 {
		since, e.awaitedSince = min(start, e.awaitedSince), end
	} else if e.beforeGap != 0 { // the test began before the gap
		since = min(start, e.gapSince-e.beforeGap)
	}
	e.beforeGap = 0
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
