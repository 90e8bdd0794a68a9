package etcd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/coreos/go-semver/semver"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/dcs"
)

// EndpointStatus is the status that one endpoint reports.
type EndpointStatus struct {
	Endpoint string
	Version  string
	Member   uint64 // ID of the etcd server
	Leader   uint64 // ID of its current leader, or zero
	Problems []string
	Err      error

	from *endpoint
}

// Member is a member of the etcd cluster.
type Member struct {
	ID   uint64
	Name string // empty if it was added but never started
}

// Admin manages the members of the etcd cluster. No decision about PostgreSQL depends on it.
type Admin struct{ s *Store }

// Admin returns the operations on the etcd cluster's members.
func (s *Store) Admin() *Admin { return &Admin{s} }

// MemberList returns the members of the etcd cluster.
func (a *Admin) MemberList(ctx context.Context) ([]Member, error) {
	resp, err := hedge(ctx, a.s, "could not list etcd members", func(
		ctx context.Context, e *endpoint,
	) (*pb.MemberListResponse, error) {
		return e.cluster.MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	})
	if err != nil {
		return nil, err
	}
	out := make([]Member, len(resp.Members))
	for i, m := range resp.Members {
		out[i] = Member{ID: m.ID, Name: m.Name}
	}
	return out, nil
}

// CanLead reports whether a member that has returned its status also serves a linearizable read. A learner does not, nor
// does a member whose disk has stalled. While etcd tries to transfer its leadership to the latter, it rejects all writes.
func (a *Admin) CanLead(ctx context.Context, member EndpointStatus) bool {
	ctx, cancel := a.s.bound(ctx)
	defer cancel()
	_, err := do(ctx, member.from, func(ctx context.Context, e *endpoint) (*pb.RangeResponse, error) {
		return e.kv.Range(ctx, &pb.RangeRequest{Key: []byte(a.s.prefix + dcs.KeyLeader), KeysOnly: true})
	})
	return err == nil
}

// MoveLeader transfers etcd's leadership to target. The request goes to the current leader, the only member that
// accepts it. It succeeds immediately if target is already the leader.
func (a *Admin) MoveLeader(ctx context.Context, target uint64) error {
	members := a.Status(ctx) // has its own timeout, which one unresponsive member uses up
	ctx, cancel := a.s.bound(ctx)
	defer cancel()
	for _, st := range members {
		switch {
		case st.Err != nil || st.Leader == 0 || st.Leader != st.Member:
			continue
		case st.Leader == target:
			return nil
		}
		_, err := do(ctx, st.from, func(ctx context.Context, e *endpoint) (*pb.MoveLeaderResponse, error) {
			return e.maint.MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: target})
		})
		if err != nil {
			_, err = classify(err)
			return fmt.Errorf("could not transfer etcd leadership: %w", err)
		}
		return nil
	}
	return fmt.Errorf("could not transfer etcd leadership: %w: no endpoint is the etcd leader", dcs.ErrUnavailable)
}

// KnownStaleLessor reports whether an etcd version has a known bug by which a deposed leader keeps serving lease
// requests or revokes live leases (etcd issue 15247). The text describes the bug and the remedy. An unknown version is
// assumed to be unaffected.
//
// According to etcd's changelogs, wrongly revoked leases are fixed in 3.4.31, 3.5.13 and 3.6.0, and successful renewals
// of an ended lease in 3.4.38, 3.5.23 and 3.6.5.
func KnownStaleLessor(version string) (bool, string) {
	v, err := semver.NewVersion(version)
	if err != nil {
		return false, ""
	}
	older := func(minor, patch int64) bool {
		return v.Major == 3 && v.Minor == minor && v.LessThan(semver.Version{Major: 3, Minor: minor, Patch: patch})
	}
	switch {
	case v.Major < 3 || (v.Major == 3 && v.Minor < 4):
		return true, fmt.Sprintf("etcd %s has a bug by which a deposed etcd leader can serve keep-alives and revoke "+
			"live leases (etcd issue 15247), and this series has no fix; upgrade to 3.5.23, 3.6.5 or later", version)
	case older(4, 31), older(5, 13):
		return true, fmt.Sprintf("etcd %s has a bug by which a deposed etcd leader can serve keep-alives and revoke "+
			"live leases (etcd issue 15247); fixed in 3.4.31 and 3.5.13, upgrade to 3.5.23, 3.6.5 or later", version)
	case older(4, 38), older(5, 23), older(6, 5):
		return true, fmt.Sprintf("etcd %s has a bug by which the renewal of a lease that is being revoked can "+
			"succeed (etcd issue 20547); fixed in 3.4.38, 3.5.23 and 3.6.5", version)
	default:
		return false, ""
	}
}

// Status queries all endpoints in parallel. The results are in order of preference.
func (a *Admin) Status(ctx context.Context) []EndpointStatus {
	ctx, cancel := a.s.bound(ctx)
	defer cancel()
	order, err := a.s.endpoints(ctx)
	if err != nil {
		return []EndpointStatus{{Err: err}}
	}
	return parallel.Map(order, func(e *endpoint) EndpointStatus {
		resp, err := do(ctx, e, a.s.serverStatus)
		if err != nil {
			_, err = classify(err)
			return EndpointStatus{Endpoint: e.target.address, Err: err, from: e}
		}
		return EndpointStatus{
			Endpoint: e.target.address, Version: resp.Version, Problems: resp.Errors,
			Member: resp.Header.GetMemberId(), Leader: resp.Leader, from: e,
		}
	})
}

// RemoveMember removes a server from the etcd cluster. It succeeds if the cluster has no such member.
func (s *Store) RemoveMember(ctx context.Context, id uint64) error {
	// IDs are never reused, so the request is harmless if several endpoints execute it.
	_, err := hedge(ctx, s, fmt.Sprintf("could not remove etcd member %x", id), func(
		ctx context.Context, e *endpoint,
	) (struct{}, error) {
		if err := s.checkBeforeWrite(ctx, e); err != nil {
			return struct{}{}, err
		}
		_, err := e.cluster.MemberRemove(ctx, &pb.MemberRemoveRequest{ID: id})
		if errors.Is(rpctypes.Error(err), rpctypes.ErrMemberNotFound) {
			err = nil
		}
		return struct{}{}, err
	})
	return err
}

// KeyOutside returns a key that does not begin with prefix, or "" if etcd has none.
func (a *Admin) KeyOutside(ctx context.Context, prefix string) (string, error) {
	for _, bounds := range [][2][]byte{{{0}, []byte(prefix)}, {prefixEnd(prefix), {0}}} {
		resp, err := hedge(ctx, a.s, "could not list the keys", func(
			ctx context.Context, e *endpoint,
		) (*pb.RangeResponse, error) {
			return e.kv.Range(ctx, &pb.RangeRequest{Key: bounds[0], RangeEnd: bounds[1], KeysOnly: true, Limit: 1})
		})
		if err != nil {
			return "", err
		}
		if len(resp.Kvs) > 0 {
			return string(resp.Kvs[0].Key), nil
		}
	}
	return "", nil
}

// maxNamespaceKeys limits Clusters, because the namespace "/" may also hold the keys of other programs.
const maxNamespaceKeys = 20000

// Clusters returns the keys of every cluster in a namespace, by cluster name. It reads no value of a key outside these
// clusters. The reads are not linearizable, so no decision may depend on the result.
func (a *Admin) Clusters(ctx context.Context, namespace string) (map[string]dcs.Snapshot, error) {
	read := func(prefix string, keysOnly bool) (*pb.RangeResponse, error) {
		return hedge(ctx, a.s, "could not list the clusters", func(
			ctx context.Context, e *endpoint,
		) (*pb.RangeResponse, error) {
			return e.kv.Range(ctx, &pb.RangeRequest{
				Key: []byte(prefix), RangeEnd: prefixEnd(prefix), KeysOnly: keysOnly, Limit: maxNamespaceKeys,
				Serializable: true,
			})
		})
	}
	root := strings.TrimRight(namespace, "/") + "/"
	listing, err := read(root, true)
	if err != nil {
		return nil, err
	}
	clusters := map[string]dcs.Snapshot{}
	for _, entry := range listing.Kvs {
		name, key, _ := strings.Cut(strings.TrimPrefix(string(entry.Key), root), "/")
		if key != dcs.KeyInitialize {
			continue
		}
		resp, err := read(root+name+"/", false)
		if err != nil {
			return clusters, err
		}
		snap := dcs.Snapshot{Revision: resp.Header.Revision, ClusterID: resp.Header.ClusterId}
		for _, kv := range resp.Kvs {
			relative := a.s.keyValue(kv)
			relative.Key = strings.TrimPrefix(string(kv.Key), root+name+"/")
			snap.KVs = append(snap.KVs, relative)
		}
		clusters[name] = snap
	}
	if listing.More {
		return clusters, fmt.Errorf("could not list all clusters: %s has more than %d keys", root, maxNamespaceKeys)
	}
	return clusters, nil
}
