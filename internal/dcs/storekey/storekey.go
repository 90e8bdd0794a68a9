// Package storekey reads and updates small JSON values in the consensus store.
package storekey

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/dcs"
)

const storeTimeout = 5 * time.Second

// Store is the part of the consensus store that Update needs.
type Store interface {
	Load(ctx context.Context) (dcs.Snapshot, error)
	Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error)
}

// Key is the name of a key, relative to the cluster's base path, whose value is a T in JSON.
type Key[T any] string

// In returns the value in a snapshot. It reports false if the key is missing or cannot be decoded.
func (k Key[T]) In(s dcs.Snapshot) (value T, ok bool) {
	kv, ok := s.Get(string(k))
	if !ok || json.Unmarshal(kv.Value, &value) != nil {
		return *new(T), false
	}
	return value, true
}

// Update applies change to the current value, or to the zero value if there is none, and stores and returns the result.
// After a concurrent write it calls change again with the newer value.
func (k Key[T]) Update(ctx context.Context, store Store, change func(*T)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	for {
		snapshot, err := store.Load(ctx)
		value, _ := k.In(snapshot)
		if err != nil {
			return value, fmt.Errorf("could not read %s: %w", k, err)
		}
		change(&value)
		old, _ := snapshot.Get(string(k))
		encoded, err := json.Marshal(value)
		if err != nil || bytes.Equal(encoded, old.Value) {
			return value, err
		}
		res, err := store.Apply(ctx, dcs.Txn{
			If:   []dcs.Cmp{{Key: string(k), Kind: dcs.CmpModRevision, Revision: old.ModRevision}},
			Then: []dcs.Op{{Key: string(k), Value: encoded}},
		})
		if err != nil {
			return value, fmt.Errorf("could not write %s: %w", k, err)
		}
		if res.Done {
			return value, nil
		}
	}
}
