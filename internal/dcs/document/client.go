package document

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// maxAttempts limits how often a write is evaluated again after a conflict.
const maxAttempts = 50

// ClientOptions configures a Client.
type ClientOptions struct {
	Transport Transport
	// Now reads a monotonic clock that does not run faster than real time by more than the safety margin allows.
	Now func() election.Instant
	// Random returns a random number.
	Random func() uint64
	// Member makes the client create the document if it is missing. A client that only inspects a cluster creates it on
	// its first write.
	Member bool
	// Installation is recorded in the document, and a document with another one is refused. It may be empty.
	Installation string
	// Origin decides whether a new document takes over Patroni's keys.
	Origin Origin
	// Changed is called for each newer version of the document, in order and with the client's lock held. vanished
	// lists the keys deleted since the previous call. It may be nil.
	Changed func(v Version, vanished []dcs.KV)
}

// Version is one version of the document. It must not be modified.
type Version struct {
	*Document
	Object Object
	// Era counts how often the client has found the document replaced or rolled back, from 1.
	Era uint64
}

// Snapshot returns the keys. The cluster ID changes when the object is created again.
func (v Version) Snapshot() dcs.Snapshot {
	h := fnv.New64a()
	_, _ = fmt.Fprint(h, v.Object.Identity, " ", v.ID)
	return dcs.Snapshot{Revision: v.Revision, ClusterID: h.Sum64() | 1, RaftTerm: v.Era, Era: v.Era, KVs: v.Keys}
}

// continues reports whether v can be the same as earlier, or a later version of it.
func (v Version) continues(earlier Version) bool {
	if v.Object.Identity != earlier.Object.Identity || v.ID != earlier.ID || v.Sequence < earlier.Sequence {
		return false
	}
	theirs, known := v.writerOf(earlier.Sequence)
	ours, _ := earlier.writerOf(earlier.Sequence)
	return !known || theirs == ours
}

// Client implements the requests of dcs.Store. It is safe for concurrent use, and holds no lock during a request.
type Client struct {
	opts ClientOptions

	mu       sync.Mutex
	newest   Version // its Document is nil before the first response
	observer observer
	// written is, for each lease that this client renews, when it sent the last renewal that was written.
	written map[election.LeaseID]election.Instant
	patroni patroniTimer
}

// NewClient returns a client. It sends no request.
func NewClient(o ClientOptions) *Client {
	return &Client{opts: o, newest: Version{Era: 1}, written: map[election.LeaseID]election.Instant{}}
}

// Newest returns the newest version that the client has received. It proves nothing, because it may be outdated. Its
// Document is nil before the first response.
func (c *Client) Newest() Version {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.newest
}

func (c *Client) decode(o Object) (*Document, error) {
	if !o.Exists() {
		return &Document{Revision: 1}, nil
	}
	d, err := Decode(o.Data)
	switch {
	case errors.Is(err, ErrNewerFormat):
		return nil, fmt.Errorf("%w; upgrade pgha on this host", err)
	case err != nil:
		return nil, fmt.Errorf("%w; undo the change, or delete %s so that the agents create it again", err,
			c.opts.Transport.Describe())
	case c.opts.Installation != "" && d.Installation != "" && d.Installation != c.opts.Installation:
		return nil, fmt.Errorf("it belongs to another installation (%q, not %q); give this cluster another scope, or "+
			"delete the object if that installation no longer exists", d.Installation, c.opts.Installation)
	}
	return d, nil
}

// record stores the response to a linearizable request. before is the newest version at the time when it was sent.
func (c *Client) record(before Version, sent election.Instant, d *Document, o Object) Version {
	c.mu.Lock()
	defer c.mu.Unlock()
	v := Version{d, o, before.Era}
	switch {
	case before.Era != c.newest.Era:
		return v // it may predate the replacement
	case c.newest.Document == nil || v.continues(c.newest):
		c.advance(v, false)
	case before.Document == nil || v.continues(before) && c.newest.continues(v):
		// A later response or the watch was faster.
	default:
		v.Era++
		c.advance(v, true)
	}
	c.observer.responded(sent, c.opts.Now())
	return v
}

// advance makes v the newest version. The caller must hold the lock.
func (c *Client) advance(v Version, replaced bool) {
	previous := c.newest
	c.newest = v
	if previous.Document != nil && !replaced && v.Sequence == previous.Sequence {
		return
	}
	if replaced {
		c.observer = observer{}
		clear(c.written)
	}
	c.observer.observe(v.Document, c.opts.Now())
	for id := range c.written {
		if _, alive := v.Lease(id); !alive {
			delete(c.written, id)
		}
	}
	if c.opts.Changed != nil {
		var vanished []dcs.KV
		if previous.Document != nil {
			vanished = v.vanishedSince(previous.Document, replaced)
		}
		c.opts.Changed(v, vanished)
	}
}

// Notify records an object from a watch that was started in the given era. It returns false if the watch must be
// started again after a read, because only a read can distinguish a replaced document from a delayed event.
func (c *Client) Notify(era uint64, o Object) bool {
	d, err := c.decode(o)
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil || era != c.newest.Era || c.newest.Document == nil {
		return false
	}
	v := Version{d, o, era}
	if v.Sequence > c.newest.Sequence && v.continues(c.newest) {
		c.advance(v, false)
	}
	return c.newest.continues(v)
}

// failed restarts the observer's timers, and returns err as the given kind of failure.
func (c *Client) failed(kind, err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.observer.failed(c.opts.Now())
	c.patroni = patroniTimer{}
	if errors.Is(err, kind) {
		return err
	}
	return fmt.Errorf("%w: %w", kind, err)
}

func (c *Client) get(ctx context.Context) (Version, error) {
	before, sent := c.Newest(), c.opts.Now()
	o, err := c.opts.Transport.Get(ctx)
	var d *Document
	if err == nil {
		d, err = c.decode(o)
	}
	if err != nil {
		return Version{}, c.failed(dcs.ErrUnavailable,
			fmt.Errorf("could not read %s: %w", c.opts.Transport.Describe(), err))
	}
	if !o.Exists() {
		return Version{d, o, before.Era}, nil // not recorded: members observe only the document that replaces it
	}
	return c.record(before, sent, d, o), nil
}

// Read returns the document in a linearizable read. Its error wraps dcs.ErrUnavailable.
func (c *Client) Read(ctx context.Context) (Version, error) {
	v, err := c.get(ctx)
	if err == nil && !v.Object.Exists() && c.opts.Member {
		return c.create(ctx)
	}
	return v, err
}

// create creates the document, unless another client is faster, and returns the current version.
func (c *Client) create(ctx context.Context) (Version, error) {
	d := &Document{ID: c.opts.Random(), Installation: c.opts.Installation, Revision: 1}
	if err := c.importPatroni(ctx, d); err != nil {
		return Version{}, err
	}
	d.Sign(c.opts.Random())
	if _, err := c.opts.Transport.Put(ctx, Object{}, d.Encode(), ""); err != nil && !errors.Is(err, ErrConflict) {
		return Version{}, c.failed(dcs.ErrUnavailable,
			fmt.Errorf("could not create %s: %w", c.opts.Transport.Describe(), err))
	}
	v, err := c.get(ctx)
	if err == nil && !v.Object.Exists() {
		err = c.failed(dcs.ErrUnavailable,
			fmt.Errorf("%s was deleted right after its creation", c.opts.Transport.Describe()))
	}
	return v, err
}

// change modifies a copy of the document, and reports whether it must be written.
type change func(d *Document) (write bool, err error)

// update applies a change to the current document, and returns the resulting version. The change may be called several
// times; only the last call counts. Its first input is the newest known version. That saves a read, and is safe because
// the write is conditional on that version, and because a result without a write is confirmed by a read.
func (c *Client) update(ctx context.Context, limit int, apply change) (v Version, err error) {
	current := false
	v = c.Newest()
	if v.Document == nil {
		if v, err = c.Read(ctx); err != nil {
			return v, err
		}
		current = true
	}
	for range maxAttempts {
		next := *v.Document
		write, err := apply(&next)
		switch {
		case !write && current:
			return v, err
		case !write:
			v, err = c.Read(ctx)
		case !v.Object.Exists():
			v, err = c.create(ctx)
		default:
			var done bool
			v, done, err = c.write(ctx, v, &next, limit)
			if done {
				return v, nil
			}
		}
		if err != nil {
			return v, err
		}
		current = true
	}
	return v, fmt.Errorf("%w: could not write %s: too many concurrent changes",
		dcs.ErrUnavailable, c.opts.Transport.Describe())
}

// write replaces previous by next. If another write was faster, done is false and v is the current version.
func (c *Client) write(
	ctx context.Context, previous Version, next *Document, limit int,
) (v Version, done bool, err error) {
	token, name := c.opts.Random(), c.opts.Transport.Describe()
	next.Installation = cmp.Or(next.Installation, c.opts.Installation)
	next.Sign(token)
	data := next.Encode()
	if len(data) > limit && len(data) > len(previous.Object.Data) {
		return v, false, fmt.Errorf(
			"%w: could not write %s: it would grow to %d KiB, and the limit is %d KiB; shorten the "+
				"dynamic configuration or set max_timelines_history", dcs.ErrUnavailable, name, len(data)>>10,
			limit>>10,
		)
	}
	leader, _ := next.Get(dcs.KeyLeader)
	before, sent := c.Newest(), c.opts.Now()
	stored, err := c.opts.Transport.Put(ctx, previous.Object, data, string(leader.Value))
	if err == nil && (!bytes.Equal(stored.Data, data) || stored.Identity != previous.Object.Identity) {
		err = errors.New(
			"the server stored something other than what was sent; exclude the object from mutating admission webhooks",
		)
	}
	switch {
	case err == nil:
		return c.record(before, sent, next, stored), true, nil
	case errors.Is(err, ErrRefused):
	case errors.Is(err, dcs.ErrUnavailable):
		return v, false, c.failed(dcs.ErrUnavailable, fmt.Errorf("could not write %s: %w", name, err))
	case !errors.Is(err, ErrConflict):
		return v, false, c.failed(dcs.ErrUnknownOutcome, fmt.Errorf("could not write %s: %w", name, err))
	}
	// A proxy may have repeated the request, which then fails although its first attempt succeeded.
	failure := err
	if v, err = c.Read(ctx); err != nil {
		return v, false, fmt.Errorf("%w: %s", dcs.ErrUnknownOutcome, err.Error())
	}
	writer, known := v.writerOf(next.Sequence)
	switch {
	case !v.continues(previous) || v.Sequence < next.Sequence:
	case !known:
		return v, false, fmt.Errorf("%w: %s has changed too often since the write", dcs.ErrUnknownOutcome, name)
	case writer == token:
		return Version{next, v.Object, v.Era}, true, nil
	}
	if errors.Is(failure, ErrConflict) && v.Object.Version == previous.Object.Version {
		failure = fmt.Errorf("%w; delete %s so that the agents create it again", ErrDamaged, name)
	}
	if !errors.Is(failure, ErrConflict) {
		return v, false, c.failed(dcs.ErrUnavailable, fmt.Errorf("could not write %s: %w", name, failure))
	}
	return v, false, nil
}

// ErrConflict means that the object no longer has the version that a write was conditional on.
var ErrConflict = errors.New("the object was changed concurrently")

// ErrRefused means that the server refused a write, for example for lack of permission.
var ErrRefused = errors.New("the write was refused")

// Object is the stored object at one version. The zero value is an object that does not exist.
type Object struct {
	// Identity is different for each creation of the object, like the UID in Kubernetes.
	Identity string
	// Version changes with every write. It is compared only for equality.
	Version string
	Data    []byte
	// Native is for the transport's own use, for example for the parts of the object that a write must preserve.
	Native any
}

// Exists reports whether the object exists.
func (o Object) Exists() bool { return o.Identity != "" }

// Transport reads and replaces one object. Every method returns by the deadline of its context, sends a write at most
// once, and does not wait for other requests.
type Transport interface {
	// Get returns the object in a linearizable read, never from a cache.
	Get(ctx context.Context) (Object, error)
	// Put replaces previous, or creates the object if previous does not exist, and returns what was stored. It returns
	// ErrConflict unless both the identity and the version of previous are current. Any other error must wrap
	// dcs.ErrUnavailable only if the write certainly had no effect, or ErrRefused if an earlier attempt of a proxy
	// may have. leader is the name in the leader key, for display.
	Put(ctx context.Context, previous Object, data []byte, leader string) (Object, error)
	// Patroni returns what a Patroni cluster of the same name keeps in this store. Its keys are read only if withKeys
	// is set.
	Patroni(ctx context.Context, withKeys bool) (Patroni, error)
	// Describe names the object for messages, for example "Lease default/pg".
	Describe() string
}

// WatchTransport is a Transport that also reports changes.
type WatchTransport interface {
	Transport
	// Watch calls deliver for versions of the object after from, until ctx ends or the watch fails. It may skip
	// versions and may deliver outdated ones. It returns nil if the server ended the watch in the normal way.
	Watch(ctx context.Context, from Object, deliver func(Object)) error
	// Close ends all connections.
	Close()
}

// Patroni is the state of a Patroni cluster, which uses other objects than pgha in these stores.
type Patroni struct {
	// Holder is the member that holds Patroni's leader lock, or "".
	Holder string
	// Stamp changes whenever the lock is renewed, and TTL is how long the lock lasts after that. TTL is zero if the
	// store itself removes an expired lock.
	Stamp string
	TTL   time.Duration
	// Keys holds the values of those of ImportedKeys that exist.
	Keys map[string][]byte
}
