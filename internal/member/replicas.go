package member

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// staleReply is how long a standby may leave log unconfirmed that was sent to it before its walsender,
// which PostgreSQL keeps for wal_sender_timeout, counts as a leftover of a standby that is gone.
const staleReply = 2 * time.Second

// replicas follows the standbys of the own primary from one look to the next.
type replicas struct {
	replied  []reply
	streamed []election.Streamed
}

// reply is the last news from the walsender of a process. The time in it is the standby's own clock, so it only tells
// one reply from another.
type reply struct {
	pid     int
	at      time.Time
	flushed election.LSN
	since   election.Instant
}

// look takes up an observation: the standbys that count as connected, and when each was last streaming. One that leads nobody has them all.
func (r *replicas) look(o *postgres.Observation, now election.Instant) (senders []election.Walsender, streamed []election.Streamed) {
	primary := o.Role == election.RolePrimary
	replied := r.replied[:0:0]
	streamed = slices.Clone(r.streamed) // decisions refer to the one before
	for i := range o.Replication {
		w := &o.Replication[i]
		name, last := w.Member(), reply{w.PID, w.ReplyTime, w.FlushLSN, now}
		if j := slices.IndexFunc(r.replied, func(b reply) bool { return b.pid == last.pid && b.at.Equal(last.at) && b.flushed == last.flushed }); j >= 0 {
			last = r.replied[j]
		}
		replied = append(replied, last)
		if w.State == postgres.StrangerStandby || primary && (w.State == postgres.UnprovenStandby || w.SentLSN > w.FlushLSN && now-last.since > staleReply) {
			continue // as if it had not come yet
		}
		senders = append(senders, election.Walsender{Name: name, State: w.State, LSN: w.FlushLSN, Applied: w.AppliedLSN, SyncState: w.SyncState})
		if w.State != "streaming" {
			continue
		}
		j, known := slices.BinarySearchFunc(streamed, name, func(s election.Streamed, name string) int { return strings.Compare(s.Name, name) })
		if !known {
			streamed = slices.Insert(streamed, j, election.Streamed{Name: name})
		}
		streamed[j].At = now
	}
	if !primary {
		*r = replicas{}
		return senders, nil
	}
	r.replied, r.streamed = replied, streamed
	return senders, streamed
}
