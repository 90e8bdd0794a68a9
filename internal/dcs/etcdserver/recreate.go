package etcdserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
)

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
