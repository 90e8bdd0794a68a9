package setup

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/migrate"
)

// EtcdCommand is the argument with which the agent's program serves an EtcdRequest. Root does not open etcd's files.
const EtcdCommand = "recover-etcd"

// EtcdRequest replaces the local etcd by a new one with Keys, and moves its data to KeepAs. The zero value requests the
// dcs.Snapshot in its files instead.
type EtcdRequest struct {
	Keys   map[string][]byte
	KeepAs string
}

// recoveryKey exists from the creation of the new store until the recovery is complete. It has the possible loss.
const recoveryKey storekey.Key[string] = "pgha/recovery"

// survivesRecovery reports whether a key is copied to the new store. The keys of the election must not be: they may be
// outdated, and they refer to revisions of the old store.
func survivesRecovery(key string) bool {
	return strings.HasPrefix(key, "pgha/archive/") || migrate.IsOldHistory(key) || slices.Contains([]string{
		dcs.KeyConfig, dcs.KeyFormat, string(history.Key),
		"pgha/accounts", "pgha/backup", "pgha/password_versions", "pgha/restore_ids", "pgha/token_rotation",
		"pgha/signed_out",
	}, key)
}

// newKeys returns the content of the new store. The lost members count as removed until they register again.
func (r *recovery) newKeys() map[string][]byte {
	keys := map[string][]byte{}
	for _, kv := range r.last.Snapshot.KVs {
		if survivesRecovery(kv.Key) {
			keys[kv.Key] = kv.Value
		}
	}
	if settings, ok := keys[dcs.KeyConfig]; ok {
		keys[dcs.KeyConfig] = config.WithServers(settings, 1)
	}
	removed, _ := cluster.RemovedMembers.In(r.last.Snapshot)
	removed = append(removed, r.last.MissingMembers()...)
	for _, m := range r.last.Members {
		if m.Name != r.host.Name {
			removed = append(removed, m.Name)
		}
	}
	keys[string(cluster.RemovedMembers)], _ = json.Marshal(removed) //nolint:errchkjson // strings always encode
	keys[string(recoveryKey)], _ = json.Marshal(r.loss)             //nolint:errchkjson // as above
	return keys
}

// record adds the recovery to the audit trail, and marks it as complete.
func (r *recovery) record(ctx context.Context) error {
	return withCluster(r.host, func(_ *admin.Client, store dcs.Store) error {
		if err := history.Record(ctx, store, "recover from the loss of etcd's majority", r.loss); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		_, err := store.Apply(ctx, dcs.Txn{Then: []dcs.Op{{Key: string(recoveryKey), Delete: true}}})
		return err
	})
}
