package dcs

import (
	"bytes"
	"fmt"
	"strings"
)

// InvalidKey is a key whose value no agent could have written or can read.
type InvalidKey struct {
	Key string
	Why string // includes the truncated value
}

func (g InvalidKey) String() string { return g.Key + ": " + g.Why }

// FindInvalidKeys returns the invalid keys of a snapshot, so that they can be reported. Decode silently treats their
// values as empty, which is safe.
func FindInvalidKeys(s Snapshot) []InvalidKey {
	var out []InvalidKey
	for _, kv := range s.KVs {
		want := ""
		switch {
		case kv.Key == KeyLeader:
			if kv.Lease == 0 {
				want = "attached to a member's lease"
			}
		case kv.Key == KeyInitialize:
			if len(kv.Value) > 0 && !ValidSystemID(string(kv.Value)) {
				want = "a system identifier"
			}
		case kv.Key == KeyHistory:
			if _, ok := DecodeHistory(kv.Value); !ok {
				want = "a list"
			}
		case kv.Key == KeyFailover, kv.Key == KeyStatus:
			// The legacy forms are not objects: "leader:candidate" and a plain number.
			if _, ok := parseJSON(kv.Value); !ok && !bytes.Contains(kv.Value, []byte(":")) && len(kv.Value) > 0 {
				want = "JSON"
			}
		case isObjectKey(kv.Key):
			if _, ok := parseObject(kv.Value); !ok && len(kv.Value) > 0 &&
				!bytes.HasPrefix(kv.Value, []byte("postgres")) {
				want = "a JSON object"
			}
		}
		if want != "" {
			out = append(out, InvalidKey{Key: kv.Key, Why: fmt.Sprintf("the value %.40q is not %s", kv.Value, want)})
		}
	}
	return out
}

// isObjectKey reports whether a key holds a JSON object. A member key may also hold a URL (row D-43).
func isObjectKey(key string) bool {
	switch key {
	case KeyConfig, KeySync, KeyFailsafe, KeyEpoch, KeyRelease, KeyRestore, KeyUpgrade:
		return true
	}
	return strings.HasPrefix(key, PrefixMembers)
}
