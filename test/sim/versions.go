package sim

import (
	"bytes"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// version is an agent version. Versions differ only in the values that they write; all use the current rules.
type version uint8

const (
	versionCurrent version = iota
	// versionNewer writes fields and a key that are unknown to the current version.
	versionNewer
)

func (d version) String() string { return [...]string{"this", "a later"}[d] }

// The newer version adds laterField to every object, and writes laterKey.
const (
	laterField = `"later":{"x":[1]}`
	laterKey   = "pgha/later"
)

// upgrade installs a random version for the next agent on n. It uses a separate generator so that single-version runs
// are unaffected.
func (w *World) upgrade(n *node) {
	if w.versions == nil {
		return
	}
	if d := pick(w.versions, versionCurrent, versionCurrent, versionNewer); d != n.version {
		n.version = d
		w.note(n.index, "agent runs %s version", d)
	}
}

// encodeTxn returns a transaction as the installed version would write it.
func (n *node) encodeTxn(txn dcs.Txn) dcs.Txn {
	if n.version == versionCurrent {
		return txn
	}
	ops := slices.Clone(txn.Then)
	for i := range ops {
		if op := &ops[i]; !op.Delete && op.Key != dcs.KeyFailsafe && !strings.HasPrefix(op.Key, dcs.KeyConfig) {
			op.Value = addLater(op.Value)
		}
	}
	if slices.ContainsFunc(ops, func(op dcs.Op) bool { return op.Key == dcs.KeyEpoch }) {
		ops = append(ops, dcs.Op{Key: laterKey, Value: []byte("{" + laterField + "}")})
	}
	txn.Then = ops
	return txn
}

// addLater inserts laterField at the start of a JSON object, and into its "pgha" object if there is one.
func addLater(value []byte) []byte {
	if !bytes.HasPrefix(value, []byte(`{"`)) {
		return value
	}
	value = bytes.Replace(value, []byte(`"pgha":{"`), []byte(`"pgha":{`+laterField+`,"`), 1)
	return slices.Concat([]byte("{"+laterField+","), value[1:])
}

// dropNewer implements BugNewerUnreadable: it discards a leader epoch that a newer version wrote.
func (w *World) dropNewer(c *election.Cluster) {
	if k, _ := w.store.get(dcs.KeyEpoch); bytes.Contains(k.Value, []byte(laterField)) {
		c.LeaderEpoch = election.LeaderEpoch{ModRevision: c.LeaderEpoch.ModRevision}
	}
}
