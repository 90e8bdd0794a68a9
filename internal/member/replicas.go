package member

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// staleReply is how long a standby may leave sent WAL unconfirmed before it counts as disconnected. PostgreSQL keeps
// the WAL sender of a lost standby until wal_sender_timeout.
const staleReply = 2 * time.Second

// replicas tracks the standbys of the local primary across observations.
type replicas struct {
	replied  []reply
	streamed []election.Streamed
	senders  []election.Walsender // of the previous observation
}

// reply is the last status that a WAL sender received. Its timestamp is from the standby's clock, so it only
// distinguishes replies.
type reply struct {
	pid     int
	at      time.Time
	flushed pgstate.LSN
	since   election.Instant
}

// observe returns the standbys that count as connected, and when each last streamed. On a standby, stale and unproven
// WAL senders are not filtered out.
func (r *replicas) observe(
	o *postgres.Observation,
	now election.Instant,
) (senders []election.Walsender, streamed []election.Streamed) {
	primary := o.Role == pgstate.RolePrimary
	replied := r.replied[:0:0]
	streamed = slices.Clone(r.streamed) // earlier Views share the old slice
	for i := range o.Replication {
		w := &o.Replication[i]
		name, last := w.Member(), reply{w.PID, w.ReplyTime, w.FlushLSN, now}
		j := slices.IndexFunc(r.replied, func(b reply) bool {
			return b.pid == last.pid && b.at.Equal(last.at) && b.flushed == last.flushed
		})
		if j >= 0 {
			last = r.replied[j]
		}
		replied = append(replied, last)
		stalled := w.SentLSN > w.FlushLSN && now-last.since > staleReply
		unreliable := primary && (w.State == postgres.UnprovenStandby || stalled)
		if w.State == postgres.UnknownStandby || unreliable {
			continue // treat it as not connected yet
		}
		senders = append(senders, election.Walsender{
			Name: name, State: w.State, LSN: w.FlushLSN, Replayed: w.ReplayLSN, Applied: w.AppliedLSN,
			SyncState: w.SyncState,
		})
		if w.State != "streaming" {
			continue
		}
		j, known := slices.BinarySearchFunc(
			streamed,
			name,
			func(s election.Streamed, name string) int { return strings.Compare(s.Name, name) },
		)
		if !known {
			streamed = slices.Insert(streamed, j, election.Streamed{Name: name})
		}
		streamed[j].At = now
	}
	if !primary {
		*r = replicas{}
		return senders, nil
	}
	for i := range streamed {
		// The time between two observations is not held against a standby, because this host may have been paused.
		if slices.ContainsFunc(r.senders, func(w election.Walsender) bool {
			return w.Name == streamed[i].Name && w.State == "streaming"
		}) {
			streamed[i].At = now
		}
	}
	*r = replicas{replied: replied, streamed: streamed, senders: senders}
	return senders, streamed
}
