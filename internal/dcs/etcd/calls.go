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
// response could be matched to a later request (hazard 6 in docs/concepts/safety.md).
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
