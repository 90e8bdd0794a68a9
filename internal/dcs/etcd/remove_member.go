package etcd

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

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
