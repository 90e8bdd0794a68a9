// Package audit records who changed a cluster. The recent records are kept in the consensus store, and every agent
// logs each record. No decision depends on them.
package audit

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
)

// Key holds the recent records, oldest first.
const Key storekey.Key[[]Entry] = "pgha/audit"

// Limits of Key. Some stores keep all keys of a cluster in one object of limited size.
const (
	maxEntries = 100
	maxBytes   = 24 << 10
	maxDetail  = 1500 // bytes; the log has the complete text
	maxValue   = 200  // bytes of the value of a key other than the configuration
)

// Entry is one record. Its JSON form is documented output of pghactl.
type Entry struct {
	ID   string    `json:"id"`
	Time time.Time `json:"time"`
	account.Actor
	Action string `json:"action"`
	Detail string `json:"detail,omitempty"`
	// Member is the agent that served a request, and Outcome its result. Both are empty for a write to the store.
	Member  string `json:"member,omitempty"`
	Outcome string `json:"outcome,omitempty"`
}

func newEntry(actor account.Actor, action, detail string) Entry {
	return Entry{
		ID: rand.Text()[:12], Time: time.Now().UTC().Truncate(time.Second), Actor: actor, Action: action, Detail: detail,
	}
}

// Entries returns the records in a snapshot, oldest first. The result is not nil.
func Entries(s dcs.Snapshot) []Entry {
	entries, _ := Key.In(s)
	return append([]Entry{}, entries...)
}

// Remote is a store that is reached through an agent, which records the writes itself.
type Remote interface{ RecordsWrites() }

// Record adds a change to the audit trail, for example with the action "rotate the token". Its author is the actor of
// ctx, or else the user of this process. detail must not contain secrets. Record takes at most 5 s, and its failure
// should be reported as a warning.
func Record(ctx context.Context, store storekey.Store, action, detail string) error {
	actor, ok := account.ActorOf(ctx)
	if !ok {
		actor = account.Local(os.Getenv, filepath.Base(os.Args[0]))
	}
	return add(context.WithoutCancel(ctx), store, newEntry(actor, action, detail))
}

// add stores the entries whose IDs are new, in one write.
func add(ctx context.Context, store storekey.Store, entries ...Entry) error {
	if _, ok := store.(Remote); ok {
		return nil
	}
	_, err := Key.Update(ctx, store, func(all *[]Entry) {
		for _, e := range entries {
			if !slices.ContainsFunc(*all, func(other Entry) bool { return other.ID == e.ID }) {
				e.Detail = safetext.Truncate(e.Detail, maxDetail)
				*all = append((*all)[max(0, len(*all)+1-maxEntries):], e)
			}
		}
		for len(*all) > 1 {
			if encoded, _ := json.Marshal(*all); len(encoded) <= maxBytes { // Update reports an error
				break
			}
			*all = (*all)[1:]
		}
	})
	if err != nil {
		return fmt.Errorf("could not add the change to the audit trail: %w", err)
	}
	return nil
}

// Store records the writes whose context has an actor.
type Store struct {
	storekey.Store
	// Warn is called if a write has succeeded and its record has not.
	Warn func(error)
}

// Apply applies txn, and then records it.
func (s Store) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	actor, ok := account.ActorOf(ctx)
	if _, remote := s.Store.(Remote); !ok || remote {
		return s.Store.Apply(ctx, txn)
	}
	var before dcs.Snapshot
	next, changesConfig := configIn(txn)
	if changesConfig {
		var err error
		if before, err = s.Load(ctx); err != nil {
			return dcs.TxnResult{}, err
		}
	}
	res, err := s.Store.Apply(ctx, Attribute(txn, actor))
	if err != nil || !res.Done {
		return res, err
	}
	e := newEntry(actor, "write to the store", describe(txn))
	if changesConfig {
		old, _ := before.Get(dcs.KeyConfig)
		e = configEntry(actor, old.Value, dcs.KV{Value: next, ModRevision: res.Revision})
	}
	if err := add(context.WithoutCancel(ctx), s.Store, e); err != nil {
		s.Warn(err)
	}
	return res, nil
}

func describe(txn dcs.Txn) string {
	var lines []string
	for _, op := range txn.Then {
		value := "deleted"
		if !op.Delete {
			value = safetext.Truncate(config.RedactSetting(op.Key, string(op.Value)), maxValue)
		}
		lines = append(lines, safetext.Line(op.Key+": "+value))
	}
	return strings.Join(lines, "\n")
}
