package sim

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
)

// storeClient is an agent's client for the simulated store. As with dcs.Store, a request succeeds, fails definitely, or
// has an unknown outcome. Seeded bugs that misinterpret a response are injected here.
type storeClient struct {
	a *agent
	// term and took are the Raft term and the round-trip time of the last keep-alive.
	term   uint64
	took   time.Duration
	voting bool // a vote is being cast or withdrawn
}

var _ member.Store = (*storeClient)(nil)

// call sends a request. do runs in the store, and its error is the store's response.
func call[T any](ctx context.Context, c *storeClient, write bool, do func(*store) (T, error)) (got T, err error) {
	w, s := c.a.w, c.a.w.store
	left, era := min(endOf(ctx)-c.a.now(), member.StoreTimeout), s.era
	if ctx.Err() != nil || left <= 0 {
		return got, dcs.ErrUnavailable
	}
	var response T
	switch o := w.net.request(w.running, s.index(), left, func(respond func(outcome)) {
		switch {
		case s.up:
			if err = dcs.ErrUnavailable; s.era == era { // otherwise the store process was replaced and the request is lost
				response, err = do(s)
			}
			respond(responded)
		case w.cfg.StoreRefuses || w.chance(0.5):
			respond(refused)
		}
	}); {
	case o == responded:
		return response, err
	case o == timedOutRequest && write:
		return got, dcs.ErrUnknownOutcome
	default:
		return got, dcs.ErrUnavailable
	}
}

func (c *storeClient) Load(ctx context.Context) (election.Cluster, error) {
	cluster, err := call(ctx, c, false, func(s *store) (election.Cluster, error) { return *s.decoded(), nil })
	if l := &cluster.Leader; c.a.w.bug(BugPreviousName) && l.Present && l.Name != c.a.n.name {
		id := l.Lease
		*l = election.Leader{}
		c.a.spawn(func(t *task) {
			for ; ; t.sleep(time.Second) {
				_, _ = c.KeepAlive(c.a.ctx(), id)
			}
		})
	}
	return cluster, err
}

func (c *storeClient) Grant(ctx context.Context, ttl time.Duration) (dcs.Grant, error) {
	if st, connected := c.a.Fencer.State(); c.a.w.bug(BugShortLeaseKeepsDeadline) && connected && c.a.Leadership.Held() {
		st.Token.Until = c.a.now() // pretend that the deadline needs no shortening
		c.a.Fencer.Connected(fencerClient{c.a}, st)
	}
	return call(ctx, c, true, func(s *store) (dcs.Grant, error) { return s.grant(ttl), nil })
}

func (c *storeClient) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	sent := c.a.now()
	ka, err := call(ctx, c, false, func(s *store) (dcs.KeepAlive, error) { return s.keepAlive(id, c.a.n.index) })
	if err == nil {
		c.term, c.took = ka.RaftTerm, c.a.now()-sent
	}
	return ka, err
}

func (c *storeClient) LeaseGone(ctx context.Context, id election.LeaseID) (bool, error) {
	return call(ctx, c, false, func(s *store) (bool, error) { return s.leaseAt(id) < 0, nil })
}

func (c *storeClient) Prove(ctx context.Context) (dcs.Proof, error) {
	own := c.a.Leader()
	if c.a.w.bug(BugKeepAliveAlone) && own.Held() {
		leader := dcs.KV{Key: dcs.KeyLeader, Value: []byte(c.a.n.name), ModRevision: own.Revision, Lease: own.Lease}
		return dcs.Proof{Present: true, Leader: leader, RaftTerm: c.term}, nil
	}
	if l := c.a.Known.Cluster.Leader; c.a.w.bug(BugStaleSource) && !own.Held() && c.a.Job.Kind != election.JobNone {
		return dcs.Proof{
			Present: l.Present,
			Leader:  dcs.KV{Key: dcs.KeyLeader, Value: []byte(l.Name), ModRevision: l.ModRevision, Lease: l.Lease},
		}, nil
	}
	p, err := call(ctx, c, false, func(s *store) (dcs.Proof, error) { return s.prove(), nil })
	if c.a.w.bug(BugIgnoreTerm) {
		p.RaftTerm = c.term
	}
	return p, err
}

func (c *storeClient) WhyNot(context.Context, dcs.Txn) error {
	return errNot("a compared key has changed")
}

func (c *storeClient) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	w := c.a.w
	switch {
	case w.bug(BugReadOutcome) && rewrites(txn, c.a.Releasing):
		return c.readOutcome(ctx, c.a.Releasing)
	case w.bug(BugPreviousIncarnation) && !c.a.isSettled && rewrites(txn, c.a.Releasing):
		return dcs.TxnResult{Done: true, Revision: c.a.Releasing, RaftTerm: c.term}, nil
	case w.bug(BugKeepDataID) && writes(txn, dcs.PrefixVote) && c.a.Job.Kind != election.JobNone:
		return dcs.TxnResult{Done: true}, nil
	}
	c.voting = writes(txn, dcs.PrefixVote)
	res, err := call(ctx, c, true, func(s *store) (dcs.TxnResult, error) { return s.apply(c.a.n.encodeTxn(txn)) })
	c.voting = false
	if w.bug(BugFreshWithoutTerm) {
		res.RaftTerm = c.term
	}
	if errors.Is(err, dcs.ErrUnknownOutcome) {
		switch {
		case w.bug(BugUnknownIsFailure) && c.a.Releasing != 0 && writes(txn, dcs.KeyLeader),
			w.bug(BugSyncUnknown) && writes(txn, dcs.KeySync):
			return res, dcs.ErrUnavailable
		case w.bug(BugThawUnknown) && writes(txn, dcs.PrefixVote) && len(txn.Then[0].Value) < len(`{"epoch":1}`):
			return dcs.TxnResult{Done: true}, nil
		}
	}
	return res, err
}

// writes reports whether a transaction writes a key with the given prefix.
func writes(txn dcs.Txn, prefix string) bool {
	return slices.ContainsFunc(txn.Then, func(op dcs.Op) bool { return strings.HasPrefix(op.Key, prefix) })
}

// rewrites reports whether a transaction rewrites the leader key that has the given revision.
func rewrites(txn dcs.Txn, revision int64) bool {
	return revision != 0 && slices.ContainsFunc(txn.Then,
		func(op dcs.Op) bool { return op.Key == dcs.KeyLeader && !op.Delete }) &&
		slices.ContainsFunc(txn.If, func(c dcs.Cmp) bool { return c.Key == dcs.KeyLeader && c.Revision == revision }) &&
		!writes(txn, dcs.KeyRelease)
}

// readOutcome implements BugReadOutcome: it uses a read to decide the outcome of a request that may still be in flight.
func (c *storeClient) readOutcome(ctx context.Context, revision int64) (dcs.TxnResult, error) {
	p, err := c.Prove(ctx)
	return dcs.TxnResult{
		Done: err == nil && p.Present && p.Leader.ModRevision == revision, Revision: revision,
		RaftTerm: p.RaftTerm,
	}, err
}

// errNot returns the error for a step whose precondition is not met.
func errNot(what string) error { return errors.New(what) }
