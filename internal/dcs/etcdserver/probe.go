package etcdserver

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// dialLocal connects to this member's client listener without resolving the advertised address. DNS may be stale after
// a restart, or the name may already be deleted during a shutdown.
func (c *Config) dialLocal() (*grpc.ClientConn, error) { return c.dial(c.ListenClient) }

// Probe returns nil if the local member with configuration cfg is a voter, serves clients and has a leader.
// An open port does not prove this, because etcd opens its listeners before it joins. ctx must have a deadline.
func Probe(ctx context.Context, cfg Config) error {
	cfg.setDefaults()
	conn, err := cfg.dialLocal()
	if err != nil {
		return fmt.Errorf("could not connect to the local etcd member: %w", err)
	}
	defer func() { _ = conn.Close() }()
	status, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
	switch {
	case err != nil:
		return fmt.Errorf("could not query the local etcd member, which may not have joined its cluster: %w", err)
	case status.Leader == 0:
		return errors.New("the local etcd member has no leader")
	case status.IsLearner: // it does not count for the majority, so no other member may be stopped or emptied yet
		return errors.New("the local etcd member is a learner and does not vote yet")
	case len(status.Errors) > 0:
		return fmt.Errorf("the local etcd member reports errors: %q", status.Errors)
	}
	return nil
}
