// Package document implements dcs.Store on a store that offers only one object with compare-and-swap, such as a
// Kubernetes Lease or a znode. The object holds a Document with all keys, revisions and leases of one cluster, and
// every change replaces it as a whole. Transactions are therefore atomic and ordered, as in etcd.
//
// Such a store cannot expire a lease. Each renewal increments a counter in the document. An agent that has observed the
// same counter for the lease's lifetime, on its own clock and while the store was available, ends the lease with a
// write that fails if the counter has changed. docs/development/proofs.md has the safety argument.
//
// Client contains the protocol. It starts no goroutine and reads no clock of its own, so that the simulator can run it.
// Store adds the watch and the timers.
package document

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// Numbers of past events that a document retains.
const (
	keptDeletions = 32
	keptWriters   = 32
)

// Document is the state of one cluster. Its methods do not modify slices in place, so a shallow copy can be changed.
type Document struct {
	// ID is chosen at random when the document is created.
	ID uint64
	// Installation is that of the first member that named one; see ClientOptions.Installation.
	Installation string
	// Sequence counts the writes of the document, and Revision only those that changed a key.
	Sequence, Revision int64
	// Keys is sorted by key.
	Keys   []dcs.KV
	Leases []Lease
	// Deletions lists the latest deletions of keys, oldest first. Forgotten is the revision of the newest deletion that
	// is no longer listed.
	Deletions []Deletion
	Forgotten int64
	// Writers holds the random tokens of the latest writes. The last one belongs to the write numbered Sequence.
	Writers []uint64
	// StalePatroniLock is the stamp of a Patroni leader lock that was observed to have expired.
	StalePatroniLock string
}

// Lease is a lease in a Document.
type Lease struct {
	ID  election.LeaseID
	TTL time.Duration
	// Renewals counts the keep-alives that were written, and the writes of keys that are attached to the lease.
	Renewals int64
}

// Deletion is a deleted key with its last lease and revisions. Only the leader key keeps its value.
type Deletion struct {
	dcs.KV
	Revision int64
}

func (d *Document) find(key string) (int, bool) {
	return slices.BinarySearchFunc(d.Keys, key, func(kv dcs.KV, key string) int { return cmp.Compare(kv.Key, key) })
}

// Get returns a key and whether it exists.
func (d *Document) Get(key string) (kv dcs.KV, exists bool) {
	i, exists := d.find(key)
	if exists {
		kv = d.Keys[i]
	}
	return kv, exists
}

// Lease returns a lease and whether it exists.
func (d *Document) Lease(id election.LeaseID) (Lease, bool) {
	if i := slices.IndexFunc(d.Leases, func(l Lease) bool { return l.ID == id }); i >= 0 {
		return d.Leases[i], true
	}
	return Lease{}, false
}

// Apply executes a transaction, and reports whether its conditions held. It returns dcs.ErrLeaseNotFound, and changes
// nothing, if a key is to be attached to a lease that does not exist.
func (d *Document) Apply(txn dcs.Txn) (done bool, err error) {
	for _, c := range txn.If {
		if !c.Holds(d.Get(c.Key)) {
			return false, nil
		}
	}
	effect := false
	for _, op := range txn.Then {
		if _, alive := d.Lease(op.Lease); op.Lease != 0 && !alive {
			return false, dcs.ErrLeaseNotFound
		}
		_, exists := d.find(op.Key)
		effect = effect || exists || !op.Delete
	}
	if effect {
		d.Revision++
		d.Keys = slices.Clone(d.Keys)
		for _, op := range txn.Then {
			d.change(op)
		}
	}
	return true, nil
}

func (d *Document) change(op dcs.Op) {
	i, exists := d.find(op.Key)
	kv := dcs.KV{
		Key:            op.Key,
		Value:          slices.Clone(op.Value),
		CreateRevision: d.Revision,
		ModRevision:    d.Revision,
		Lease:          op.Lease,
	}
	switch {
	case op.Delete && exists:
		d.recordDeletion(d.Keys[i])
		d.Keys = slices.Delete(d.Keys, i, i+1)
	case op.Delete:
	case exists:
		kv.CreateRevision = d.Keys[i].CreateRevision
		d.Keys[i] = kv
	default:
		d.Keys = slices.Insert(d.Keys, i, kv)
	}
	if !op.Delete {
		// The holder may count from a keep-alive that was not written (see lifetime), so the observers must start again
		// when the lease gains a key.
		d.renew(op.Lease)
	}
}

func (d *Document) recordDeletion(kv dcs.KV) {
	if kv.Key != dcs.KeyLeader {
		kv.Value = nil
	}
	d.Deletions = append(slices.Clip(d.Deletions), Deletion{kv, d.Revision})
	if len(d.Deletions) > keptDeletions {
		d.Forgotten, d.Deletions = d.Deletions[0].Revision, d.Deletions[1:]
	}
}

// Grant adds a lease.
func (d *Document) Grant(id election.LeaseID, ttl time.Duration) {
	d.Leases = append(slices.Clip(d.Leases), Lease{ID: id, TTL: ttl})
}

func (d *Document) renew(id election.LeaseID) {
	if i := slices.IndexFunc(d.Leases, func(l Lease) bool { return l.ID == id }); i >= 0 {
		d.Leases = slices.Clone(d.Leases)
		d.Leases[i].Renewals++
	}
}

// end removes a lease and deletes its keys in one revision.
func (d *Document) end(id election.LeaseID) {
	var txn dcs.Txn
	for _, kv := range d.Keys {
		if kv.Lease == id {
			txn.Then = append(txn.Then, dcs.Op{Key: kv.Key, Delete: true})
		}
	}
	_, _ = d.Apply(txn) // deletions without conditions cannot fail
	d.Leases = slices.DeleteFunc(slices.Clone(d.Leases), func(l Lease) bool { return l.ID == id })
}

// critical reports whether a key other than a member key is attached to the lease. Such a key, above all the leader
// key, must be deleted promptly when its holder fails.
func (d *Document) critical(id election.LeaseID) bool {
	return slices.ContainsFunc(d.Keys, func(kv dcs.KV) bool {
		return kv.Lease == id && !strings.HasPrefix(kv.Key, dcs.PrefixMembers)
	})
}

// writeInterval returns how much longer than its TTL a lease that is not critical lasts after a written renewal. During
// that time its keep-alives need only a read, which halves the writes of an idle cluster.
func writeInterval(ttl time.Duration) time.Duration { return ttl + ttl/4 }

// RollbackGrace returns how much longer than its TTL a lease with a critical key lasts after a renewal. The holder
// relies on a renewal only if it follows the previous one within this time, so the lease still lasts for its TTL if the
// store loses the last renewal. Even after the allowance for drift, it is longer than election.RenewInterval.
func RollbackGrace(ttl time.Duration) time.Duration { return ttl / 5 * 2 }

// surelyWithin reports whether a time that the holder of a lease has measured is at most limit on every observer's
// clock. It allows the same drift as election.MarginFloor, one eighth. That margin covers only the TTL, so each period
// that observers add to the TTL needs its own allowance.
func surelyWithin(measured, limit time.Duration) bool { return measured <= limit-limit/8 }

// lifetime returns how long the counter of a lease must stay unchanged before the lease may be ended, without
// RollbackGrace. This is at least the TTL after any successful keep-alive, whether it was written or not.
func (d *Document) lifetime(l Lease) time.Duration {
	if d.critical(l.ID) {
		return l.TTL
	}
	return writeInterval(l.TTL) + l.TTL
}

// Sign makes d the successor of the document that it was copied from, written by the request with the given token.
func (d *Document) Sign(token uint64) {
	d.Sequence++
	d.Writers = append(slices.Clip(d.Writers[max(0, len(d.Writers)-keptWriters+1):]), token)
}

// writerOf returns the token of the write with the given sequence number, if the document still lists it.
func (d *Document) writerOf(sequence int64) (token uint64, known bool) {
	i := int64(len(d.Writers)) - 1 - (d.Sequence - sequence)
	if i < 0 || i >= int64(len(d.Writers)) {
		return 0, false
	}
	return d.Writers[i], true
}

// vanishedSince returns the keys that were deleted after the earlier document, as dcs.Update.Vanished defines them.
// replaced is true if d does not descend from earlier.
func (d *Document) vanishedSince(earlier *Document, replaced bool) (vanished []dcs.KV) {
	if replaced || earlier.Revision < d.Forgotten {
		for _, old := range earlier.Keys {
			if kv, exists := d.Get(old.Key); !exists || kv.CreateRevision != old.CreateRevision {
				vanished = append(vanished, dcs.KV{Key: old.Key})
			}
		}
		return vanished
	}
	for _, deletion := range d.Deletions {
		if deletion.Revision > earlier.Revision {
			vanished = append(vanished, deletion.KV)
		}
	}
	return vanished
}

// format is the version of the encoding. An agent rewrites the whole document and would drop fields that it does not
// know, so it refuses a newer format.
const format = 1

// Errors of Decode.
var (
	// ErrDamaged means that the object does not contain what an agent wrote.
	ErrDamaged = errors.New("the cluster document was edited by hand or is damaged")
	// ErrNewerFormat means that a later version of pgha wrote the object.
	ErrNewerFormat = errors.New("the cluster document was written by a newer version of pgha")
)

type envelope struct {
	Format   int             `json:"format"`
	Checksum uint32          `json:"crc32"`
	Document json.RawMessage `json:"document"`
}

type storedDocument struct {
	ID               uint64        `json:"id,string"`
	Installation     string        `json:"installation,omitempty"`
	Sequence         int64         `json:"sequence"`
	Revision         int64         `json:"revision"`
	Keys             []storedKey   `json:"keys"`
	Leases           []storedLease `json:"leases"`
	Deletions        []storedKey   `json:"deletions,omitempty"`
	Forgotten        int64         `json:"forgotten,omitempty"`
	Writers          string        `json:"writers"`
	StalePatroniLock string        `json:"stale_patroni_lock,omitempty"`
}

type storedKey struct {
	Key      string           `json:"key"`
	Text     string           `json:"value,omitempty"`
	Binary   []byte           `json:"base64,omitempty"` // a value that is not UTF-8
	Created  int64            `json:"created"`
	Modified int64            `json:"modified"`
	Lease    election.LeaseID `json:"lease,omitempty,string"`
	Deleted  int64            `json:"deleted,omitempty"`
}

type storedLease struct {
	ID       election.LeaseID `json:"id,string"`
	TTL      int64            `json:"ttl_ms"`
	Renewals int64            `json:"renewals"`
}

func storeKey(kv dcs.KV, deleted int64) storedKey {
	k := storedKey{Key: kv.Key, Created: kv.CreateRevision, Modified: kv.ModRevision, Lease: kv.Lease, Deleted: deleted}
	if utf8.Valid(kv.Value) {
		k.Text = string(kv.Value)
	} else {
		k.Binary = kv.Value
	}
	return k
}

func (k storedKey) load() dcs.KV {
	return dcs.KV{
		Key: k.Key, Value: append(k.Binary, k.Text...), CreateRevision: k.Created, ModRevision: k.Modified,
		Lease: k.Lease,
	}
}

// Encode returns the document as JSON with a format version and a checksum.
func (d *Document) Encode() []byte {
	s := storedDocument{
		ID: d.ID, Sequence: d.Sequence, Revision: d.Revision, Forgotten: d.Forgotten,
		StalePatroniLock: d.StalePatroniLock,
		Installation:     d.Installation,
	}
	for _, kv := range d.Keys {
		s.Keys = append(s.Keys, storeKey(kv, 0))
	}
	for _, l := range d.Leases {
		s.Leases = append(s.Leases, storedLease{l.ID, l.TTL.Milliseconds(), l.Renewals})
	}
	for _, deletion := range d.Deletions {
		s.Deletions = append(s.Deletions, storeKey(deletion.KV, deletion.Revision))
	}
	var writers []byte
	for _, token := range d.Writers {
		writers = append(strconv.AppendUint(writers, token, 36), ' ')
	}
	s.Writers = strings.TrimSpace(string(writers))
	body, _ := json.Marshal(s) //nolint:errchkjson // strings and integers always encode
	return fmt.Appendf(nil, `{"format":%d,"crc32":%d,"document":%s}`, format, crc32.ChecksumIEEE(body), body)
}

// Decode parses the result of Encode. Its error wraps ErrDamaged or ErrNewerFormat.
func Decode(data []byte) (*Document, error) {
	var e envelope
	if err := json.Unmarshal(data, &e); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	if e.Format > format {
		return nil, fmt.Errorf("%w: format %d, but this version reads format %d", ErrNewerFormat, e.Format, format)
	}
	if e.Format != format || crc32.ChecksumIEEE(e.Document) != e.Checksum {
		return nil, fmt.Errorf("%w: wrong checksum", ErrDamaged)
	}
	var s storedDocument
	if err := json.Unmarshal(e.Document, &s); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	d := &Document{
		ID: s.ID, Sequence: s.Sequence, Revision: s.Revision, Forgotten: s.Forgotten,
		StalePatroniLock: s.StalePatroniLock,
		Installation:     s.Installation,
	}
	for i, k := range s.Keys {
		if i > 0 && k.Key <= s.Keys[i-1].Key {
			return nil, fmt.Errorf("%w: the keys are not sorted", ErrDamaged)
		}
		d.Keys = append(d.Keys, k.load())
	}
	for _, l := range s.Leases {
		if l.TTL <= 0 || l.TTL > maxTTL.Milliseconds() {
			return nil, fmt.Errorf("%w: a lease has the TTL %d ms", ErrDamaged, l.TTL)
		}
		d.Leases = append(d.Leases, Lease{l.ID, time.Duration(l.TTL) * time.Millisecond, l.Renewals})
	}
	for _, k := range s.Deletions {
		d.Deletions = append(d.Deletions, Deletion{k.load(), k.Deleted})
	}
	for text := range strings.FieldsSeq(s.Writers) {
		token, err := strconv.ParseUint(text, 36, 64)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
		}
		d.Writers = append(d.Writers, token)
	}
	return d, nil
}

// maxTTL keeps the arithmetic on lifetimes from overflowing.
const maxTTL = 365 * 24 * time.Hour

// Size limits of an encoded document, in bytes. Kubernetes allows 256 KiB for all annotations of an object. The space
// between the two limits is reserved for the keys that a failover writes, and a part of it for the settings, with which
// an operator pauses the cluster or shortens the history.
const (
	softLimit   = 192 << 10
	configLimit = 200 << 10
	hardLimit   = 250 << 10
)

// sizeLimit returns the size to which a transaction may grow the document.
func sizeLimit(txn dcs.Txn) int {
	limit := softLimit
	for _, op := range txn.Then {
		switch op.Key {
		case dcs.KeyConfig:
			limit = configLimit
		case dcs.KeyLeader, dcs.KeySync, dcs.KeyStatus, dcs.KeyFailover, dcs.KeyFailsafe, dcs.KeyRelease:
			return hardLimit
		}
		for _, prefix := range []string{dcs.PrefixMembers, dcs.PrefixVote, dcs.PrefixOffer} {
			if strings.HasPrefix(op.Key, prefix) {
				return hardLimit
			}
		}
	}
	return limit
}
