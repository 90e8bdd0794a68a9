package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storehistory"
)

// KeyInfo describes a key in the consensus store. Its JSON form is documented output of pghactl.
type KeyInfo struct {
	Key      string `json:"key"`
	Bytes    int    `json:"bytes"`
	Revision int64  `json:"revision"`
	Leased   bool   `json:"leased"`
}

// KeyValue is a key with its value. Its JSON form is documented output of pghactl.
type KeyValue struct {
	KeyInfo
	Value string `json:"value"`
}

// KeyList lists the keys of a cluster. Its JSON form is documented output of pghactl.
type KeyList struct {
	Cluster string    `json:"cluster"`
	Keys    []KeyInfo `json:"keys"`
}

func describeKey(kv dcs.KV) KeyInfo {
	return KeyInfo{Key: kv.Key, Bytes: len(kv.Value), Revision: kv.ModRevision, Leased: kv.Lease != 0}
}

// ListKeys returns the keys of a cluster, sorted by name.
func ListKeys(state *cluster.State) KeyList {
	list := KeyList{Cluster: state.Scope}
	for _, kv := range state.Snapshot.KVs {
		list.Keys = append(list.Keys, describeKey(kv))
	}
	return list
}

// GetKey returns a key, whose name is relative to the cluster's base path. It fails if the key does not exist.
func GetKey(state *cluster.State, key string) (KeyValue, error) {
	kv, ok := state.Snapshot.Get(key)
	if !ok {
		return KeyValue{}, errhint.With(fmt.Errorf("cluster %s has no key %q", state.Scope, key),
			"use a name from: pghactl store list %s", state.Scope)
	}
	return KeyValue{KeyInfo: describeKey(kv), Value: string(kv.Value)}, nil
}

// CheckKeyDeletion returns an error unless the key exists and may be deleted. The warning, if any, names a condition
// that only the operator can verify. A valid key that is not known to be harmless is refused, so that a key that is
// added to pgha later is protected too.
func CheckKeyDeletion(state *cluster.State, key string) (warning string, err error) {
	kv, err := GetKey(state, key)
	if err != nil {
		return "", err
	}
	refuse := func(reason, remedy string) (string, error) {
		return "", errhint.With(fmt.Errorf("refusing to delete the key %s: %s", key, reason), "%s", remedy)
	}
	invalid := slices.ContainsFunc(dcs.FindInvalidKeys(state.Snapshot), func(k dcs.InvalidKey) bool {
		return k.Key == key
	})
	_, hasLeader := state.Snapshot.Get(dcs.KeyLeader)
	switch {
	case key == dcs.KeyLeader && kv.Leased:
		return refuse("a second primary could be elected", "use pghactl switchover, or stop the leader's agent")
	case kv.Leased:
		return refuse("it is attached to a member's lease",
			"stop that member's agent; the key then expires with the lease")
	case key == dcs.KeyInitialize && (kv.Value != "" || hasLeader):
		return refuse("a member could bootstrap a new, empty database",
			"a member that has the data repairs an invalid value\nto discard the cluster, stop its agents and use pghactl remove")
	case key == dcs.KeyInitialize:
		return "another member may then bootstrap the cluster; first check that no bootstrap is still running", nil
	case key == dcs.KeyEpoch:
		return refuse("it records which member has the newest data",
			"the next leader rewrites it; use pghactl switchover")
	case key == dcs.KeyConfig:
		return refuse("it holds the cluster's settings", "use pghactl edit-config")
	case invalid: // the agents already ignore its value
		return "", nil
	case key == dcs.KeyFailsafe && hasLeader:
		return refuse("the leader relies on it", "turn off failsafe_mode with pghactl edit-config")
	case key == dcs.KeyFailsafe:
		return "if the last leader is still running, this causes split brain; first check that its machine is off", nil
	case key == dcs.KeyFailover, strings.HasPrefix(key, dcs.PrefixMembers):
		return "", nil
	case key == string(storehistory.NoticesKey):
		return "hosts that were lost in a recovery can then elect a second primary; first erase their disks", nil
	case key == dcs.KeySync:
		return refuse("a standby that lacks acknowledged commits could be promoted",
			"to promote such a standby deliberately, use pghactl failover --candidate NAME")
	}
	return refuse("the agents may depend on it", "to see what the members are waiting for, run: pghactl why")
}

// DeleteKey deletes a key that CheckKeyDeletion accepts. It deletes nothing if that key or the leader key has changed
// since state was loaded.
func (c *Client) DeleteKey(ctx context.Context, state *cluster.State, key string) error {
	if _, err := CheckKeyDeletion(state, key); err != nil {
		return err
	}
	txn := dcs.Txn{Then: []dcs.Op{{Key: key, Delete: true}}}
	for _, name := range []string{key, dcs.KeyLeader} {
		kv, _ := state.Snapshot.Get(name) // revision zero requires that it is still absent
		txn.If = append(txn.If, dcs.Cmp{Key: name, Kind: dcs.CmpModRevision, Revision: kv.ModRevision})
	}
	deleted, err := c.apply(ctx, txn)
	if err != nil {
		return fmt.Errorf("could not delete the key %s: %w", key, err)
	}
	if !deleted {
		return withRecheckHint(fmt.Errorf("the key %s or the leader changed in the meantime; nothing was deleted", key),
			state.Scope)
	}
	return nil
}

// deleteBatchSize keeps a transaction below the store's limit on the number of operations.
const deleteBatchSize = 100

// RemoveResult is the result of Remove. Its JSON form is documented output of pghactl.
type RemoveResult struct {
	Cluster     string `json:"cluster"`
	KeysDeleted int    `json:"keys_deleted"`
}

// CheckRemove returns an error for a Citus cluster, whose groups keep their keys in numbered subdirectories.
func CheckRemove(state *cluster.State) error {
	for _, kv := range state.Snapshot.KVs {
		group, _, nested := strings.Cut(kv.Key, "/")
		if nested && group != "" && strings.Trim(group, "0123456789") == "" {
			return errhint.With(
				fmt.Errorf("%s is a Citus cluster: pgha cannot see the members or the leader of group %s",
					state.Scope, group),
				"use patronictl remove with --group")
		}
	}
	return nil
}

// Remove deletes the keys in state from the consensus store. It deletes nothing if the leader key has changed since
// state was loaded.
func (c *Client) Remove(ctx context.Context, state *cluster.State) (RemoveResult, error) {
	result := RemoveResult{Cluster: state.Scope}
	if err := CheckRemove(state); err != nil {
		return result, err
	}
	// Agents that are still running log the record, which is then deleted with the other keys.
	c.Record(ctx, "request the removal of the cluster", "")
	sameLeader := []dcs.Cmp{{Key: dcs.KeyLeader, Kind: dcs.CmpModRevision, Revision: state.Leader.ModRevision}}
	for batch := range slices.Chunk(state.Snapshot.KVs, deleteBatchSize) {
		txn := dcs.Txn{If: sameLeader}
		for _, kv := range batch {
			txn.Then = append(txn.Then, dcs.Op{Key: kv.Key, Delete: true})
		}
		if !slices.ContainsFunc(batch, func(kv dcs.KV) bool { return kv.Key == string(history.Key) }) {
			txn.Then = append(txn.Then, dcs.Op{Key: string(history.Key), Delete: true})
		}
		bounded, cancel := context.WithTimeout(ctx, storeTimeout)
		res, err := c.opts.Store.Apply(bounded, txn)
		cancel()
		if err != nil {
			return result, fmt.Errorf("could not delete the keys of cluster %s: %w", state.Scope, err)
		}
		if !res.Done {
			err := fmt.Errorf("the leader of cluster %s changed in the meantime; nothing was deleted", state.Scope)
			return result, withRecheckHint(err, state.Scope)
		}
		result.KeysDeleted += len(batch)
		sameLeader = nil // the first batch may have deleted the leader key
	}
	return result, nil
}
