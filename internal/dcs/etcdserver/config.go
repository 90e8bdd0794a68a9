// Package etcdserver runs one member of an etcd cluster inside pgha's binary, for users who do not want to operate a
// separate etcd. It is meant to run as its own process, so that restarting an agent does not affect the store.
//
// A member that has lost its data directory must never return under its old ID, because it has forgotten its votes and
// acknowledgements. It joins the other members under a new ID. If none are configured, a marker file next to the data
// directory keeps it from creating a second cluster.
package etcdserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/pgha/pgha/internal/base/pki"
)

// Config is one member's settings. Addresses are host:port.
type Config struct {
	Name    string
	DataDir string

	ListenClient, ListenPeer string
	// AdvertiseClient and AdvertisePeer are the addresses that other members use. They default to the listen addresses.
	AdvertiseClient, AdvertisePeer string

	// Seeds returns the currently configured client addresses at which a member without data creates or finds the
	// cluster (empty.go). Known returns the members that this host has seen last, in an order that is the same on all
	// hosts. Both may be nil.
	Seeds, Known func() []string
	// RemoveUnlisted reports whether Seeds lists all intended members, so that others are removed (membership.go). It may be
	// nil.
	RemoveUnlisted func() bool

	// HeartbeatInterval and ElectionTimeout default to 100 ms and 500 ms, because etcd must elect a new leader well
	// before the leader lease expires.
	HeartbeatInterval, ElectionTimeout time.Duration

	// Identity secures both ports (tls.go). If it is nil, anybody can connect to them.
	Identity *pki.Identity

	// Ready is called when the member starts serving clients, and with nil when it stops. It may be nil.
	Ready func(*Member)
	// Status is called with a description of the member's state whenever that changes. It may be nil.
	Status func(string)

	// noFsync, fast and quotaBytes are for tests. fast skips the five seconds for which etcd requires all members to be
	// connected before a membership change, and removes unlisted members and reclaims space immediately.
	noFsync, fast bool
	quotaBytes    int64
	// broadcastTo replaces the broadcast address in tests.
	broadcastTo *net.UDPAddr
	// joined maps the names of the members to their peer URLs, once this member has added itself to their cluster.
	joined map[string]string
	// writtenCA holds the CAs in etcd's file. Copies of the Config share it.
	writtenCA *atomic.Pointer[[]byte]
}

func (c *Config) setDefaults() {
	c.writtenCA = new(atomic.Pointer[[]byte])
	c.AdvertiseClient = cmp.Or(c.AdvertiseClient, c.ListenClient)
	c.AdvertisePeer = cmp.Or(c.AdvertisePeer, c.ListenPeer)
	c.HeartbeatInterval = cmp.Or(c.HeartbeatInterval, 100*time.Millisecond)
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, 500*time.Millisecond)
}

// validate returns all configuration errors, joined.
func (c *Config) validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	for what, value := range map[string]string{"name": c.Name, "data_dir": c.DataDir} {
		if value == "" {
			bad("%s is empty", what)
		}
	}
	for what, addr := range map[string]string{
		"listen_client": c.ListenClient, "listen_peer": c.ListenPeer,
		"advertise_client": c.AdvertiseClient, "advertise_peer": c.AdvertisePeer,
	} {
		if _, _, err := net.SplitHostPort(addr); err != nil {
			bad("%s: %w", what, err)
		}
	}
	if c.ElectionTimeout < 4*c.HeartbeatInterval {
		bad("election_timeout %v is less than four times heartbeat_interval %v", c.ElectionTimeout, c.HeartbeatInterval)
	}
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return errors.Join(errs...)
}

func call(list func() []string) []string {
	if list == nil {
		return nil
	}
	return slices.Clone(list())
}

// removesUnlisted reports whether the seeds are the complete membership. Otherwise etcd's own member list is.
func (c *Config) removesUnlisted() bool { return c.RemoveUnlisted != nil && c.RemoveUnlisted() }

func (c *Config) report(what string) {
	if c.Status != nil {
		c.Status(what)
	}
}

// hasData reports whether the member has run in this data directory before.
func (c *Config) hasData() (bool, error) {
	entries, err := os.ReadDir(filepath.Join(c.DataDir, "member", "wal"))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("could not access the data directory: %w", err)
	}
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return strings.HasSuffix(e.Name(), ".wal") }), nil
}

// embedded converts the settings to etcd's. existing is true if the member has data. A member that has neither data nor
// joined a cluster creates one. log is passed to etcd.
func (c *Config) embedded(existing bool, log *zap.Logger) *embed.Config {
	e := embed.NewConfig()
	e.Name, e.Dir = c.Name, c.DataDir
	e.ListenClientUrls = c.listenClientURLs()
	e.ListenPeerUrls = []url.URL{{Scheme: c.scheme(), Host: c.ListenPeer}}
	e.AdvertiseClientUrls = []url.URL{{Scheme: c.scheme(), Host: c.AdvertiseClient}}
	e.AdvertisePeerUrls = []url.URL{{Scheme: c.scheme(), Host: c.AdvertisePeer}}
	// The gateway would let a web page or a forged request write keys.
	e.EnableGRPCGateway = false
	e.InitialCluster = c.initialCluster()
	e.ClusterState = embed.ClusterStateFlagExisting
	if !existing && c.joined == nil {
		// The token makes the cluster ID unique. Otherwise members of a lost cluster would mistake the new one for
		// theirs and accept its raft log.
		e.ClusterState = embed.ClusterStateFlagNew
		e.InitialClusterToken = "pgha-" + rand.Text()
	}
	e.ClientTLSInfo, e.PeerTLSInfo = c.tlsInfo(), c.tlsInfo()
	e.TickMs = uint(c.HeartbeatInterval.Milliseconds())
	e.ElectionMs = uint(c.ElectionTimeout.Milliseconds())
	e.PreVote, e.StrictReconfigCheck = true, !c.fast
	e.QuotaBackendBytes = cmp.Or(c.quotaBytes, 512<<20) // a cluster's keys need less than 1 MiB
	// The history is for watches that lag. reclaimSpace also limits its size.
	e.AutoCompactionMode, e.AutoCompactionRetention = embed.CompactorModePeriodic, "1h"
	// A small database needs little history, which keeps memory and disk usage low.
	e.MaxLearners = maxLearners
	e.SnapshotCount, e.SnapshotCatchUpEntries = 2000, 500
	e.MaxSnapFiles, e.MaxWalFiles = 2, 2
	// Agents send keep-alives more often than the default allows.
	e.GRPCKeepAliveMinTime = time.Second
	// Without this, etcd would log every request as slow.
	e.WarningUnaryRequestDuration = embed.DefaultWarningUnaryRequestDuration
	e.UnsafeNoFsync = c.noFsync
	e.Logger = "zap"
	e.ZapLoggerBuilder = embed.NewZapLoggerBuilder(log)
	return e
}

// initialCluster returns the membership in etcd's notation. etcd ignores it if the member has data.
func (c *Config) initialCluster() string {
	if c.joined == nil {
		return c.Name + "=" + c.peerURL()
	}
	parts := make([]string, 0, len(c.joined))
	for name, peerURL := range c.joined {
		parts = append(parts, name+"="+peerURL)
	}
	slices.Sort(parts)
	return strings.Join(parts, ",")
}

// quiet returns the logger for etcd. It keeps only warnings and errors, and drops the errors about closed listeners
// during a shutdown.
func quiet(stopping context.Context, log *zap.Logger) *zap.Logger {
	log = log.Named("etcd")
	if log.Core().Enabled(zap.InfoLevel) {
		log = log.WithOptions(zap.IncreaseLevel(zap.WarnLevel))
	}
	return log.WithOptions(zap.WrapCore(func(c zapcore.Core) zapcore.Core {
		return &closingCore{Core: c, stopping: func() bool { return stopping.Err() != nil }}
	}))
}

// closingCore drops one message during a stop.
type closingCore struct {
	zapcore.Core
	stopping func() bool
}

func (c *closingCore) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if e.Message == "setting up serving from embedded etcd failed." && c.stopping() {
		return ce
	}
	return c.Core.Check(e, ce)
}

func (c *closingCore) With(fields []zapcore.Field) zapcore.Core {
	return &closingCore{Core: c.Core.With(fields), stopping: c.stopping}
}
