package sim

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// dialect is the version of an agent, as far as the others can tell: by what it writes. The rules are those of
// this version in all of them.
type dialect uint8

const (
	dialectPresent dialect = iota
	// dialectEarlier writes what internal/dcs/testdata/versions/1.txt shows, and loses what came since whenever it writes a value anew.
	dialectEarlier
	// dialectLater writes fields and a key that this version does not know.
	dialectLater
)

func (d dialect) String() string { return [...]string{"this", "an earlier", "a later"}[d] }

// laterField stands in every object that a later version writes.
const (
	laterField = `"later":{"x":[1]}`
	laterKey   = "pgha/later"
)

// upgrade installs a version, which the next agent here is of. It draws by itself, so that clusters of one version are what they were.
func (w *World) upgrade(n *node) {
	if w.versions == nil {
		return
	}
	if d := pick(w.versions, dialectPresent, dialectEarlier, dialectLater); d != n.dialect {
		n.dialect = d
		w.note(n.index, "agent is of %s version", d)
	}
}

// words is how the version of this member's agent writes a transaction.
func (n *node) words(txn dcs.Txn) dcs.Txn {
	if n.dialect == dialectPresent {
		return txn
	}
	ops := slices.Clone(txn.Then)
	for i := range ops {
		ops[i].Value = n.dialect.write(ops[i])
	}
	if n.dialect == dialectLater && slices.ContainsFunc(ops, func(op dcs.Op) bool { return op.Key == dcs.KeyEpoch }) {
		ops = append(ops, dcs.Op{Key: laterKey, Value: []byte("{" + laterField + "}")})
	}
	txn.Then = ops
	return txn
}

func (d dialect) write(op dcs.Op) []byte {
	switch {
	case op.Delete || len(op.Value) == 0:
	case d == dialectEarlier && op.Key == dcs.KeyEpoch:
		r := dcs.DecodeLeaderEpoch(dcs.KV{Value: op.Value})
		r.StatusRevision = 0
		return dcs.EncodeLeaderEpoch(r)
	case d == dialectLater && op.Key != dcs.KeyFailsafe && !strings.HasPrefix(op.Key, dcs.KeyConfig):
		return addLater(op.Value)
	}
	return op.Value
}

// addLater puts the field first into the object, and into pgha's part of one that Patroni reads too.
func addLater(value []byte) []byte {
	if !bytes.HasPrefix(value, []byte(`{"`)) {
		return value
	}
	value = bytes.Replace(value, []byte(`"pgha":{"`), []byte(`"pgha":{`+laterField+`,"`), 1)
	return slices.Concat([]byte("{"+laterField+","), value[1:])
}

// ignorant reads as nothing what a later version wrote, for a deliberate bug.
func (w *World) ignorant(c *election.Cluster) {
	if k, _ := w.store.get(dcs.KeyEpoch); bytes.Contains(k.Value, []byte(laterField)) {
		c.LeaderEpoch = election.LeaderEpoch{ModRevision: c.LeaderEpoch.ModRevision}
	}
}
