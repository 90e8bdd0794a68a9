package etcdserver

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pki"
)

// With Config.Seeds, etcd's own member list is the membership. Such a member removes no other, and after its own removal
// it stays out, because another host has taken its place.

const (
	// A member that joins through seeds records its peer address under seededPrefix. Members with a complete Join list
	// do not list it, and must not remove it.
	seededPrefix = "pgha-etcd/seeded/"
	seededEnd    = "pgha-etcd/seeded0"
)

func call(list func() []string) []string {
	if list == nil {
		return nil
	}
	return slices.Clone(list())
}

func (c *Config) seeded() bool { return len(call(c.Seeds)) > 0 }

// RemovedMarker returns the file that keeps a removed member with seeds from joining again.
func RemovedMarker(dataDir string) string { return filepath.Clean(dataDir) + ".left" }

// markRemoved writes RemovedMarker durably.
func (c *Config) markRemoved() error {
	if !c.seeded() {
		return nil
	}
	path := RemovedMarker(c.DataDir)
	if err := fsutil.Replace(path, nil, (*os.File).Sync); err != nil {
		return fmt.Errorf("could not record the removal of this member: %w", err)
	}
	return fsutil.Sync(filepath.Dir(path))
}

// awaitReadmission waits while RemovedMarker exists. The ports stay closed: a removed member must not count as one that
// agrees to a new cluster.
func (c *Config) awaitReadmission(ctx context.Context, log *zap.Logger) error {
	const why = `was removed from its cluster and stays out of it: run "pgha-agent init --join", or disable pgha-etcd`
	for reported := false; ; reported = true {
		if _, err := os.Lstat(RemovedMarker(c.DataDir)); err != nil || !c.seeded() {
			return nil //nolint:nilerr // there is no marker
		}
		if !reported {
			log.Warn("this etcd member "+why, zap.String("marker", RemovedMarker(c.DataDir)))
			c.report(why)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(removalInterval):
		}
	}
}

// denied reports whether etcd requires a login. It reports a missing user name as an invalid argument.
func denied(err error) bool {
	return status.Code(err) == codes.InvalidArgument || status.Code(err) == codes.PermissionDenied
}

// recordSeeded writes this member's key, before it adds itself.
func (c *Config) recordSeeded(ctx context.Context, conn *grpc.ClientConn) error {
	if !c.seeded() {
		return nil
	}
	_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(seededPrefix + c.AdvertisePeer)})
	if err != nil && !denied(err) {
		return fmt.Errorf("could not register this member: %w", err)
	}
	return nil
}

// withoutSeeded returns the members that have not joined through seeds, or nil if that is unknown.
func (m *Member) withoutSeeded(ctx context.Context, members []*membership.Member) (rest []*membership.Member) {
	if len(members) == 0 {
		return nil
	}
	m.withLocalClient(ctx, func(ctx context.Context, conn *grpc.ClientConn) {
		r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{
			Key: []byte(seededPrefix), RangeEnd: []byte(seededEnd), KeysOnly: true, Serializable: true,
		})
		if err != nil && !denied(err) {
			return
		}
		rest = members
		for _, kv := range r.GetKvs() {
			rest = slices.DeleteFunc(rest, func(o *membership.Member) bool {
				return slices.Contains(hostPorts(o.PeerURLs), string(kv.Key[len(seededPrefix):]))
			})
		}
	})
	return rest
}

func hostPorts(urls []string) (addresses []string) {
	for _, text := range urls {
		if u, err := url.Parse(text); err == nil {
			addresses = append(addresses, u.Host)
		}
	}
	return addresses
}

// queryOthers queries the configured addresses and, with seeds, also the members in this member's data.
func (m *Member) queryOthers(ctx context.Context) []peerStatus {
	var more []string
	if m.cfg.seeded() {
		for _, other := range m.etcd.Server.Cluster().Members() {
			more = append(more, hostPorts(other.ClientURLs)...)
		}
	}
	return m.cfg.queryOthers(ctx, more...)
}

// Ping returns nil if the member at a client address accepts identity and responds.
func Ping(ctx context.Context, identity *pki.Identity, address string) error {
	conn, err := (&Config{Identity: identity}).dial(address)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // a short-lived connection
	ctx, cancel := context.WithTimeout(ctx, aliveTimeout)
	defer cancel()
	_, err = pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
	return err
}
