package document

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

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
