package agent

import (
	"math"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

const (
	// maxBacklog is how many bytes of WAL of unknown age a standby may lack and still serve reads.
	maxBacklog = 16 << 20
	// readerGrace is how long the sessions of a lagging standby continue. A query can hold up replay for as long, with
	// the default max_standby_streaming_delay.
	readerGrace = 30 * time.Second
)

// readGate decides whether a standby is current enough for the read ports. The lock of the facts guards it.
type readGate struct {
	clock lagClock
	last  api.Freshness
	// contact is when this standby last heard from the leader or the store. It is zero until it has.
	contact election.Instant
}

// update sets the lag and the freshness in st, whose server, view and deadlines must be complete. limit is
// pgha.maximum_read_lag.
func (g *readGate) update(st *api.State, limit time.Duration, log *zap.Logger) {
	st.Lag = g.clock.observe(st)
	if st.Lag == nil {
		return
	}
	freshness, reason := g.judge(st, limit)
	if freshness == api.Current && g.last != api.Current {
		log.Info("this standby serves the read ports again")
	} else if freshness != g.last {
		log.Warn("the read ports avoid this standby", zap.String("reason", reason),
			zap.Bool("closes_sessions", freshness == api.Stale))
	}
	st.Freshness, g.last = freshness, freshness
}

func (g *readGate) judge(st *api.State, limit time.Duration) (freshness api.Freshness, reason string) {
	s, lag := st.Server, time.Duration(st.Lag.Seconds*float64(time.Second))
	silence := g.silence(st)
	switch {
	case s.ReplayDelayed:
		return api.Stale, "recovery_min_apply_delay is set"
	case s.ReplayPaused:
		return api.Stale, "WAL replay is paused"
	case limit == 0:
		return api.Current, ""
	case silence > limit:
		// The other members may have continued without this one, so all of that time can be lag.
		return max(g.last, beyond(silence, limit)), "it reaches neither the leader nor the consensus store"
	case lag <= limit && g.clock.backlog <= maxBacklog:
		return api.Current, ""
	}
	freshness = beyond(lag, limit)
	// The last WAL of a lost leader never arrives, and the standbys are then all that clients have left.
	if s.ReplicationState != "streaming" && st.View.Leader == "" {
		freshness = min(freshness, g.last)
	}
	return freshness, "its lag exceeds pgha.maximum_read_lag"
}

// silence returns how long the standby has been cut off from the cluster, or zero while it can measure its lag.
func (g *readGate) silence(st *api.State) time.Duration {
	now, known := st.Server.ObservedAt, max(st.ViewUntil, st.FailsafeUntil)
	if known != 0 {
		g.contact = max(g.contact, known-st.TTL)
	}
	if st.Server.ReplicationState == "streaming" && !st.Server.Cascades { // another standby may be cut off too
		g.contact = now
	}
	switch {
	case now < known:
		return 0
	case g.contact == 0: // it may have been cut off long before the agent started
		return math.MaxInt64
	}
	return now - g.contact
}

// beyond returns the freshness of a standby that is too far behind for new connections.
func beyond(lag, limit time.Duration) api.Freshness {
	if lag-limit > readerGrace {
		return api.Stale
	}
	return api.Lagging
}
