package etcdserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/pgha/pgha/internal/base/fsutil"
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

// A member that has permanently lost its majority continues as a new cluster. etcd's --force-new-cluster is not used,
// because it keeps the cluster ID, by which returning members detect that their store was replaced
// (docs/development/proofs.md, hazard 29).

func stagingDir(dataDir string) string { return filepath.Clean(dataDir) + ".new" }

// ReadKeys returns the keys with a prefix from a member's files, because a member that has restarted without a quorum
// serves no request. It does not modify the data.
func ReadKeys(ctx context.Context, dataDir, prefix string) (_ []mvccpb.KeyValue, err error) {
	if err := (&Config{DataDir: dataDir}).checkDatabase(); err != nil {
		return nil, fmt.Errorf("could not read etcd's keys: %w", err)
	}
	database := filepath.Join("member", "snap", "db")
	content, err := os.ReadFile(filepath.Join(dataDir, database))
	if errors.Is(err, os.ErrNotExist) { // Recreate may have been interrupted between its renames
		content, err = os.ReadFile(filepath.Join(stagingDir(dataDir), database))
	}
	scratch := filepath.Clean(dataDir) + ".read"
	if err == nil {
		err = os.WriteFile(scratch, content, 0o600)
	}
	if err != nil {
		return nil, fmt.Errorf("could not read etcd's database: %w", err)
	}
	b := backend.NewDefaultBackend(zap.NewNop(), scratch)
	store := mvcc.NewStore(zap.NewNop(), b, &lease.FakeLessor{}, mvcc.StoreConfig{})
	defer func() { err = errors.Join(err, store.Close(), b.Close(), os.Remove(scratch)) }()
	found, err := store.Range(ctx, []byte(prefix), []byte(clientv3.GetPrefixRangeEnd(prefix)), mvcc.RangeOptions{})
	if err != nil {
		return nil, fmt.Errorf("could not read etcd's keys: %w", err)
	}
	return found.KVs, nil
}

// Recreate replaces the data of a stopped member by that of a new cluster, which has only this member and the given
// keys. It moves the old data to kept. The new data is complete before it takes effect.
func Recreate(ctx context.Context, cfg Config, keys map[string][]byte, kept string) error {
	cfg.setDefaults()
	dataDir := filepath.Clean(cfg.DataDir)
	cfg.DataDir = stagingDir(dataDir)
	unlessMissing := func(err error) error {
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}
		return err
	}
	err := fsutil.Sequence(
		func() error { return fsutil.RemoveAll(cfg.DataDir) },
		func() error { return cfg.createWith(ctx, keys) },
		func() error { return unlessMissing(os.Rename(dataDir, kept)) },
		func() error { return os.Rename(cfg.DataDir, dataDir) },
		func() error { return unlessMissing(os.Remove(RemovedMarker(dataDir))) },
		func() error { return fsutil.Sync(filepath.Dir(dataDir)) },
	)
	if err != nil {
		return fmt.Errorf("could not create a new etcd cluster: %w", err)
	}
	return nil
}

// createWith creates a cluster of one member without opening a port.
func (c *Config) createWith(ctx context.Context, keys map[string][]byte) error {
	settings := c.embedded(false, zap.NewNop())
	settings.ListenClientUrls, settings.ListenPeerUrls = nil, nil
	settings.ClientTLSInfo, settings.PeerTLSInfo = transport.TLSInfo{}, transport.TLSInfo{}
	e, err := embed.StartEtcd(settings)
	if err != nil {
		return err
	}
	defer e.Close()
	select {
	case <-e.Server.ReadyNotify():
	case <-ctx.Done():
		return ctx.Err()
	}
	for key, value := range keys {
		if _, err := e.Server.Put(ctx, &pb.PutRequest{Key: []byte(key), Value: value}); err != nil {
			return err
		}
	}
	return nil
}

// ClientAddresses returns the client addresses of all members that have started, as host:port.
func (m *Member) ClientAddresses() (addresses []string) {
	for _, member := range m.etcd.Server.Cluster().Members() {
		addresses = append(addresses, hostPorts(member.ClientURLs)...)
	}
	return addresses
}
