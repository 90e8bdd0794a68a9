package agent

import (
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/restapi"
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
	last  restapi.Freshness
}

// update sets the lag and the freshness in st, whose server and view must be complete. limit is pgha.maximum_read_lag.
func (g *readGate) update(st *restapi.State, limit time.Duration, log *zap.Logger) {
	st.Lag = g.clock.observe(st)
	if st.Lag == nil {
		return
	}
	freshness, reason := g.judge(st, limit)
	if freshness == restapi.Current && g.last != restapi.Current {
		log.Info("this standby serves the read ports again")
	} else if freshness != g.last {
		log.Warn("the read ports avoid this standby", zap.String("reason", reason),
			zap.Bool("closes_sessions", freshness == restapi.Stale))
	}
	st.Freshness, g.last = freshness, freshness
}

func (g *readGate) judge(st *restapi.State, limit time.Duration) (freshness restapi.Freshness, reason string) {
	s, lag := st.Server, time.Duration(st.Lag.Seconds*float64(time.Second))
	switch {
	case s.ReplayDelayed:
		return restapi.Stale, "recovery_min_apply_delay is set"
	case s.ReplayPaused:
		return restapi.Stale, "WAL replay is paused"
	case limit == 0 || lag <= limit && g.clock.backlog <= maxBacklog:
		return restapi.Current, ""
	case lag > limit+readerGrace:
		freshness = restapi.Stale
	default:
		freshness = restapi.Lagging
	}
	// The last WAL of a lost leader never arrives, and the standbys are then all that clients have left.
	if s.ReplicationState != "streaming" && (st.View.Leader == "" || s.ObservedAt >= st.ViewUntil) {
		freshness = min(freshness, g.last)
	}
	return freshness, "its lag exceeds pgha.maximum_read_lag"
}
