// Package history keeps a cluster's log of events: role changes, interruptions of writes, unprotected periods, and the
// audit trail. No election depends on it, and no failover waits for it.
//
// A Tracker follows the decisions of the local member in memory. Each agent turns them, the observations of
// its server and the requests that it serves into records, and adds those to the Log in the consensus store.
package history

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/time/rate"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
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
	// SlotLossAcknowledged is the last leader epoch whose missing slots an operator has given up, or zero.
	SlotLossAcknowledged uint64 `json:"slot_loss_acknowledged,omitempty"`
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

// Trim drops the oldest records of each list that exceeds its share of MaxBytes.
func (l *Log) Trim() { l.merge(Log{}) }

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

// write adds records, and applies p unless it is nil. Only lost_slots.go also writes Key.
func write(ctx context.Context, store storekey.Store, records Log, p *protection) error {
	_, err := Key.Update(ctx, store, func(l *Log) {
		if p != nil {
			l.Unprotected = p.apply(l.Unprotected)
		}
		l.merge(records)
	})
	return err
}

// Event is a record in the words that pghactl and the web UI show.
type Event struct {
	Time     time.Time
	Severity problem.Severity
	Summary  string
	Notes    []string
	// RoleChange is set if the event is one.
	RoleChange *RoleChange
}

// Events returns all records of l and the given events, oldest first.
func (l Log) Events(more ...Event) []Event {
	losses := slices.DeleteFunc(slices.Clone(l.Losses), func(loss Loss) bool { return loss.Bytes == 0 })
	all := slices.Concat(eventsOf(l.Changes), eventsOf(l.Refusals), eventsOf(l.Unauthenticated),
		unrecorded(l.RoleChanges), eventsOf(l.RoleChanges), eventsOf(l.Interruptions), eventsOf(l.Unprotected),
		eventsOf(losses), more)
	slices.SortStableFunc(all, func(a, b Event) int { return a.Time.Compare(b.Time) })
	return all
}

func eventsOf[T interface{ event() Event }](records []T) (events []Event) {
	for _, record := range records {
		e := record.event()
		e.Notes = slices.DeleteFunc(e.Notes, func(note string) bool { return note == "" })
		events = append(events, e)
	}
	return events
}

// prefixed returns prefix and text, or "" if text is empty.
func prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}

const (
	// Each write adds the whole log to the store's history. After writeBurst writes, an agent therefore makes one per
	// writeInterval. Role changes and unprotected periods are exempt, because poolers and commands wait for them.
	writeBurst    = 50
	writeInterval = 30 * time.Second
	// Clients without credentials must not be able to fill the store. Their further records wait for another write.
	anonymousBurst    = 10
	anonymousInterval = time.Hour
	// leaderWait delays the other records while there is no leader, so that they do not compete with a failover.
	leaderWait = 10 * time.Second
	// stopTimeout is the time that a stopping agent has for its last write. The host of the features waits longer.
	stopTimeout = 200 * time.Millisecond
)

// writer stores an agent's records as soon as the store is available.
type writer struct {
	protections <-chan protection
	added       chan struct{} // has a buffer of one
	anonymous   *rate.Limiter // of the writes that clients without credentials cause

	mu      sync.Mutex
	pending *Log // nil if no record waits
}

func newWriter(protections <-chan protection) *writer {
	return &writer{
		protections: protections,
		added:       make(chan struct{}, 1),
		anonymous:   rate.NewLimiter(rate.Every(anonymousInterval), anonymousBurst),
	}
}

// add queues records, within the limits of a Log. It performs no I/O.
func (w *writer) add(records Log) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pending = cmp.Or(w.pending, &Log{})
	w.pending.merge(records)
	if len(records.Unauthenticated) > 0 && !w.anonymous.Allow() {
		return
	}
	select {
	case w.added <- struct{}{}:
	default:
	}
}

// take removes and returns the queued records if they are due or include a role change, and otherwise returns nil.
func (w *writer) take(due bool) (records *Log) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.pending != nil && (due || len(w.pending.RoleChanges) > 0) {
		records, w.pending = w.pending, nil
	}
	return records
}

func (w *writer) run(ctx context.Context, env feature.Env) error {
	writing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	context.AfterFunc(ctx, func() { time.AfterFunc(stopTimeout, cancel) })
	var due <-chan time.Time
	writes := rate.NewLimiter(rate.Every(writeInterval), writeBurst) // those that are not exempt
	for {
		select {
		case <-ctx.Done():
			save(writing, env, w.take(true), nil)
			return nil
		case p := <-w.protections:
			save(writing, env, &Log{}, &p)
		case <-due:
			due = nil
			save(writing, env, w.take(true), nil)
		case <-w.added:
			save(writing, env, w.take(false), nil)
			if due != nil {
				continue
			}
			delay := writes.Reserve().Delay()
			if env.Member.State().Leader == "" {
				delay = max(delay, leaderWait)
			}
			due = time.After(delay)
		}
	}
}

// save repeats a write until it succeeds or ctx ends. It does nothing if records is nil.
func save(ctx context.Context, env feature.Env, records *Log, p *protection) {
	backoff := wait.Backoff{Min: time.Second, Max: 5 * time.Second}
	for level := zap.WarnLevel; records != nil; level = zap.DebugLevel {
		err := errors.New("the cluster does not exist in the consensus store")
		if _, exists := env.Snapshot().Get(dcs.KeyInitialize); exists {
			err = write(ctx, env.Store, *records, p)
		}
		if err == nil {
			return
		}
		env.Log.Log(level, "could not store records for pghactl history; retrying", zap.Error(err))
		if !wait.Sleep(ctx, backoff.Next()) {
			return
		}
	}
}
