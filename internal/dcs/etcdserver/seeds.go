package etcdserver

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/wait"
)

// RemovedMarker returns the file that keeps a removed member from joining again.
func RemovedMarker(dataDir string) string { return filepath.Clean(dataDir) + ".left" }

// markRemoved writes RemovedMarker durably.
func (c *Config) markRemoved() error {
	if c.removesUnlisted() {
		return nil
	}
	if err := writeDurably(RemovedMarker(c.DataDir), ""); err != nil {
		return fmt.Errorf("could not record the removal of this member: %w", err)
	}
	return nil
}

// awaitReadmission waits while RemovedMarker exists. The ports stay closed: a removed member must not count as one that
// agrees to a new cluster.
func (c *Config) awaitReadmission(ctx context.Context, log *zap.Logger) error {
	marker := RemovedMarker(c.DataDir)
	why := `was removed from its cluster and stays out of it: disable it, or run "pgha-agent init --join" ` +
		"(without init, delete " + marker + ")"
	for reported := false; ; reported = true {
		if _, err := os.Lstat(marker); err != nil || c.removesUnlisted() {
			return nil //nolint:nilerr // there is no marker
		}
		if !reported {
			log.Warn("this etcd member " + why)
			c.report(why)
		}
		if !wait.Sleep(ctx, removalInterval) {
			return ctx.Err()
		}
	}
}

// denied reports whether etcd requires a login. It reports a missing user name as an invalid argument.
func denied(err error) bool {
	return status.Code(err) == codes.InvalidArgument || status.Code(err) == codes.PermissionDenied
}

func hostPorts(urls []string) (addresses []string) {
	for _, text := range urls {
		if u, err := url.Parse(text); err == nil {
			addresses = append(addresses, u.Host)
		}
	}
	return addresses
}

// queryOthers queries the configured addresses and the members in this member's data.
func (m *Member) queryOthers(ctx context.Context) []peerStatus {
	return m.cfg.queryOthers(ctx, m.ClientAddresses()...)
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
