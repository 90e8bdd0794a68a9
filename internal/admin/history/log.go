// Package history keeps a cluster's log of events: role changes, interruptions of writes, unprotected periods, and the
// audit trail. No decision depends on it, and no failover waits for it.
//
// A Tracker follows the decisions of the local member in memory. Each agent turns them, the observations of
// its server and the requests that it serves into records, and adds those to the Log in the consensus store.
package history

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
)

// Key holds the Log.
const Key storekey.Key[Log] = "pgha/events"

// MaxBytes bounds the size of Key. Some stores keep all keys of a cluster in one object of limited size.
const MaxBytes = 88 << 10

// Log holds the recent records, oldest first. Each list has its own share of MaxBytes, so that a flood of one kind
// displaces no other. Its JSON form is documented output of pghactl.
type Log struct {
	RoleChanges   []RoleChange   `json:"role_changes"`
	Losses        []Loss         `json:"losses"`
	Interruptions []Interruption `json:"interruptions"`
	Unprotected   []Unprotected  `json:"unprotected_periods"`
	// Changes took effect, or may have. Refusals are requests of authenticated clients that did not.
	Changes         []AuditRecord `json:"changes"`
	Refusals        []AuditRecord `json:"refusals"`
	Unauthenticated []AuditRecord `json:"unauthenticated"`
}

// Decode returns the log in s, with the evidence of data loss that has arrived since each role change. No list is nil.
func Decode(s dcs.Snapshot) Log {
	var l Log
	l.merge(Log{}) // allocates the lists
	kv, _ := s.Get(string(Key))
	_ = json.Unmarshal(kv.Value, &l) // the valid part is enough, and the next write replaces an invalid value
	l.RoleChanges = slices.DeleteFunc(l.RoleChanges, func(r RoleChange) bool { return r.To == "" })
	for i := range l.RoleChanges {
		l.RoleChanges[i].addEvidence(l.Losses, l.Unprotected)
	}
	return l
}

// merge adds the records that l lacks, so a write whose response was lost can be repeated.
func (l *Log) merge(more Log) {
	for _, loss := range more.Losses {
		if loss.Bytes > 0 { // a member that has been rewound has no diverged WAL either
			l.Losses = slices.DeleteFunc(l.Losses, loss.same)
		}
	}
	l.Losses = keepNewest(8<<10, l.Losses, more.Losses, Loss.same)
	l.RoleChanges = keepNewest(30<<10, l.RoleChanges, more.RoleChanges, RoleChange.same)
	l.Interruptions = keepNewest(8<<10, l.Interruptions, more.Interruptions, Interruption.same)
	l.Unprotected = keepNewest(8<<10, l.Unprotected, more.Unprotected, Unprotected.same)
	l.Changes = keepNewest(24<<10, l.Changes, more.Changes, AuditRecord.same)
	l.Refusals = keepNewest(6<<10, l.Refusals, more.Refusals, AuditRecord.same)
	l.Unauthenticated = keepNewest(2<<10, l.Unauthenticated, more.Unauthenticated, AuditRecord.same)
}

// keepNewest appends the records that list lacks, and returns the last ones that fit into size bytes, but at least one.
func keepNewest[T any](size int, list, more []T, same func(T, T) bool) []T {
	list = append([]T{}, list...)
	for _, record := range more {
		if !slices.ContainsFunc(list, func(other T) bool { return same(record, other) }) {
			list = append(list, record)
		}
	}
	for i, record := range slices.Backward(list) {
		encoded, _ := json.Marshal(record) // the write reports an error
		size -= len(encoded) + 1
		if size < 0 && i+1 < len(list) {
			return list[i+1:]
		}
	}
	return list
}

// write adds records, and applies p unless it is nil. It is the only function that writes Key.
func write(ctx context.Context, store storekey.Store, records Log, p *protection) error {
	_, err := Key.Update(ctx, store, func(l *Log) {
		if p != nil {
			l.Unprotected = p.apply(l.Unprotected)
		}
		l.merge(records)
	})
	return err
}
