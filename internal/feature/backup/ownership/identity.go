// Package ownership ensures that only one cluster writes to a backup repository.
//
// A cluster has a random ID in the consensus store. Each member copies it to its state directory, which backups omit,
// and to its data directory, which they include. Backups also carry it as an annotation. A cluster stops archiving if
// its data came from another cluster, or if the newest backup in its repository was taken by another cluster.
package ownership

import (
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// Annotation is the name under which a backup records the ID of its cluster.
const Annotation = "pgha-cluster-id"

// Key holds the cluster's Identity. It is created when the cluster first uses pgBackRest or WAL-G.
const Key storekey.Key[Identity] = "pgha/archive/identity"

// Identity is a cluster's ID and its relation to its repository.
type Identity struct {
	ID string `json:"id"`
	// CopyOf is the ID of the cluster that the data came from, or datadir.UnknownOrigin. It is cleared when the cluster
	// has an unused repository or adopts one.
	CopyOf string `json:"copy_of,omitempty"`
	// Owner is the ID of another cluster that took the newest backup in the repository.
	Owner string `json:"owner,omitempty"`
	// Superseded is the name of the previous owner's last backup in an adopted repository.
	Superseded string `json:"superseded,omitempty"`
}

// Withheld reports whether the cluster must not write to its repository.
func (i Identity) Withheld() bool { return i.CopyOf != "" || i.Owner != "" }

// saved is a member's copy of the identity, with the circumstances in which it applied.
type saved struct {
	Identity Identity `json:"identity"`
	Scope    string   `json:"scope"`
	Store    uint64   `json:"etcd_cluster_id"`
	DataID   string   `json:"data_id"`
}

// evidence is what a member has when the store holds no identity.
type evidence struct {
	origin  string // from the data directory
	saved   saved
	scope   string
	store   uint64
	dataID  string
	standby bool // the cluster is a standby cluster
}

// identity derives the identity of the cluster. The ID is empty if a new one is needed.
func (e evidence) identity() Identity {
	s := e.saved
	// In the same store, the keys were removed, so the original cannot still be running. With the same data, the store
	// was replaced. A copy of a whole machine has neither.
	same := s.Store != 0 && s.Store == e.store || s.DataID != "" && s.DataID == e.dataID
	switch {
	case e.origin == "": // a new cluster, or one that Patroni or an operator has run so far
		return Identity{}
	case e.origin == s.Identity.ID && e.scope == s.Scope && same:
		return s.Identity
	case e.standby && e.origin == datadir.UnknownOrigin:
		return Identity{}
	case e.standby: // two sites of one cluster
		return Identity{ID: e.origin}
	}
	return Identity{CopyOf: e.origin}
}

// reconciled returns the identity after an inspection of the repository.
func (i Identity) reconciled(c Contents, standby bool) Identity {
	switch {
	case standby && c.Owner != "": // it replays the owner's WAL, and continues that archive when it is promoted
		return Identity{ID: c.Owner}
	case standby:
		return Identity{ID: i.ID}
	case c.Initialized && !c.Used:
		return Identity{ID: i.ID}
	case !c.Initialized: // the repository may merely be unmounted
		return i
	case c.Owner != "" && c.Owner != i.ID && c.OwnerBackup != i.Superseded:
		i.Owner = c.Owner
	default:
		i.Owner = ""
	}
	return i
}
