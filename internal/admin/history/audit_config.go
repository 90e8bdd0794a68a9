package history

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/restapi"
)

// AuthorKey is written in the same transaction as the configuration. If their revisions differ, the configuration was
// last written by another program.
const AuthorKey storekey.Key[author] = "pgha/config_author"

type author struct {
	account.Actor
	// Replaced is the revision of the previous configuration, or zero if the write had no such condition.
	Replaced int64 `json:"replaced,omitempty"`
}

// configIn returns the configuration that txn writes, if any.
func configIn(txn dcs.Txn) ([]byte, bool) {
	for _, op := range txn.Then {
		if op.Key == dcs.KeyConfig && !op.Delete {
			return op.Value, true
		}
	}
	return nil, false
}

// Attribute returns txn with a write that names its author, if txn changes the configuration. The agents record the
// change when they observe it.
func Attribute(txn dcs.Txn, actor account.Actor) dcs.Txn {
	if _, ok := configIn(txn); !ok {
		return txn
	}
	a := author{Actor: actor}
	for _, c := range txn.If {
		if c.Key == dcs.KeyConfig && c.Kind == dcs.CmpModRevision {
			a.Replaced = c.Revision
		}
	}
	value, _ := json.Marshal(a) // strings and a number
	txn.Then = append(slices.Clone(txn.Then), dcs.Op{Key: string(AuthorKey), Value: value})
	return txn
}

// authorOf returns who replaced the configuration before with the one in s, or the zero value. A watch can skip
// revisions, and the difference then has several authors.
func authorOf(before dcs.KV, s dcs.Snapshot) account.Actor {
	now, _ := s.Get(dcs.KeyConfig)
	written, _ := s.Get(string(AuthorKey))
	a, _ := AuthorKey.In(s)
	if written.ModRevision != now.ModRevision || a.Replaced != 0 && a.Replaced != before.ModRevision {
		return account.Actor{}
	}
	return a.Actor
}

// configRecord returns the record of a change. All who observe it derive the same ID, so it is stored once.
func configRecord(actor account.Actor, before []byte, after dcs.KV) AuditRecord {
	e := newAuditRecord(restapi.Change{Actor: actor, Action: "change the configuration"})
	e.Detail = cmp.Or(difference(before, after.Value), "no difference")
	switch was, is := flatten(before)["pause"] == "true", flatten(after.Value)["pause"] == "true"; {
	case is && !was:
		e.Action = "pause automatic failover"
	case was && !is:
		e.Action = "resume automatic failover"
	}
	sum := sha256.Sum256([]byte(e.Detail))
	e.ID = fmt.Sprintf("config-%d-%x", after.ModRevision, sum[:3])
	return e
}

// difference returns a line for each setting that differs, without secrets.
func difference(before, after []byte) string {
	old, now := flatten(before), flatten(after)
	all := maps.Clone(old)
	maps.Copy(all, now)
	var lines []string
	for _, path := range slices.Sorted(maps.Keys(all)) {
		show := func(values map[string]string) string {
			if values[path] == "" {
				return "(not set)"
			}
			return config.RedactSetting(path, values[path])
		}
		if old[path] != now[path] {
			lines = append(lines, safetext.Line(path+": "+show(old)+" -> "+show(now)))
		}
	}
	return strings.Join(lines, "\n")
}

// flatten returns the scalar values of a JSON document by their paths, such as postgresql.pg_hba[0].
func flatten(raw []byte) map[string]string {
	values := map[string]string{}
	var walk func(path string, value any)
	walk = func(path string, value any) {
		switch v := value.(type) {
		case nil:
		case map[string]any:
			for key, child := range v {
				if strings.ContainsAny(key, `.["`) { // it must not share its path with a nested key
					key = fmt.Sprintf("%q", key)
				}
				walk(strings.TrimPrefix(path+"."+key, "."), child)
			}
		case []any:
			for i, child := range v {
				walk(fmt.Sprintf("%s[%d]", path, i), child)
			}
		default:
			values[path] = cmp.Or(fmt.Sprint(v), `""`)
		}
	}
	var doc any
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	if len(raw) > 0 && decoder.Decode(&doc) != nil {
		return map[string]string{"(invalid JSON)": fmt.Sprintf("%d bytes", len(raw))}
	}
	walk("", doc)
	return values
}
