package etcdserver

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/wait"
)

// etcd limits its history by age, but its quota applies to the size of the file, and its alarm remains until it is
// cleared. Each member therefore checks its own database.
//
// Defragmentation blocks the requests of a member while it copies the data in use, but not its votes or its raft log.
// It is limited to small data, and to one member at a time. The leader, which renews the leases, first hands over.

const spaceInterval = 5 * time.Second

// hasMuchData reports whether the keys and their history use more than 1/16 of the quota, by default 32 MiB.
func hasMuchData(st *pb.StatusResponse) bool { return st.DbSizeInUse > st.DbSizeQuota/16 }

// hasLargeFile reports whether the file uses more than 3/4 of the quota. etcd reuses the free pages of a smaller one.
func hasLargeFile(st *pb.StatusResponse) bool { return st.DbSize > st.DbSizeQuota/4*3 }

// reclaimSpace compacts, defragments and clears the NOSPACE alarm when needed, until ctx ends. It calls the server
// directly, because the client port of a learner refuses these requests.
func (m *Member) reclaimSpace(ctx context.Context) {
	interval := spaceInterval
	if m.cfg.fast {
		interval = stepPause
	}
	for previous := int64(0); wait.Sleep(ctx, interval); {
		if m.hasSpace() {
			previous = m.etcd.Server.KV().Rev()
			continue
		}
		var own *pb.StatusResponse
		m.withLocalClient(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
			own, _ = pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
		})
		if own == nil || own.Leader == 0 {
			continue
		}
		var err error
		switch {
		case hasMuchData(own):
			// The latest interval remains for watches that are reconnecting. A repetition updates DbSizeInUse.
			_, err = m.etcd.Server.Compact(ctx, &pb.CompactionRequest{Revision: previous, Physical: true})
		case hasLargeFile(own):
			err = m.defragment(ctx, own)
		case len(own.Errors) > 0 && !slices.ContainsFunc(m.otherStatuses(ctx), hasLargeFile):
			err = m.clearSpaceAlarms(ctx)
		}
		previous = own.Header.Revision
		if err != nil && !errors.Is(err, mvcc.ErrCompacted) && ctx.Err() == nil {
			m.log.Warn("could not reclaim space in etcd's database; retrying", zap.Error(err))
		}
	}
}

// hasSpace reports whether there is nothing to reclaim. Unlike a status request, it needs no TLS handshake.
func (m *Member) hasSpace() bool {
	s := m.etcd.Server
	db := s.Backend()
	own := &pb.StatusResponse{DbSize: db.Size(), DbSizeInUse: db.SizeInUse(), DbSizeQuota: s.Cfg.QuotaBackendBytes}
	return !hasMuchData(own) && !hasLargeFile(own) && len(s.Alarms()) == 0
}

// otherStatuses returns the statuses of the other members that respond.
func (m *Member) otherStatuses(ctx context.Context) []*pb.StatusResponse {
	s := m.etcd.Server
	return slices.DeleteFunc(
		parallel.Map(s.Cluster().Members(),
			func(o *membership.Member) *pb.StatusResponse { return m.cfg.status(ctx, o.ClientURLs) }),
		func(st *pb.StatusResponse) bool { return st == nil || st.Header.MemberId == uint64(s.MemberID()) })
}

// defragment shrinks this member's file if it is its turn. The followers go in the order of their IDs, and the leader
// last. It must not wait for the next interval after handing over: the primary's agent would return the leadership.
func (m *Member) defragment(ctx context.Context, own *pb.StatusResponse) error {
	s := m.etcd.Server
	id, leader := own.Header.MemberId, uint64(s.Leader())
	if slices.ContainsFunc(m.otherStatuses(ctx), func(o *pb.StatusResponse) bool {
		earlierFollower := o.Header.MemberId < id && o.Header.MemberId != leader
		return hasLargeFile(o) && (earlierFollower || id == leader)
	}) {
		return nil
	}
	m.moveLeadership(ctx)
	if s.Leader() == s.MemberID() && len(m.otherVoters()) > 0 {
		return nil
	}
	m.log.Info("defragmenting etcd's database", zap.Int64("size_bytes", own.DbSize),
		zap.Int64("used_bytes", own.DbSizeInUse))
	return s.Defragment()
}

// clearSpaceAlarms also clears those of members that are down. One that returns with a full file raises its own again.
func (m *Member) clearSpaceAlarms(ctx context.Context) error {
	for _, alarm := range m.etcd.Server.Alarms() {
		if alarm.Alarm != pb.AlarmType_NOSPACE {
			continue
		}
		request := &pb.AlarmRequest{Action: pb.AlarmRequest_DEACTIVATE, MemberID: alarm.MemberID, Alarm: alarm.Alarm}
		if _, err := m.etcd.Server.Alarm(ctx, request); err != nil {
			return err
		}
		m.log.Info("cleared etcd's NOSPACE alarm, because its database has space again")
	}
	return nil
}
