package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Failsafe mode: a leader that cannot reach the store remains the leader as long as every member of the failsafe set
// promises not to race for the leader key (hazard 15 in docs/concepts/safety.md).

// Promises is the state of failsafe mode: the rounds that a leader has run, and the promises that a standby has given.
type Promises struct {
	election.FailsafeRounds
	Round uint64
	OkAt  election.Instant // start of the last round in which all members promised
	Given election.Instant // end of the last promise given to a primary
}

// Peers sends requests to the other members.
type Peers interface {
	// Probe queries the given members and returns their responses.
	Probe(ctx context.Context, others []election.Member) []election.Probe
	// SendHeartbeat sends a heartbeat to the leader, and waits until the response is one interval overdue. It passes
	// every response to Member.RecordHeartbeat, including one that arrives after it has returned.
	SendHeartbeat(ctx context.Context, leader election.Member, h Heartbeat) election.HeartbeatResult
	// RequestPromises requests a promise from each member. It describes the members that refused or did not respond,
	// and returns "" if all promised.
	RequestPromises(
		ctx context.Context,
		v *election.View,
		round uint64,
		members []election.FailsafeMember,
		timeout time.Duration,
	) (refused string)
	// Candidate returns an error if the candidate is unreachable or not eligible. manual is true for a manual failover,
	// which may lose commits.
	Candidate(ctx context.Context, m election.Member, manual bool) error
	// Replayed returns the current replay position of a standby.
	Replayed(ctx context.Context, m election.Member) (election.LSN, error)
	// CaughtUp waits until a member has received the WAL up to end.
	CaughtUp(ctx context.Context, m election.Member, end election.LSN) error
}

// writePromisers publishes the failsafe set. From the time the request is sent until the watch shows the new set, a
// round must include both sets, because a candidate may already have read the new one.
func (m *Member) writePromisers(ctx context.Context, v *election.View, members []election.FailsafeMember) error {
	first, ok := false, false
	m.With(func() { first, ok = m.Promises.Write(v, members) })
	if !ok {
		return errors.New("did not write the failsafe set: a failsafe round has started since the decision")
	}
	err := m.write(ctx, &m.steps.writeFailsafe, "", dcs.WriteFailsafe(v.LeaderLease.Revision, v.Store.Cluster.FailsafeRev, members))
	if errors.Is(err, dcs.ErrUnavailable) && first {
		m.With(m.Promises.Unwritten)
	}
	if err != nil {
		return fmt.Errorf("could not write the failsafe set: %w", err)
	}
	return nil
}

// requestPromises runs one failsafe round. If all members promise, the leader lease is extended, counted from before
// the first request. Otherwise nothing changes.
func (m *Member) requestPromises(ctx context.Context, v *election.View, members []election.FailsafeMember) error {
	var round uint64
	m.With(func() {
		m.Promises.Round++
		m.Promises.Begin()
		round = m.Promises.Round
	})
	sent := m.rt.Now()
	refused := m.peers.RequestPromises(ctx, v, round, members, election.RoundTimeout(v.LeaderLease.TTL))
	if refused == "" {
		refused = election.RoundInvalid(*m.now(), members)
	}
	if refused == "" {
		if err := m.extendByPromises(ctx, v.LeaderLease.Revision, sent); err != nil {
			refused = err.Error()
			m.With(func() { m.Promises.Unconfirmed(sent) })
		}
	}
	var was string
	m.With(func() {
		was = m.Promises.Last.Refused
		m.Promises.End(refused, m.rt.Now())
		if refused == "" {
			m.Promises.OkAt = sent
		}
	})
	if refused == "" {
		m.Count.FailsafeRoundsOK.Add(1)
		m.log.Info(
			"failsafe mode: all members confirmed this leader",
			zap.Int("members", len(members)),
			zap.Duration("took", m.rt.Now()-sent),
		)
		return nil
	}
	m.Count.FailsafeRoundsFailed.Add(1)
	if was != refused {
		m.log.Warn("failsafe mode: not all members confirmed this leader; the primary will be demoted unless they "+
			"do or the consensus store becomes reachable", zap.String("why", refused))
	}
	return nil
}

// extendByPromises extends the leader lease after a successful failsafe round, once the fencer has accepted the new
// deadline.
func (m *Member) extendByPromises(ctx context.Context, revision int64, sent election.Instant) (err error) {
	var leadership election.LeaderLease
	m.With(func() { leadership, err = m.Promised(revision, sent, m.env()) })
	if err == nil && !m.extend(ctx, leadership) {
		err = errors.New("could not extend the fencer's deadline")
	}
	return err
}

// Promise handles a failsafe request from a primary that cannot reach the store. The primary may continue if this
// member promises not to race for as long as the primary relies on it. received is the arrival time of the request, and
// ttl is the TTL that it names, or zero. The fencer persists the promise before it is given. Promise returns the View
// that it evaluated, and the reason for a refusal.
func (m *Member) Promise(
	ctx context.Context,
	requester string,
	received election.Instant,
	ttl time.Duration,
) (v *election.View, refused string) {
	m.racing.Lock() // no race may begin between the check and the record
	defer m.racing.Unlock()
	v = m.now()
	if why := cmp.Or(election.MayPromise(*v, requester), election.PromiseTooLong(*v, ttl)); why != "" {
		return v, why
	}
	if !v.Policy.FailsafeMode && len(v.Store.Cluster.Failsafe) == 0 {
		return v, "failsafe mode is off"
	}
	until := received + election.PromiseLength(*v, ttl)
	if err := m.Fencer.promise(ctx, until); err != nil {
		return v, "could not persist the promise: " + err.Error()
	}
	first := false
	m.With(func() {
		first = m.Promises.Given < m.rt.Now()
		m.Promises.Given = max(m.Promises.Given, until)
	})
	m.Count.Promises.Add(1)
	if first {
		m.log.Warn(
			"failsafe mode: the primary cannot reach the consensus store; this member will not start an election",
			zap.String("to", requester),
			zap.Duration("for", until-m.rt.Now()),
		)
	}
	m.Wake()
	return v, ""
}

// promisedUntil returns the time before which this member must not acquire the leader key after a lease expiry. The
// caller must hold the lock.
func (m *Member) promisedUntil() election.Instant {
	st, _ := m.Fencer.State()
	return election.PromisedUntil(&m.Known.Cluster, m.Policy.TTL, st.PromiseUntil, st.LostAt)
}
