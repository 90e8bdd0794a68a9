package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Failsafe mode: a leader that cannot reach the store remains the leader as long as every member of the failsafe set
// promises not to race for the leader key (hazard 15 in docs/development/proofs.md).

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
	Replayed(ctx context.Context, m election.Member) (pgstate.LSN, error)
	// CaughtUp waits until a member has received the WAL up to end.
	CaughtUp(ctx context.Context, m election.Member, end pgstate.LSN) error
}

// failsafe requests promises as a leader, and gives them as a standby.
type failsafe struct {
	*shared
	steps    *stepRunner
	deadline *fencerDeadline
	lease    *leaseRenewer

	// racing is held while a promise is persisted and while a leader race begins.
	racing Lock
}

// writePromisers publishes the failsafe set. From the time the request is sent until the watch shows the new set, a
// round must include both sets, because a candidate may already have read the new one.
func (fs *failsafe) writePromisers(ctx context.Context, v *election.View, members []election.FailsafeMember) error {
	first, ok := fs.facts.Promises.BeginWrite(v, members)
	if !ok {
		return errors.New("did not write the failsafe set: a failsafe round has started since the decision")
	}
	err := fs.steps.write(ctx, &fs.steps.writeFailsafe, "",
		dcs.WriteFailsafe(v.LeaderLease.Revision, v.Store.Cluster.FailsafeRev, members))
	if errors.Is(err, dcs.ErrUnavailable) && first {
		fs.facts.Promises.CancelWrite()
	}
	if err != nil {
		return fmt.Errorf("could not write the failsafe set: %w", err)
	}
	return nil
}

// requestPromises runs one failsafe round. If all members promise, the leader lease is extended, counted from before
// the first request. Otherwise nothing changes.
func (fs *failsafe) requestPromises(ctx context.Context, v *election.View, members []election.FailsafeMember) error {
	promises := &fs.facts.Promises
	promises.Round++
	promises.BeginRound()
	sent := fs.rt.Now()
	refused := fs.peers.RequestPromises(ctx, v, promises.Round, members, election.RoundTimeout(v.LeaderLease.TTL))
	if refused == "" {
		refused = election.RoundInvalid(*fs.now(), members)
	}
	if refused == "" {
		if err := fs.extendByPromises(ctx, v.LeaderLease.Revision, sent); err != nil {
			refused = err.Error()
			promises.RecordUnconfirmed(sent)
		}
	}
	was := promises.Last.Refused
	promises.EndRound(refused, fs.rt.Now())
	if refused == "" {
		promises.OkAt = sent
		fs.Count.FailsafeRoundsOK.Add(1)
		fs.log.Info(
			"failsafe mode: all members confirmed this leader",
			zap.Int("members", len(members)),
			zap.Duration("took", fs.rt.Now()-sent),
		)
		return nil
	}
	fs.Count.FailsafeRoundsFailed.Add(1)
	if was != refused {
		fs.log.Warn("failsafe mode: not all members confirmed this leader; the primary will be demoted unless they "+
			"do or the consensus store becomes reachable", zap.String("why", refused))
	}
	return nil
}

// extendByPromises extends the leader lease after a successful failsafe round, once the fencer has accepted the new
// deadline.
func (fs *failsafe) extendByPromises(ctx context.Context, revision int64, sent election.Instant) (err error) {
	leadership, err := fs.facts.Promised(revision, sent, fs.lease.env())
	if err == nil && !fs.deadline.extend(ctx, leadership) {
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
	m.mu.Lock()
	defer m.mu.Unlock()
	m.failsafe.racing.Lock() // no race may begin between the check and the record
	defer m.failsafe.racing.Unlock()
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
	m.Count.Promises.Add(1)
	if m.facts.Promises.Given < m.rt.Now() { // no earlier promise is still in effect
		m.log.Warn(
			"failsafe mode: the primary cannot reach the consensus store; this member will not start an election",
			zap.String("to", requester),
			zap.Duration("for", until-m.rt.Now()),
		)
	}
	m.facts.Promises.Given = max(m.facts.Promises.Given, until)
	m.Wake()
	return v, ""
}
