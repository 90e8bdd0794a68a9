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
)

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
