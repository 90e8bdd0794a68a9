package election

import (
	"time"
)

// maxBackoffFactor limits FailoverBackoff.Factor.
const maxBackoffFactor = 4

// FailoverBackoff counts a series of primaries that were replaced or restarted because of a timeout. If that keeps
// happening, the environment or the workload is the likely cause, and each further failover only ends more sessions.
//
// Each agent counts what it has observed. The members need not agree, because waiting longer is always safe.
type FailoverBackoff struct {
	Count int
	// At is the time of the last one. The series ends Policy.FailoverBackoff later.
	At Instant
}

// With returns b with one more failover or restart.
func (b FailoverBackoff) With(now Instant, p *Policy) FailoverBackoff {
	return FailoverBackoff{Count: b.recent(now, p) + 1, At: now}
}

func (b FailoverBackoff) recent(now Instant, p *Policy) int {
	if now-b.At >= p.FailoverBackoff {
		return 0
	}
	return b.Count
}

// Factor returns how many times as long as configured the timeouts for a silent and for a stalled primary are.
func (b FailoverBackoff) Factor(now Instant, p *Policy) int {
	return min(max(b.recent(now, p), 1), maxBackoffFactor)
}

// SilenceTimeout returns the timeout for LeaderHeartbeat.Lost.
func (b FailoverBackoff) SilenceTimeout(now Instant, p *Policy) time.Duration {
	return time.Duration(b.Factor(now, p)) * p.Sync.FailoverTimeout
}

func (v *View) stallTimeout() time.Duration {
	return time.Duration(v.Backoff.Factor(v.Now, &v.Policy)) * v.Policy.StallTimeout
}

// FailedOverByTimeout reports whether the next snapshot shows that the leader was replaced because it was silent or
// stalled. Requested changes, and crashes that the leader or the heartbeats have shown, do not count.
func (s *Store) FailedOverByTimeout(next *Cluster, heartbeat LeaderHeartbeat) bool {
	old, request := &s.Cluster.LeaderEpoch, &s.Cluster.Failover
	observed := s.LastLeader != "" && s.LastLeader == old.Holder
	replaced := next.LeaderEpoch.Epoch > old.Epoch && next.LeaderEpoch.Holder != old.Holder
	requested := !request.IsZero() && request.ScheduledAt.IsZero()
	switch {
	case !observed || !replaced || requested:
		return false
	case next.Release.LeaderRevision >= old.ModRevision:
		return next.Release.Stalled
	}
	return heartbeat.Refused == 0
}
