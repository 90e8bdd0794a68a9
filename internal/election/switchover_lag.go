package election

import (
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/scaled"
)

// This file decides how long a switchover waits for its candidate before it stops writes. A promotion first replays all
// WAL, so any lag that is left adds to the outage. Safety does not depend on this wait.

const (
	// smallLag is the replay lag in bytes that does not delay a promotion noticeably.
	smallLag = 1 << 20
	// smallDelay is the same limit as a time. A busy primary is always more than smallLag ahead of its standbys.
	smallDelay = 500 * time.Millisecond
	// lagStallTimeout is how long the lag may fail to shrink. The refusal must precede the response to POST
	// /switchover, which is sent after 20 seconds (row R-108).
	lagStallTimeout = 10 * time.Second
	// catchUpTimeout limits the wait even if the lag shrinks, because the leader accepts no other request meanwhile.
	catchUpTimeout = 5 * scaled.Minute
)

// WaitsForCandidate reports whether the requested handover waits until its candidate has caught up. A manual failover
// and a leader whose server keeps failing cannot wait, and a standby cluster has no writes to stop.
func WaitsForCandidate(v *View) bool {
	return v.Store.Cluster.Failover.IsSwitchover() && v.Local.Role == pgstate.RolePrimary && unfitToLead(v) == ""
}

// MustUnblockReplay reports whether this standby has offered to take over from the leader, so that its replay takes
// precedence over its queries. Resuming a replay that is paused for insufficient settings would stop the server.
func MustUnblockReplay(v *View) bool {
	o, offered := v.Store.Cluster.Offer(v.Self.Name)
	candidate := offered && o.For == v.Store.Cluster.Leader.ModRevision && named(v) && v.otherLeads()
	return candidate && v.standby() && v.Job.Kind == JobNone && v.Local.InsufficientSettings == ""
}

// LagSample is one measurement of a candidate's replay lag, which includes the WAL that it has not received.
type LagSample struct {
	// Flushed is the leader's position, which is read first. Replayed is the candidate's.
	Flushed, Replayed pgstate.LSN
	Began, Ended      Instant
}

// Lag returns the lag in bytes.
func (s LagSample) Lag() uint64 { return pgstate.Behind(s.Flushed, s.Replayed) }

// CatchUp tracks the lag of a switchover candidate. The zero value has no samples.
type CatchUp struct {
	// lowest is the sample with the lowest lag, and mark the one whose position the candidate must reach in smallDelay.
	first, lowest, mark LagSample
}

// Observe adds a sample. done is true if the lag is small. refusal is non-empty if the switchover must be refused.
func (c *CatchUp) Observe(s LagSample) (done bool, refusal string) {
	if *c == (CatchUp{}) {
		*c = CatchUp{s, s, s}
	}
	if s.Lag() < c.lowest.Lag() {
		c.lowest = s
	}
	if s.Ended-c.mark.Began > smallDelay {
		c.mark = s
	}
	switch {
	case s.Lag() <= smallLag || s.Replayed >= c.mark.Flushed:
		return true, ""
	case s.Ended-c.lowest.Ended >= lagStallTimeout:
		return false, fmt.Sprintf("its replay lag of %s has not decreased for %s", LagText(s.Lag()), lagStallTimeout)
	case s.Ended-c.first.Began >= catchUpTimeout:
		return false, fmt.Sprintf("its replay lag is still %s after %s", LagText(s.Lag()), catchUpTimeout)
	}
	return false, ""
}

// LagText formats a lag that is given in bytes.
func LagText(lag uint64) string { return fmt.Sprintf("%.1f MiB", float64(lag)/(1<<20)) }

// replayRank returns the replay lag of a standby for comparison with others. All small lags are equal, so that they do
// not override failover_priority.
func replayRank(v *View, w Walsender) uint64 {
	if w.Replayed == 0 {
		return max(smallLag, pgstate.Behind(v.Local.LSN, w.LSN))
	}
	return max(smallLag, pgstate.Behind(v.Local.LSN, w.Replayed))
}
