package feature

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/dcs"
)

// Limits of the records in the consensus store. Every full read of the cluster's keys includes the records.
const (
	// MaxDocument is the maximum size in bytes of an operation's parameters, of its checkpoint and of its result.
	MaxDocument = 4096
	// Retained is the number of finished operations that are kept when another one starts.
	Retained = 20

	maxMessage   = 512 // bytes of an error or a progress message
	storeTimeout = 5 * time.Second
)

// Errors of requests that concern operations.
var (
	ErrNotFound = errors.New("no such operation")
	ErrInvalid  = errors.New("invalid request")
	ErrConflict = errors.New("conflict")
)

// Status is the stage that an operation has reached.
type Status string

// The statuses. All but the first two are final.
const (
	Pending     Status = "pending"
	Running     Status = "running"
	Succeeded   Status = "succeeded"
	Failed      Status = "failed"
	Canceled    Status = "canceled"
	Interrupted Status = "interrupted" // by a restart of the agent, the end of the leader lease or the loss of the member
)

// Finished reports whether s is final.
func (s Status) Finished() bool { return s != Pending && s != Running }

// Progress describes how far an operation has come. Total is zero if it is unknown.
type Progress struct {
	Message string `json:"message,omitempty"`
	Done    int64  `json:"done,omitempty"`
	Total   int64  `json:"total,omitempty"`
	Unit    string `json:"unit,omitempty"` // of Done and Total, such as "bytes"
}

// Record is the state of one operation, as stored and as returned by the REST API. Reading it requires no
// authentication, so it must not contain secrets.
type Record struct {
	ID         uint64          `json:"id"`
	Kind       string          `json:"kind"`
	Member     string          `json:"member"`
	Status     Status          `json:"status"`
	CreatedAt  time.Time       `json:"created_at"`
	FinishedAt time.Time       `json:"finished_at,omitzero"`
	Attempts   int             `json:"attempts"` // 1 once it has started, and one more each time it is resumed
	Params     json.RawMessage `json:"params,omitempty"`
	Progress   Progress        `json:"progress,omitzero"`
	Checkpoint json.RawMessage `json:"checkpoint,omitempty"`
	Result     json.RawMessage `json:"result,omitempty"`
	Error      string          `json:"error,omitempty"`

	CancelRequested bool `json:"cancel_requested,omitempty"`
	// MemberLost reports that the operation is unfinished and its member is no longer registered in the cluster. It is
	// computed when the record is read.
	MemberLost bool `json:"member_lost,omitempty"`

	revision int64
}

func (r *Record) finish(status Status, message string) {
	r.Status = status
	r.Error = truncate(message)
	r.FinishedAt = time.Now().UTC()
}

func truncate(s string) string { return strings.ToValidUTF8(s[:min(len(s), maxMessage)], "") }

func recordKey(id uint64) string { return dcs.PrefixOperation + strconv.FormatUint(id, 10) }

// put adds a write of r to txn, on the condition that r has not changed since it was read.
func (r Record) put(txn *dcs.Txn) error {
	r.MemberLost = false
	value, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("could not encode operation %d: %w", r.ID, err)
	}
	txn.If = append(txn.If, dcs.Cmp{Key: recordKey(r.ID), Kind: dcs.CmpModRevision, Revision: r.revision})
	txn.Then = append(txn.Then, dcs.Op{Key: recordKey(r.ID), Value: value})
	return nil
}

// Store is the part of dcs.Store that holds the records of operations.
type Store interface {
	Load(ctx context.Context) (dcs.Snapshot, error)
	Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error)
}

// Records reads and cancels the operations of a cluster. It needs only the consensus store, not an agent.
type Records struct{ store Store }

// NewRecords returns the operations that are recorded in store.
func NewRecords(store Store) Records { return Records{store} }

// List returns all retained operations, oldest first. A record that cannot be decoded is returned as failed.
func (s Records) List(ctx context.Context) ([]Record, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	snapshot, err := s.store.Load(ctx)
	if err != nil {
		return nil, fmt.Errorf("could not read operations: %w", err)
	}
	records := []Record{}
	for _, kv := range snapshot.KVs {
		name, ok := strings.CutPrefix(kv.Key, dcs.PrefixOperation)
		id, err := strconv.ParseUint(name, 10, 64)
		if !ok || err != nil {
			continue
		}
		var r Record
		if err := json.Unmarshal(kv.Value, &r); err != nil {
			r = Record{Status: Failed, Error: "could not decode the record: " + err.Error()}
		}
		_, registered := snapshot.Get(dcs.MemberKey(r.Member))
		r.ID = id
		r.revision = kv.ModRevision
		r.MemberLost = !registered && !r.Status.Finished()
		records = append(records, r)
	}
	slices.SortFunc(records, func(a, b Record) int { return cmp.Compare(a.ID, b.ID) })
	return records, nil
}

// Get returns one operation, or ErrNotFound.
func (s Records) Get(ctx context.Context, id uint64) (Record, error) {
	records, err := s.List(ctx)
	if err != nil {
		return Record{}, err
	}
	i := slices.IndexFunc(records, func(r Record) bool { return r.ID == id })
	if i < 0 {
		return Record{}, fmt.Errorf("%w: %d", ErrNotFound, id)
	}
	return records[i], nil
}

// Cancel requests that an operation stop and returns without waiting for that. The member that runs it notices within
// about a second. An operation that has not started, or whose member is lost, is recorded as canceled immediately.
// Cancel returns ErrConflict if the operation has already finished.
func (s Records) Cancel(ctx context.Context, id uint64) (Record, error) {
	return s.update(ctx, id, func(r *Record) (bool, error) {
		if r.Status.Finished() {
			return false, errorOfClass(ErrConflict, "operation %d has already finished with status %s", id, r.Status)
		}
		r.CancelRequested = true
		if r.Status == Pending || r.MemberLost {
			r.finish(Canceled, "")
		}
		return true, nil
	})
}

// update applies change to a record and stores the result if change returns true. After a concurrent write it starts
// again with the newer record.
func (s Records) update(ctx context.Context, id uint64, change func(*Record) (bool, error)) (Record, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	for {
		r, err := s.Get(ctx, id)
		if err != nil {
			return r, err
		}
		if changed, err := change(&r); err != nil || !changed {
			return r, err
		}
		var txn dcs.Txn
		if err := r.put(&txn); err != nil {
			return r, err
		}
		res, err := s.store.Apply(ctx, txn)
		if err != nil {
			return r, fmt.Errorf("could not update operation %d: %w", id, err)
		}
		if res.Done {
			return r, nil
		}
	}
}

// create stores r under the next free ID and deletes the oldest finished records. Concurrent requests choose the same
// ID, so only one succeeds and the others see it when they retry.
func (s Records) create(ctx context.Context, r Record) (Record, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	for {
		records, err := s.List(ctx)
		if err != nil {
			return r, err
		}
		txn, err := makeRoom(records, r.Kind)
		if err != nil {
			return r, err
		}
		r.ID = 1
		if len(records) > 0 {
			r.ID = records[len(records)-1].ID + 1
		}
		if err := r.put(&txn); err != nil {
			return r, err
		}
		res, err := s.store.Apply(ctx, txn)
		if err != nil {
			return r, fmt.Errorf("could not record the operation: %w", err)
		}
		if res.Done {
			return r, nil
		}
	}
}

// makeRoom returns the writes that must accompany a new operation of a kind, or ErrConflict if one is unfinished.
func makeRoom(records []Record, kind string) (txn dcs.Txn, err error) {
	finished := 0
	for _, r := range slices.Backward(records) {
		switch {
		case r.Status.Finished():
			if finished++; finished > Retained {
				txn.Then = append(txn.Then, dcs.Op{Key: recordKey(r.ID), Delete: true})
			}
		case r.Kind != kind:
		case r.MemberLost:
			r.finish(Interrupted, "member "+r.Member+" left the cluster")
			if err := r.put(&txn); err != nil {
				return txn, err
			}
		default:
			return txn, errorOfClass(ErrConflict, "operation %d (%s) is still %s on member %s",
				r.ID, kind, r.Status, r.Member)
		}
	}
	return txn, nil
}

// classError is an error that also matches ErrInvalid or ErrConflict. The class is not part of its text, because the
// REST API reports it as the status and the code.
type classError struct{ class, err error }

func (e classError) Error() string   { return e.err.Error() }
func (e classError) Unwrap() []error { return []error{e.class, e.err} }

func errorOfClass(class error, format string, args ...any) error {
	return classError{class, fmt.Errorf(format, args...)}
}
