package etcd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Load implements dcs.Store.
func (s *Store) Load(ctx context.Context) (dcs.Snapshot, error) {
	return hedge(ctx, s, "load", s.load)
}

func (s *Store) load(ctx context.Context, e *endpoint) (dcs.Snapshot, error) {
	resp, err := e.kv.Range(ctx, &pb.RangeRequest{Key: []byte(s.prefix), RangeEnd: prefixEnd(s.prefix)})
	if err != nil {
		return dcs.Snapshot{}, err
	}
	if err := s.checkTerm(resp.Header); err != nil {
		return dcs.Snapshot{}, err
	}
	snap := dcs.Snapshot{
		Revision:  resp.Header.Revision,
		ClusterID: resp.Header.ClusterId,
		RaftTerm:  resp.Header.RaftTerm,
	}
	for _, kv := range resp.Kvs {
		snap.KVs = append(snap.KVs, s.keyValue(kv))
	}
	return snap, nil
}

// keyValue converts a stored key to one relative to the base path.
func (s *Store) keyValue(kv *mvccpb.KeyValue) dcs.KV {
	key := strings.TrimPrefix(string(kv.Key), s.prefix)
	return dcs.KV{
		Key:            key,
		Value:          boundedValue(key, kv.Value),
		CreateRevision: kv.CreateRevision,
		ModRevision:    kv.ModRevision,
		Lease:          election.LeaseID(kv.Lease),
	}
}

// maxMemberValue is the size limit of a member key in bytes. Its content is copied into every status and listing. Other
// keys are limited by etcd, to 1.5 MiB by default.
const maxMemberValue = 256 << 10

// boundedValue replaces a value that would be too expensive to decode or display by one that is invalid for every key,
// so that no reader of the store needs limits of its own.
func boundedValue(key string, value []byte) []byte {
	if safetext.TooDeep(value, safetext.MaxStoredDepth) ||
		len(value) > maxMemberValue && strings.HasPrefix(key, dcs.PrefixMembers) {
		return []byte("(ignored: too large or too deeply nested)")
	}
	return value
}

// prefixEnd returns the first key after all keys with the prefix.
func prefixEnd(prefix string) []byte { return []byte(clientv3.GetPrefixRangeEnd(prefix)) }

// Prove implements dcs.Store.
func (s *Store) Prove(ctx context.Context) (dcs.Proof, error) {
	return hedge(ctx, s, "read leader key", func(ctx context.Context, e *endpoint) (dcs.Proof, error) {
		resp, err := e.kv.Range(ctx, &pb.RangeRequest{Key: []byte(s.prefix + dcs.KeyLeader)})
		if err != nil {
			return dcs.Proof{}, err
		}
		if err := s.checkTerm(resp.Header); err != nil {
			return dcs.Proof{}, err
		}
		p := dcs.Proof{RaftTerm: resp.Header.RaftTerm, Revision: resp.Header.Revision}
		if len(resp.Kvs) > 0 {
			p.Leader, p.Present = s.keyValue(resp.Kvs[0]), true
		}
		return p, nil
	})
}

// Grant implements dcs.Store. If the response is lost, the lease is never renewed and expires.
func (s *Store) Grant(ctx context.Context, ttl time.Duration) (dcs.Grant, error) {
	seconds := int64((ttl + time.Second - 1) / time.Second)
	return hedge(ctx, s, "grant lease", func(ctx context.Context, e *endpoint) (dcs.Grant, error) {
		resp, err := e.lease.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: max(seconds, 1)})
		if err != nil {
			return dcs.Grant{}, err
		}
		if resp.Error != "" {
			return dcs.Grant{}, fmt.Errorf("etcd: %s", resp.Error)
		}
		if err := s.checkCluster(e, resp.Header.GetClusterId()); err != nil {
			return dcs.Grant{}, err
		}
		return dcs.Grant{ID: election.LeaseID(resp.ID), TTL: time.Duration(resp.TTL) * time.Second}, nil
	})
}

// KeepAlive implements dcs.Store.
func (s *Store) KeepAlive(ctx context.Context, id election.LeaseID) (dcs.KeepAlive, error) {
	return hedge(ctx, s, "keep lease alive", func(ctx context.Context, e *endpoint) (dcs.KeepAlive, error) {
		return s.keepAliveOnce(ctx, e, id)
	})
}

// keepAliveOnce opens a stream for one request and one response. A long-lived stream has no request IDs, so a late
// response could be matched to a later request (hazard 6 in docs/development/proofs.md).
func (s *Store) keepAliveOnce(ctx context.Context, e *endpoint, id election.LeaseID) (dcs.KeepAlive, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := e.lease.LeaseKeepAlive(ctx)
	if err != nil {
		return dcs.KeepAlive{}, err
	}
	if err := stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}); err != nil && !errors.Is(err, io.EOF) {
		return dcs.KeepAlive{}, err
	}
	resp, err := stream.Recv()
	if err != nil {
		return dcs.KeepAlive{}, err
	}
	if err := s.checkTerm(resp.Header); err != nil {
		return dcs.KeepAlive{}, err
	}
	if resp.ID != int64(id) {
		return dcs.KeepAlive{}, fmt.Errorf("%w: received a response for another lease, %x", dcs.ErrUnavailable, resp.ID)
	}
	if resp.TTL <= 0 {
		return dcs.KeepAlive{}, dcs.ErrLeaseNotFound
	}
	return dcs.KeepAlive{TTL: time.Duration(resp.TTL) * time.Second, RaftTerm: resp.Header.RaftTerm}, nil
}

// LeaseGone implements dcs.Store.
func (s *Store) LeaseGone(ctx context.Context, id election.LeaseID) (bool, error) {
	return hedge(ctx, s, "check lease", func(ctx context.Context, e *endpoint) (bool, error) {
		return s.leaseGone(ctx, e, id)
	})
}

// leaseGone first makes sure that the endpoint has applied everything committed before the request, and then lists the
// leases of that same endpoint.
func (s *Store) leaseGone(ctx context.Context, e *endpoint, id election.LeaseID) (bool, error) {
	read, err := e.kv.Range(ctx, &pb.RangeRequest{Key: []byte(s.prefix + dcs.KeyLeader), KeysOnly: true})
	if err != nil {
		return false, err
	}
	if err := s.checkTerm(read.Header); err != nil {
		return false, err
	}
	resp, err := e.lease.LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	if status.Code(err) == codes.PermissionDenied || status.Code(err) == codes.Unimplemented {
		return s.leaseGoneOnLeader(ctx, e, id, read.Header)
	}
	if err != nil {
		return false, err
	}
	if resp.Header.GetMemberId() != read.Header.MemberId || resp.Header.GetClusterId() != read.Header.ClusterId {
		return false, fmt.Errorf("%w: two different etcd members respond at one endpoint", dcs.ErrUnavailable)
	}
	return !slices.ContainsFunc(resp.Leases, func(l *pb.LeaseStatus) bool { return l.ID == int64(id) }), nil
}

// leaseGoneOnLeader is the fallback for users who may not list leases because other users' keys are attached to some.
// LeaseTimeToLive needs no such permission. etcd's leader serves it after applying what it has committed, but a new
// leader may not have committed the grant yet. Linearizable reads before and after it in one raft term rule that out.
func (s *Store) leaseGoneOnLeader(
	ctx context.Context, e *endpoint, id election.LeaseID, before *pb.ResponseHeader,
) (bool, error) {
	ttl, err := e.lease.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: int64(id)})
	if err != nil || ttl.GrantedTTL > 0 { // a lease that is overdue but not revoked can be extended by the next leader
		return false, err
	}
	after, err := e.kv.Range(ctx, &pb.RangeRequest{Key: []byte(s.prefix + dcs.KeyLeader), KeysOnly: true})
	if err != nil {
		return false, err
	}
	for _, h := range []*pb.ResponseHeader{ttl.Header, after.Header} {
		if h.GetClusterId() != before.ClusterId || h.GetMemberId() != before.MemberId ||
			h.GetRaftTerm() != before.RaftTerm {
			return false, fmt.Errorf("%w: the etcd leader or the responding member changed during the check",
				dcs.ErrUnavailable)
		}
	}
	return ttl.TTL < 0, nil
}

// Revoke implements dcs.Store.
func (s *Store) Revoke(ctx context.Context, id election.LeaseID) error {
	// Lease IDs are never reused, so repeating a revocation is harmless. However, "not found" may then be the effect of
	// an earlier attempt.
	_, err := write(ctx, s, true, func(ctx context.Context, e *endpoint) (bool, error) {
		_, err := e.lease.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: int64(id)})
		return err == nil, err
	}, func(done bool) bool { return done })
	if err != nil {
		return fmt.Errorf("could not revoke the lease: %w", err)
	}
	return nil
}

// The number of passes over all endpoints when each fails immediately, and the pause between them.
const (
	rounds     = 3
	roundPause = 100 * time.Millisecond
)

// response is the result from one endpoint.
type response[T any] struct {
	from  *endpoint
	value T
	err   error
	sent  bool // for a write, whether it was sent
}

// hedge tries the endpoints in order, starting the next as soon as the previous has failed or is slow, and returns the
// first successful or final response. The request must be harmless if several endpoints execute it. op is the prefix
// for errors.
func hedge[T any](
	ctx context.Context, s *Store, op string, call func(context.Context, *endpoint) (T, error),
) (T, error) {
	v, err := hedgeRounds(ctx, s, call)
	if err != nil {
		return v, fmt.Errorf("%s: %w", op, err)
	}
	return v, nil
}

func hedgeRounds[T any](ctx context.Context, s *Store, call func(context.Context, *endpoint) (T, error)) (T, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	var zero T
	var last error
	for round := range rounds {
		order, err := s.endpoints(ctx)
		if err != nil {
			return zero, err
		}
		v, err, decided := hedgeRound(ctx, s, order, call)
		if decided {
			return v, err
		}
		if err != nil {
			last = err
		}
		if ctx.Err() != nil || round == rounds-1 {
			break
		}
		wait.Sleep(ctx, roundPause)
	}
	return zero, unavailable(ctx, last)
}

// hedgeRound tries each endpoint once. The last result is false if none gave a final response.
//
// The first request runs in the caller's goroutine, and no other goroutine starts if it responds in time, as it nearly
// always does. An agent makes such a request every few seconds, and a new goroutine would have to grow its stack each
// time.
func hedgeRound[T any]( //nolint:revive // the flag belongs last
	ctx context.Context,
	s *Store,
	order []*endpoint,
	call func(context.Context, *endpoint) (T, error),
) (T, error, bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := &round[T]{
		s:         s,
		order:     order,
		call:      call,
		delay:     s.hedgeDelay(ctx),
		responses: make(chan response[T], len(order)),
	}
	ended := make(chan struct{})
	late := time.AfterFunc(r.delay, func() {
		defer close(ended)
		defer cancel() // the first request is no longer needed
		s.suspect(order[0])
		r.follow(ctx, true)
	})
	v, err := do(ctx, order[0], call)
	inTime := late.Stop()
	if verdict, err := classify(err); inTime && verdict == verdictFinal {
		return v, err, true
	}
	if err == nil || ctx.Err() == nil { // otherwise the error comes from the cancellation
		r.responses <- response[T]{from: order[0], value: v, err: err}
	}
	if inTime {
		r.follow(ctx, false)
	} else {
		<-ended
	}
	return r.value, r.err, r.decided
}

// round is the state of a request whose first endpoint was slow or failed.
type round[T any] struct {
	s         *Store
	order     []*endpoint
	call      func(context.Context, *endpoint) (T, error)
	delay     time.Duration
	responses chan response[T]

	value   T
	err     error
	decided bool
}

// follow waits for the first endpoint and tries the others in turn. If next is true it starts the second immediately.
func (r *round[T]) follow(ctx context.Context, next bool) {
	timer := time.NewTimer(r.delay)
	defer timer.Stop()
	for tried, open := 1, 1; ; next = true {
		if next && tried < len(r.order) {
			e := r.order[tried]
			go func() {
				v, err := do(ctx, e, r.call)
				r.responses <- response[T]{from: e, value: v, err: err}
			}()
			tried++
			open++
			timer.Reset(r.delay)
		}
		if open == 0 {
			return
		}
		select {
		case a := <-r.responses:
			open--
			v, err := classify(a.err)
			if v == verdictFinal {
				r.s.prefer(a.from, before(r.order[:tried], a.from))
				r.value = a.value
				r.err = err
				r.decided = true
				return
			}
			r.err = err
		case <-timer.C:
			r.s.suspect(r.order[tried-1])
		case <-ctx.Done():
			if open == tried {
				// No endpoint responded, so start with another one next time.
				r.s.demote(r.order[0])
			}
			return
		}
	}
}

// before returns the endpoints that were tried before e.
func before(tried []*endpoint, e *endpoint) []*endpoint {
	return tried[:max(0, slices.Index(tried, e))]
}

// hedgeDelay returns how long to wait for one endpoint before trying the next. It is shorter near the deadline, so that
// all endpoints are still tried.
func (s *Store) hedgeDelay(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return s.opts.HedgeDelay
	}
	return min(s.opts.HedgeDelay, max(time.Until(deadline)/4, time.Millisecond))
}
