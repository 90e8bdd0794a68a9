package document

import (
	"context"
	"errors"
	"time"
)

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
