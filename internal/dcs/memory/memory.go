// Package memory is an in-memory consensus store for tests. It has the semantics that pgha relies on: one revision per
// transaction, leases that delete their keys, and watches that may lag. It can also inject the faults of a real store:
// unavailability and writes with an unknown outcome.
//
// Time comes from the clock passed to NewServer. Leases are expired on every call and by Expire.
package memory

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// The store never changes its leader or identity.
const clusterID, term = 1, 1

type lease struct{ ttl, expires time.Duration }

// Server is one consensus store, shared by the handles of several agents.
type Server struct {
	now func() time.Duration

	mu        sync.Mutex
	revision  int64
	lastLease election.LeaseID
	keys      map[string]dcs.KV // keyed by the absolute key, including the base path
	leases    map[election.LeaseID]*lease
	down      bool
	watches   map[*watch]bool
}

// NewServer returns an empty store whose leases expire by the given clock.
func NewServer(now func() time.Duration) *Server {
	return &Server{
		now: now, revision: 1, lastLease: 1000,
		keys: map[string]dcs.KV{}, leases: map[election.LeaseID]*lease{}, watches: map[*watch]bool{},
	}
}

// Store returns a handle for one agent on one cluster, such as "/service/demo". Each handle has its own faults.
func (s *Server) Store(basePath string) *Store {
	return &Store{server: s, prefix: strings.TrimRight(basePath, "/") + "/", closed: make(chan struct{})}
}

// SetDown makes the whole store unreachable or reachable. Lease time keeps running, but keys are deleted only after it
// recovers, as in a store that has lost its majority.
func (s *Server) SetDown(down bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.down = down
	s.expire()
	s.wake()
}

// Compact discards the history. A disconnected watch then learns only the names of deleted keys.
func (s *Server) Compact() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for w := range s.watches {
		for i := range w.vanished {
			if w.h.cutOff() {
				w.vanished[i] = dcs.KV{Key: w.vanished[i].Key}
			}
		}
	}
}

// Expire ends the expired leases and deletes their keys. Every operation does this too.
func (s *Server) Expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire()
}

// expire and the methods below are called with the lock held.
func (s *Server) expire() {
	for _, id := range slices.Sorted(maps.Keys(s.leases)) {
		if !s.down && s.leases[id].expires <= s.now() {
			s.revoke(id)
		}
	}
}

// revoke ends a lease and deletes all its keys in one revision.
func (s *Server) revoke(id election.LeaseID) {
	delete(s.leases, id)
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(s.keys)), func(key string) bool {
		return s.keys[key].Lease != id
	})
	if len(keys) > 0 {
		s.revision++
	}
	for _, key := range keys {
		s.set(key, nil, 0, true)
	}
	s.wake()
}

// set writes or deletes one key at the current revision.
func (s *Server) set(key string, value []byte, id election.LeaseID, deleted bool) {
	old, exists := s.keys[key]
	if deleted {
		delete(s.keys, key)
	} else {
		next := dcs.KV{
			Value:          append([]byte{}, value...),
			CreateRevision: s.revision,
			ModRevision:    s.revision,
			Lease:          id,
		}
		if exists {
			next.CreateRevision = old.CreateRevision
		}
		s.keys[key] = next
	}
	for w := range s.watches {
		if name, ok := strings.CutPrefix(key, w.h.prefix); ok {
			w.changed = true
			old.Key = name
			if deleted && exists {
				w.vanished = append(w.vanished, old)
			}
		}
	}
}

func (s *Server) wake() {
	for w := range s.watches {
		select {
		case w.wakeup <- struct{}{}:
		default: // a wake-up is already pending
		}
	}
}

// apply applies a transaction.
func (s *Server) apply(prefix string, t dcs.Txn) (dcs.TxnResult, error) {
	for _, c := range t.If {
		if kv, exists := s.keys[prefix+c.Key]; !c.Holds(kv, exists) {
			return dcs.TxnResult{Revision: s.revision, RaftTerm: term}, nil
		}
	}
	effects := false
	for _, op := range t.Then {
		if op.Lease != 0 && s.leases[op.Lease] == nil {
			return dcs.TxnResult{}, dcs.ErrLeaseNotFound
		}
		_, exists := s.keys[prefix+op.Key]
		effects = effects || exists || !op.Delete
	}
	if effects {
		s.revision++
		for _, op := range t.Then {
			s.set(prefix+op.Key, op.Value, op.Lease, op.Delete)
		}
		s.wake()
	}
	return dcs.TxnResult{Done: true, Revision: s.revision, RaftTerm: term}, nil
}

// snapshot returns all keys under a prefix.
func (s *Server) snapshot(prefix string) dcs.Snapshot {
	snap := dcs.Snapshot{Revision: s.revision, ClusterID: clusterID, RaftTerm: term}
	for _, key := range slices.Sorted(maps.Keys(s.keys)) {
		if name, ok := strings.CutPrefix(key, prefix); ok {
			kv := s.keys[key]
			kv.Key, kv.Value = name, bytes.Clone(kv.Value)
			snap.KVs = append(snap.KVs, kv)
		}
	}
	return snap
}

// Unknown selects the actual outcome of a write that returns ErrUnknownOutcome.
type Unknown uint8

// Outcomes of a write.
const (
	// Known returns the true result to the caller.
	Known Unknown = iota
	// UnknownDone applies the write and loses the response.
	UnknownDone
	// UnknownNotDone loses the request.
	UnknownNotDone
)

// Faults are the faults injected into one handle.
type Faults struct {
	// Partition blocks all requests and responses.
	Partition bool
	// Writes is the outcome of all following writes (Apply, Grant, Revoke).
	Writes Unknown
}

// Store is one agent's handle on a Server.
type Store struct {
	server *Server
	prefix string
	closed chan struct{}
	once   sync.Once
	faults Faults // guarded by server.mu
}

var _ dcs.Store = (*Store)(nil)

// SetFaults replaces the handle's faults.
func (h *Store) SetFaults(f Faults) {
	h.server.mu.Lock()
	defer h.server.mu.Unlock()
	h.faults = f
	h.server.wake()
}

func (h *Store) cutOff() bool { return h.faults.Partition || h.server.down }

// read runs a query under the server's lock if the store is reachable.
func (h *Store) read(ctx context.Context, op string, query func(*Server) error) error {
	err := ctx.Err()
	select {
	case <-h.closed:
		err = context.Canceled
	default:
	}
	if err != nil {
		return fmt.Errorf("%s: %w: %w", op, dcs.ErrUnavailable, err)
	}
	h.server.mu.Lock()
	defer h.server.mu.Unlock()
	err = dcs.ErrUnavailable
	if !h.cutOff() {
		h.server.expire()
		err = query(h.server)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", op, err)
	}
	return nil
}

// write is like read for a change, and injects the configured outcome.
func (h *Store) write(ctx context.Context, op string, change func(*Server) error) error {
	return h.read(ctx, op, func(s *Server) error {
		switch h.faults.Writes {
		case UnknownNotDone:
			return dcs.ErrUnknownOutcome
		case UnknownDone:
			_ = change(s) // the result is deliberately lost
			return dcs.ErrUnknownOutcome
		default:
			return change(s)
		}
	})
}

// Load implements dcs.Store.
func (h *Store) Load(ctx context.Context) (snap dcs.Snapshot, err error) {
	err = h.read(ctx, "load", func(s *Server) error { snap = s.snapshot(h.prefix); return nil })
	return snap, err
}

// Grant implements dcs.Store. Like etcd it counts in whole seconds.
func (h *Store) Grant(ctx context.Context, ttl time.Duration) (g dcs.Grant, err error) {
	err = h.write(ctx, "grant lease", func(s *Server) error {
		s.lastLease++
		g = dcs.Grant{ID: s.lastLease, TTL: max((ttl + time.Second - 1).Truncate(time.Second), time.Second)}
		s.leases[g.ID] = &lease{ttl: g.TTL, expires: s.now() + g.TTL}
		return nil
	})
	return g, err
}

// KeepAlive implements dcs.Store.
func (h *Store) KeepAlive(ctx context.Context, id election.LeaseID) (k dcs.KeepAlive, err error) {
	err = h.read(ctx, "keep lease alive", func(s *Server) error {
		l := s.leases[id]
		if l == nil {
			return dcs.ErrLeaseNotFound
		}
		l.expires = s.now() + l.ttl
		k = dcs.KeepAlive{TTL: l.ttl, RaftTerm: term}
		return nil
	})
	return k, err
}

// LeaseGone implements dcs.Store.
func (h *Store) LeaseGone(ctx context.Context, id election.LeaseID) (deleted bool, err error) {
	err = h.read(ctx, "check lease", func(s *Server) error { deleted = s.leases[id] == nil; return nil })
	return deleted, err
}

// Revoke implements dcs.Store.
func (h *Store) Revoke(ctx context.Context, id election.LeaseID) error {
	return h.write(ctx, "revoke lease", func(s *Server) error {
		if s.leases[id] == nil {
			return dcs.ErrLeaseNotFound
		}
		s.revoke(id)
		return nil
	})
}

// Prove implements dcs.Store.
func (h *Store) Prove(ctx context.Context) (p dcs.Proof, err error) {
	err = h.read(ctx, "read leader key", func(s *Server) error {
		p = dcs.Proof{RaftTerm: term, Revision: s.revision}
		p.Leader, p.Present = s.snapshot(h.prefix).Get(dcs.KeyLeader)
		return nil
	})
	return p, err
}

// Apply implements dcs.Store.
func (h *Store) Apply(ctx context.Context, t dcs.Txn) (res dcs.TxnResult, err error) {
	err = h.write(ctx, "apply", func(s *Server) (err error) { res, err = s.apply(h.prefix, t); return err })
	return res, err
}

// Close implements dcs.Store. The Server and its leases remain, as when an agent dies.
func (h *Store) Close() error {
	h.once.Do(func() { close(h.closed) })
	return nil
}

// watch is one watch of a handle. The server's lock guards all fields except wake.
type watch struct {
	h        *Store
	wakeup   chan struct{}
	changed  bool     // something under the prefix has changed
	vanished []dcs.KV // keys deleted since the last delivery
	broken   bool     // the reader has received the error
	last     dcs.Snapshot
}

// Watch implements dcs.Store.
func (h *Store) Watch(ctx context.Context) <-chan dcs.Update {
	out := make(chan dcs.Update)
	w := &watch{h: h, wakeup: make(chan struct{}, 1), changed: true}
	h.server.mu.Lock()
	h.server.watches[w] = true
	h.server.mu.Unlock()
	go w.run(ctx, out)
	return out
}

func (w *watch) run(ctx context.Context, out chan<- dcs.Update) {
	defer close(out)
	defer func() {
		w.h.server.mu.Lock()
		delete(w.h.server.watches, w)
		w.h.server.mu.Unlock()
	}()
	var pending dcs.Update
	var send chan<- dcs.Update // nil while nothing is pending
	for {
		if u, ok := w.next(); ok {
			u.Vanished = append(pending.Vanished, u.Vanished...)
			pending, send = u, out
		}
		select {
		case <-ctx.Done():
			return
		case <-w.h.closed:
			return
		case send <- pending:
			pending, send = dcs.Update{}, nil
		case <-w.wakeup:
		}
	}
}

// next returns the pending update, if any.
func (w *watch) next() (u dcs.Update, ok bool) {
	s := w.h.server
	s.mu.Lock()
	defer s.mu.Unlock()
	s.expire()
	if w.h.cutOff() {
		ok, w.broken = !w.broken, true
		return dcs.Update{Snapshot: w.last, Err: dcs.ErrUnavailable}, ok
	}
	if !w.changed && !w.broken {
		return u, false
	}
	u = dcs.Update{Snapshot: s.snapshot(w.h.prefix), Vanished: w.vanished}
	w.changed = false
	w.broken = false
	w.vanished = nil
	w.last = u.Snapshot
	return u, true
}
