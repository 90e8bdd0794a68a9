package server

import (
	"context"
	"errors"
	"maps"
	"math"
	"net/netip"
	"net/url"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/netfence"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// PostgreSQL reports success for a commit whose wait for a standby is canceled. While commits are blocked, the network
// fence therefore rejects cancel requests (docs/concepts/safety.md, "Canceled commits").

const (
	// commitWaitsInterval is the time between two samples. A blocked commit is detected within two intervals.
	commitWaitsInterval = 200 * time.Millisecond
	// holdRepeatInterval is how often a hold is sent again, because a new or reinstalled fence has none.
	holdRepeatInterval = time.Second
)

// cancelHold keeps the fencer's hold in line with the waiting commits.
type cancelHold struct {
	log  *zap.Logger
	send func(context.Context, netfence.Hold) error

	// sent is the last hold that was requested. pending is how often it must still be sent.
	sent    netfence.Hold
	sentAt  election.Instant
	pending int
	failure string
}

// holdSends is how often each change is sent. A request that has timed out can overtake the next one.
const holdSends = 2

// set sends h to the fencer if that is due.
func (c *cancelHold) set(ctx context.Context, h netfence.Hold, now election.Instant) {
	changed := h.Cancels != c.sent.Cancels || h.Connections != c.sent.Connections
	if changed {
		c.pending = holdSends
	}
	if c.pending == 0 && (!h.Active() || now-c.sentAt < holdRepeatInterval) {
		return
	}
	c.sent, c.sentAt = h, now
	err := c.send(ctx, h)
	if err == nil || errors.Is(err, fencer.ErrUnsupported) {
		c.pending = max(0, c.pending-1)
	}
	switch {
	case err != nil && (h.Active() || changed) && err.Error() != c.failure:
		c.failure = err.Error()
		c.log.Warn("could not change the hold on cancel requests", zap.Bool("hold", h.Active()), zap.Error(err))
	case err != nil || !changed:
	case h.Connections:
		c.log.Warn("holding back new connections: commits are blocked, and neither the voters nor the consensus " +
			"store confirm this leader")
	case h.Cancels:
		c.log.Info("rejecting cancel requests: commits are waiting for a standby")
	default:
		c.log.Info("stopped rejecting cancel requests")
	}
}

// KeepHoldingCancels watches the commits of a synchronous primary until ctx ends. permit returns the member's
// ServePermit. A hold outlasts the agent, the leader lease and failed queries: it ends only when the server shows that
// its commits are no longer blocked, or with the network fence.
func (s *Server) KeepHoldingCancels(ctx context.Context, permit func() lease.Permit) error {
	hold := cancelHold{log: s.Log, send: s.sendHold, pending: holdSends} // the previous agent may have left one
	standbys := map[string]netip.Addr{}
	var waits postgres.CommitWaits
	for samples := 0; ctx.Err() == nil; {
		observed := s.NextObservation()
		last, managed := s.facts.noteStandbys(standbys)
		state, connected := s.fencerLink.fencer.State()
		fenced := state.NetFence == fencer.NetFenceUp
		if connected && !fenced {
			hold.sent, hold.pending = netfence.Hold{}, 0
		}
		synchronous := last.Role == pgstate.RolePrimary && last.SyncNames != ""
		if !synchronous && !hold.sent.Active() && hold.pending == 0 && !waits.Exposed {
			waits = postgres.CommitWaits{}
			select {
			case <-observed:
			case <-ctx.Done():
			}
			continue
		}
		if next, ok := s.sampleCommitWaits(ctx); ok {
			waits = next
			samples++
		}
		now := s.facts.Clock()
		if connected && fenced && samples > 1 { // one sample cannot show that a commit is blocked
			h := netfence.Hold{Cancels: waits.Blocked && managed}
			h.Connections = h.Cancels && isolated(permit(), now)
			if h.Connections {
				h.Except = slices.SortedFunc(maps.Values(standbys), netip.Addr.Compare)
			}
			hold.set(ctx, h, now)
		}
		wait.Sleep(ctx, untilNextSample(now))
	}
	return ctx.Err()
}

// untilNextSample aligns the samples to the agent's other timers, unless the last one was late.
func untilNextSample(now election.Instant) time.Duration {
	return max(commitWaitsInterval-now%commitWaitsInterval, commitWaitsInterval*3/4)
}

// isolated reports whether a leader has lost its lease, or has no recent confirmation by its voters or the store.
func isolated(p lease.Permit, now election.Instant) bool {
	p.Until = math.MaxInt64 // other reasons to fail the health check do not count
	return !p.Lease.Held() || now > p.ServeUntil()
}

// sampleCommitWaits queries the waiting commits and reports those that were canceled. The next observation reports a
// server that does not respond.
func (s *Server) sampleCommitWaits(ctx context.Context) (_ postgres.CommitWaits, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, observeTimeout)
	defer cancel()
	waits, err := s.pg.Status.CommitWaits(ctx)
	if err != nil {
		return waits, false
	}
	if waits.Cancelled > 0 {
		s.CancelledWaits.Add(uint64(waits.Cancelled))
		s.Log.Warn("commits were acknowledged before they were replicated, because their synchronous wait was "+
			"canceled; a failover could lose them", zap.Int("commits", waits.Cancelled))
	}
	var problems []problem.Problem
	if waits.Exposed {
		problems = append(problems, problem.New(problem.CommitsCanceled,
			"clients canceled commits that waited for a standby: PostgreSQL reported success, and a failover now "+
				"would lose them").WithRemedy("bring a synchronous standby back before you replace this primary"))
	}
	s.SetProblemsWhile("canceled commits", whileServerUp, problems...)
	return waits, true
}

// noteStandbys records the addresses from which the other members connect, or are expected to. It returns the last
// observation, and whether pgha manages the synchronous standbys.
func (f *Facts) noteStandbys(addresses map[string]netip.Addr) (_ postgres.Observation, managed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	const registered, connected = "registered ", "connected "
	c := &f.Known.Cluster
	for _, m := range c.Members {
		if u, err := url.Parse(m.ConnURL); err == nil && m.Name != f.Self.Name {
			if a, err := netip.ParseAddr(u.Hostname()); err == nil {
				addresses[registered+m.Name] = a
			}
		}
	}
	for _, sender := range f.Observation.Replication {
		_, known := c.Member(sender.Member())
		if a, err := netip.ParseAddr(sender.ClientAddr); err == nil && known {
			addresses[connected+sender.Member()] = a
		}
	}
	return f.Observation, f.Policy.Sync.Mode != election.SyncOff
}

// sendHold passes a hold to the fencer.
func (l *fencerLink) sendHold(ctx context.Context, h netfence.Hold) error {
	c := l.client.Load()
	if c == nil {
		return fencer.ErrClosed
	}
	ctx, cancel := context.WithTimeout(ctx, member.FencerTimeout)
	defer cancel()
	return c.Hold(ctx, h)
}
