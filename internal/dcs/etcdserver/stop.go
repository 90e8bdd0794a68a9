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

	"github.com/pgha/pgha/internal/base/parallel"
)

// ErrMajority means that the other members could not continue without this one.
var ErrMajority = errors.New("the remaining members would lose the majority")

var errUnannounced = errors.New("the other members have not confirmed this shutdown, and may be stopping too")

// Members that are stopped at the same time would each see the others running. Each therefore first announces its stop
// in the store, and counts members with an earlier announcement as stopped.
const (
	stopPrefix = "pgha-etcd/stopping/"
	stopEnd    = "pgha-etcd/stopping0"
	// stopAnnouncementTTL is how many seconds an announcement remains after its member has stopped.
	stopAnnouncementTTL = 30
	// allStop is how long a member waits if all others are stopping too, or are down. During a rolling restart the first
	// member is back by then, so they stop one at a time.
	allStop = 10 * time.Second
	// announceTimeout is how long a member tries to announce its stop. One that cannot write may need the restart.
	announceTimeout = 30 * time.Second
)

func stopKey(id types.ID) string { return stopPrefix + id.String() }

// withLocalClient connects to this member's client port, because the etcd server must not be called directly once it
// has stopped on its own.
func (m *Member) withLocalClient(ctx context.Context, use func(context.Context, *grpc.ClientConn)) {
	conn, err := m.cfg.dialLocal()
	if err != nil {
		return
	}
	defer func() { _ = conn.Close() }() // a short-lived connection
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	use(ctx, conn)
}

// announceStop writes or renews the announcement. It reports whether the store requires authentication, in which case
// no member can announce its stop.
func (m *Member) announceStop(ctx context.Context) (refused bool) {
	now := time.Now()
	m.stopRequested.CompareAndSwap(nil, &now)
	m.lastNeeded.CompareAndSwap(nil, &now)
	m.withLocalClient(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
		lease, err := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: stopAnnouncementTTL})
		if err == nil {
			_, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{
				Key:   []byte(stopKey(m.etcd.Server.MemberID())),
				Lease: lease.ID,
			})
		}
		refused = denied(err)
	})
	return refused
}

// stopping returns the announcements in creation order. The local read includes all that are older than this member's.
func (m *Member) stopping(ctx context.Context) (keys []string) {
	m.withLocalClient(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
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

// withdrawStop deletes the announcement of this member's previous process, which would otherwise expire some seconds
// later.
func (m *Member) withdrawStop(ctx context.Context) {
	own := stopKey(m.etcd.Server.MemberID())
	if slices.Contains(m.stopping(ctx), own) {
		m.withLocalClient(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
			_, _ = pb.NewKVClient(conn).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(own)})
		})
	}
}

// CanStop is called repeatedly once this member should stop. It returns ErrMajority if stopping now would leave the
// others without a majority, which it checks by querying each voter, unless none of them is going to keep running. It
// also returns an error for up to announceTimeout while the others cannot know of this stop.
func (m *Member) CanStop(ctx context.Context) error {
	cluster, own := m.etcd.Server.Cluster(), m.etcd.Server.MemberID()
	if self := cluster.Member(own); self == nil {
		return errRemoved // it stops on its own about a second after the removal
	} else if self.IsLearner {
		return nil // a learner does not vote
	}
	others := m.otherVoters()
	if len(others) == 0 {
		return nil // a single member has no majority to protect
	}
	need := (len(others)+1)/2 + 1
	refused := m.announceStop(ctx)
	announcements := m.stopping(ctx)
	position := slices.Index(announcements, stopKey(own))
	earlier, pending := announcements[:max(0, position)], position < 0 && !refused
	alive := parallel.Map(others, func(v *membership.Member) bool { return m.cfg.alive(ctx, v.ClientURLs) })
	var up, leaving, down []string
	for i, v := range others {
		if alive[i] && !slices.Contains(announcements, stopKey(v.ID)) {
			m.lastNeeded.Store(new(time.Now()))
		}
		switch {
		case slices.Contains(earlier, stopKey(v.ID)):
			leaving = append(leaving, v.Name)
		case alive[i]:
			up = append(up, v.Name)
		default:
			down = append(down, v.Name)
		}
	}
	if time.Since(*m.lastNeeded.Load()) > allStop {
		return nil
	}
	if len(up) >= need {
		if pending && time.Since(*m.stopRequested.Load()) < announceTimeout {
			return errUnannounced
		}
		return nil
	}
	m.moveLeadership(ctx) // removing the leader is risky: the others may never receive its last commit
	return fmt.Errorf("%w: %d of %d are needed; remaining: %s; also stopping: %s; not responding: %s",
		ErrMajority, need, len(others)+1, hostsOf(up), hostsOf(leaving), hostsOf(down))
}
