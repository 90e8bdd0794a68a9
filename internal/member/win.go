package member

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/election/lease"
)

// How the leader key is won: taken from nobody, taken over by votes, put back, or adopted after a hand-over. Of an unknown outcome
// nothing follows: if it was done the key hangs on the own lease, and the snapshot that shows it leads to rule lease.adopt.

// acquire tries to create the leader key.
func (m *Member) acquire(ctx context.Context, v *election.View, act election.AcquireLeader) error {
	l, err := m.fresh(ctx)
	if err != nil {
		return err
	}
	// The key may be gone because this member gave it away, just now or a moment ago. An error, so that it is not asked again at once.
	goes, over := false, false
	m.With(func() { goes, over = m.MayGo(v.Own.Revision), v.Own.Held() && m.Leader().Revision != v.Own.Revision })
	if goes || over {
		return errors.New("acquire the leader key: this member has given it away, or may have")
	}
	epoch := act.LeaderEpoch
	epoch.Lease, epoch.TTL = l.ID, l.TTL
	if v.Own.Held() && v.Store.Cluster.LeaderEpoch.ModRevision > v.Own.Revision {
		return errors.New("acquire the leader key: another leader epoch began since this leader lease, the key that is gone was not its")
	}
	// Putting the own key back is no race: the promises were given to this very leader. One that came since is to the leader of a newer
	// leader epoch, over which nothing is won here.
	if why := m.beginRace(v.Store.Cluster.LeaderEpoch.ModRevision, v.Own.Held() || election.EndedWhole(v)); why != "" {
		return errors.New("acquire the leader key: " + why)
	}
	m.With(func() { m.Sync.Level = election.LevelOfAcquisition(*v, epoch.Epoch) })
	res, err := m.store.Apply(ctx, dcs.AcquireLeader(m.name, l.ID, v.Store.Cluster, epoch, act.Sync))
	m.With(func() { m.Race.End(res.MayBeDone(err)) })
	if err != nil {
		return fmt.Errorf("acquire the leader key: %w", err)
	}
	if !res.Done {
		m.readKey(ctx, v.Own.Revision)
		return fmt.Errorf("acquire the leader key: %w", errChanged)
	}
	m.log.Info("leader key acquired", zap.Int64("revision", res.Revision), zap.Uint64("epoch", epoch.Epoch))
	return m.won(ctx, l, res)
}

// takeOver replaces the leader key by the votes that the plan counted.
func (m *Member) takeOver(ctx context.Context, v *election.View, act election.TakeOver) error {
	l, err := m.fresh(ctx)
	if err != nil {
		return err
	}
	act.LeaderEpoch.Lease, act.LeaderEpoch.TTL = l.ID, l.TTL
	if why := m.beginRace(v.Store.Cluster.LeaderEpoch.ModRevision, true); why != "" {
		return errors.New("take over: " + why)
	}
	m.With(func() { m.Sync.Level = election.LevelOfTakeover(act) })
	c := &v.Store.Cluster
	res, err := m.store.Apply(ctx, dcs.TakeOver(m.name, l.ID, *c, act))
	m.With(func() {
		m.Race.End(res.MayBeDone(err))
		if res.MayBeDone(err) && (act.Over != 0 || c.Release.LeaderRevision != c.LeaderEpoch.ModRevision) {
			m.takenFromLive(err == nil, act.Over == 0)
		}
	})
	if err != nil {
		return fmt.Errorf("take over: %w", err)
	}
	if !res.Done {
		m.readKey(ctx, v.Own.Revision)
		return fmt.Errorf("take over: the leader, the voters or a vote: %w", errChanged)
	}
	m.Count.Takeovers.Add(1)
	m.log.Warn("took over by votes", zap.Int64("revision", res.Revision), zap.Uint64("epoch", act.LeaderEpoch.Epoch),
		zap.Int64("over", act.Over), zap.Int("votes", len(act.Votes)))
	return m.won(ctx, l, res)
}

// readKey takes up who holds the leader key, after a try to take it that failed: that may be newer than the watch.
func (m *Member) readKey(ctx context.Context, revision int64) {
	if p, err := m.store.Prove(ctx); err == nil {
		m.contradicted(p, revision)
	}
}

// won takes up a leader key that a transaction gave, unless the keep-alive before it was answered in another raft term: by a leader of the
// store that was none any more, perhaps. The key hangs on the own lease, so it is adopted then, with a proof of its own.
func (m *Member) won(ctx context.Context, l lease.Lease, res dcs.TxnResult) error {
	m.Count.Writes.Add(1)
	own, sure := l.LeaderLease(res.Revision, res.RaftTerm)
	if !sure {
		m.log.Info("leader key won in another raft term than the lease was renewed in")
		return nil
	}
	return m.take(ctx, own, false)
}

// take records a leader lease that was just won, or a claim to make the cluster, and arms the fencer with it.
func (m *Member) take(ctx context.Context, own election.Own, claim bool) error {
	voters := false
	m.With(func() {
		m.Won(own, claim)
		_, voters = m.heardByVoters()
	})
	if err := m.armWon(ctx, own); err != nil {
		return err
	}
	if voters {
		m.ProveNow() // only a proof of a moment ago lets this member show itself as the leader
	}
	m.News()
	return nil
}

// armWon arms the fencer with a leader lease that was just won, unless somebody who needed it armed was faster.
func (m *Member) armWon(ctx context.Context, own election.Own) error {
	m.arming.Lock()
	defer m.arming.Unlock()
	done := false
	m.With(func() {
		f := m.Fencer.View()
		done = m.FencerHolds(f) && f.Revision == own.Revision
	})
	if done {
		return nil
	}
	// The leader lease is there whatever is left of the caller's patience; the call has its own bound.
	armed, err := m.Fencer.arm(context.WithoutCancel(ctx), m.token(own))
	if err != nil {
		return fmt.Errorf("arm the fencer: %w", err)
	}
	m.With(func() { m.ArmedFor(own.Revision, armed) })
	return nil
}

// ensureArmed gives the fencer the present leader lease again if it does not hold it.
func (m *Member) ensureArmed(ctx context.Context) (armed uint64, err error) {
	m.arming.Lock()
	defer m.arming.Unlock()
	var own election.Own
	ready := false
	m.With(func() {
		ready, err = m.Ready(m.Fencer.View())
		own, armed = m.Own, m.Armed
	})
	switch {
	case err != nil:
		return 0, err
	case ready:
		return armed, m.Fencer.mayLead(ctx)
	}
	if armed, err = m.Fencer.arm(ctx, m.token(own)); err != nil {
		return 0, fmt.Errorf("arm the fencer: %w", err)
	}
	goes := false
	m.With(func() {
		m.Armed = armed
		goes = m.MayGo(own.Revision)
	})
	if goes { // a release that began meanwhile may not have seen this arm
		return 0, errors.Join(errors.New("the leader key is being given away"), m.Fencer.disarm(ctx, armed))
	}
	return armed, m.Fencer.mayLead(ctx)
}

// adopt takes up a leader key that hangs on the own lease: nobody else ever puts a key under it.
func (m *Member) adopt(ctx context.Context, revision int64) error {
	l, err := m.fresh(ctx)
	if err != nil {
		return err
	}
	ans, err := m.proof(ctx, l.ID, revision)
	if err != nil {
		return err
	}
	if !ans.Holds {
		return errors.New("the leader key is not on this agent's lease any more")
	}
	own := election.Own{Revision: revision, Lease: l.ID, Sent: ans.Sent, TTL: ans.TTL}
	given := false
	m.With(func() { given = m.Released == revision })
	if given {
		// A release or hand-over of this very key was given up on and may still be on its way.
		revision, known := m.tryRewrite(ctx, own)
		if !known || revision == 0 {
			return errors.New("it is not known whether the leader key was given away")
		}
		own.Revision = revision
	}
	m.With(func() {
		if m.Sync.unsure { // how it was taken is not remembered, so the longer time counts
			m.takenFromLive(true, true)
		}
	})
	return m.take(ctx, own, false)
}

// putBack writes the own leader key over the older one of a store that went back in time, and takes it up as one that was handed over: by a
// proof of its own.
func (m *Member) putBack(ctx context.Context, v *election.View, act election.PutBack) error {
	l, err := m.fresh(ctx)
	if err != nil {
		m.ProveNow() // the lease may be one that the store does not know any more
		return fmt.Errorf("put the leader key back: %w", err)
	}
	act.LeaderEpoch.Lease, act.LeaderEpoch.TTL = l.ID, l.TTL
	res, err := m.store.Apply(ctx, dcs.PutBack(m.name, l.ID, v.Store.Cluster, act))
	if err == nil && !res.Done {
		err = errors.New("something changed meanwhile")
	}
	if err != nil {
		m.ProveNow()
		return fmt.Errorf("put the leader key back: %w", err)
	}
	m.Count.Writes.Add(1)
	m.log.Warn("leader key put back", zap.Int64("revision", res.Revision), zap.Uint64("epoch", act.LeaderEpoch.Epoch))
	return m.adopt(ctx, res.Revision)
}

// takenFromLive notes that the leader key was taken, or may have been, from a leader that may live, and so go on showing itself for a
// while; vacant: the key was gone by then. Callers hold the lock.
func (m *Member) takenFromLive(known, vacant bool) {
	m.Sync.unsure = !known
	if known {
		m.Sync.ServeFrom = election.ServeFrom(m.w.Now(), m.Policy.Sync.Silence, vacant)
	}
}

// beginRace begins a race for the leader key. free: it does not rest on the old leader's time, so that no promise bars it.
func (m *Member) beginRace(over int64, free bool) (why string) {
	m.racing.Lock() // behind a promise that is being given
	defer m.racing.Unlock()
	m.With(func() { why = m.Race.Begin(over, free, m.promisedUntil() > m.w.Now()) })
	return why
}
