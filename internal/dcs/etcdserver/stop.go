package etcdserver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"google.golang.org/grpc"
)

// ErrMajority says: without this member the others could not go on.
var ErrMajority = errors.New("the remaining members would lose the majority")

// Members that are asked to stop at the same time each find the others running. So each first notes in the store that it is to
// stop, and who did so earlier counts as gone.
const (
	stopPrefix = "pgha-etcd/stopping/"
	stopEnd    = "pgha-etcd/stopping0"
	// stopNote is how many seconds the note stays when its member has ended.
	stopNote = 30
	// allStop is how long a member waits when all others are to stop, too. Where all are restarted the first is back by then, and
	// they go one after the other.
	allStop = 10 * time.Second
)

func stopKey(id types.ID) string { return stopPrefix + id.String() }

// notes opens the store by this member's own client port, since etcd's server must not be called once it ends by itself.
func (m *Member) notes(ctx context.Context, use func(context.Context, *grpc.ClientConn)) {
	conn, err := m.cfg.dialLocal()
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }() // a connection for one question
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	use(ctx, conn)
}

// noteStop writes the note, or renews it. A store that takes no writes, or none without a password, goes without.
func (m *Member) noteStop(ctx context.Context) {
	now := time.Now()
	m.stopAsked.CompareAndSwap(nil, &now)
	m.notes(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
		if lease, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: stopNote}); err == nil {
			_, _ = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(stopKey(m.etcd.Server.MemberID())), Lease: lease.ID})
		}
	})
}

// stopping gives the notes in their order, as this member knows them: all that are older than its own.
func (m *Member) stopping(ctx context.Context) (keys []string) {
	m.notes(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
		r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{
			Key: []byte(stopPrefix), RangeEnd: []byte(stopEnd), KeysOnly: true, Serializable: true,
			SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND,
		})
		if err != nil {
			return
		}
		for _, kv := range r.Kvs {
			keys = append(keys, string(kv.Key))
		}
	})
	return keys
}

// withdrawStop removes the note of this member's last life, which would end by itself some seconds later.
func (m *Member) withdrawStop(ctx context.Context) {
	own := stopKey(m.etcd.Server.MemberID())
	if slices.Contains(m.stopping(ctx), own) {
		m.notes(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
			_, _ = pb.NewKVClient(conn).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(own)})
		})
	}
}

// CanStop is asked when this member is to stop, again and again until it may. It says, as an error with the reason, why that
// would take the majority from the others now: it asks each other voter whether it runs and has a leader.
func (m *Member) CanStop(ctx context.Context) error {
	cluster, own := m.etcd.Server.Cluster(), m.etcd.Server.MemberID()
	if self := cluster.Member(own); self == nil {
		return errTakenOut // it ends by itself, a second after the others can know of it
	} else if self.IsLearner {
		return nil // it counts for nothing
	}
	others := slices.DeleteFunc(cluster.Members(), func(v *membership.Member) bool { return v.IsLearner || v.ID == own })
	if len(others) == 0 {
		return nil // a cluster of one is stopped by stopping it
	}
	need := (len(others)+1)/2 + 1
	m.noteStop(ctx)
	notes := m.stopping(ctx)
	earlier := notes[:max(0, slices.Index(notes, stopKey(own)))]
	alive := atOnce(others, func(v *membership.Member) bool { return m.cfg.alive(ctx, v.ClientURLs) })
	var up, leaving, down []string
	all := true
	for i, v := range others {
		all = all && slices.Contains(notes, stopKey(v.ID))
		switch {
		case slices.Contains(earlier, stopKey(v.ID)):
			leaving = append(leaving, v.Name)
		case alive[i]:
			up = append(up, v.Name)
		default:
			down = append(down, v.Name)
		}
	}
	if len(up) >= need || all && time.Since(*m.stopAsked.Load()) > allStop {
		return nil
	}
	m.moveLeadership() // the leader cannot be taken out without risk: what it commits last, the others may never hear of
	return fmt.Errorf("%w: %d of %d are needed; without this member there would be: %s; stopping as well: %s; not answering: %s",
		ErrMajority, need, len(others)+1, hostsOf(up), hostsOf(leaving), hostsOf(down))
}
