package config

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"reflect"
	"time"
)

// SyncMode is the value of synchronous_mode.
type SyncMode uint8

// The modes of C-150.
const (
	SyncOff SyncMode = iota
	SyncOn
	SyncQuorum
)

func (m SyncMode) String() string {
	switch m {
	case SyncOn:
		return "on"
	case SyncQuorum:
		return "quorum"
	default:
		return "off"
	}
}

// NamesStandbyCluster reports whether the JSON has a standby_cluster section, even if ParseDynamic rejects it or it
// names no source.
func NamesStandbyCluster(text []byte) bool {
	m, err := decodeObject(text)
	return err == nil && !isFalsy(m["standby_cluster"])
}

// initialDynamic returns the values that a new cluster's /config gets for keys missing from bootstrap.dcs. They are
// stored explicitly, so that all members and tools use the same ones.
func initialDynamic() map[string]any {
	d := new(dynamicReader).settings()
	return map[string]any{
		"ttl":                     seconds(d.TTL),
		"loop_wait":               seconds(d.LoopWait),
		"retry_timeout":           seconds(d.RetryTimeout),
		"maximum_lag_on_failover": int64(d.MaximumLagOnFailover),
		"failsafe_mode":           true,
		"postgresql":              map[string]any{"use_pg_rewind": true, "use_slots": true},
	}
}

func seconds(d time.Duration) int64 { return int64(d / time.Second) }

// DefaultDynamic returns the dynamic configuration of a cluster that is bootstrapped without bootstrap.dcs.
func DefaultDynamic() Dynamic {
	raw, err := encodeJSON(initialDynamic())
	if err != nil {
		return Dynamic{Raw: json.RawMessage("{}")} // no initial value can fail to encode
	}
	d, _, _ := ParseDynamic(raw)
	return d
}

// InitialDynamic returns the first value of the config key: bootstrap.dcs and pgha.declared, completed with the
// defaults for a new cluster. Timing keys that were not given are adjusted to fit those that were.
func (c *Config) InitialDynamic() ([]byte, error) {
	given := map[string]any{}
	if c.Bootstrap != nil && c.Bootstrap.DCS != nil {
		given = c.Bootstrap.DCS
	}
	base, err := encodeJSON(initialDynamic())
	if err != nil {
		return nil, err
	}
	raw, _, err := Patch(base, given)
	if err != nil {
		return nil, err
	}
	declared := c.Pgha.Declared
	if declared != nil {
		if raw, _, err = Declare(raw, declared); err != nil {
			return nil, err
		}
	}
	d, _, err := ParseDynamic(raw)
	if err != nil {
		return nil, err
	}
	fitted := map[string]any{}
	for key, value := range map[string]time.Duration{
		"ttl":           d.TTL,
		"loop_wait":     d.LoopWait,
		"retry_timeout": d.RetryTimeout,
	} {
		if given[key] == nil && declared[key] == nil {
			fitted[key] = seconds(value)
		}
	}
	raw, _, err = Patch(raw, fitted)
	return raw, err
}

// marginFloor returns the smallest safe margin. It allows for a clock drift of 1/16 in each direction, plus 0.3 s to
// wake up and kill the server.
func marginFloor(ttl time.Duration) time.Duration {
	return ttl/8 + 300*time.Millisecond
}

// marginCeiling returns the largest margin. The primary steps down at ttl-2m, and that must leave time for a renewal,
// which is sent at least every ttl/3.
func marginCeiling(ttl time.Duration) time.Duration { return ttl / 4 }

// Margin returns the safety margin m of the lease arithmetic: the configured value, or zero, raised to at least ttl/8 +
// 0.3 s and otherwise capped so that a primary does not step down between two renewals.
func Margin(ttl, configured time.Duration) time.Duration {
	return max(marginFloor(ttl), min(configured, marginCeiling(ttl)))
}

// Patch applies a patch like PATCH /config: null deletes a key, mappings are merged, and other values are
// replaced. It reports whether anything changed. Other keys keep their exact values.
func Patch(old []byte, patch map[string]any) (changed []byte, different bool, err error) {
	base, err := decodeObject(old)
	if err != nil {
		return nil, false, errors.Join(errors.New("could not patch the configuration: the stored value is invalid"),
			err)
	}
	before, err := encodeJSON(base)
	if err != nil {
		return nil, false, err
	}
	MergePatch(base, patch)
	after, err := encodeJSON(base)
	if err != nil {
		return nil, false, err
	}
	return after, string(before) != string(after), nil
}

// MergePatch merges mappings, lets null delete, and replaces everything else (row R-098). A patch that adds keys to
// pgha.backup keeps its location, and one that sets the location keeps the other keys; see ExpandBackup.
func MergePatch(base, patch map[string]any) {
	if extendsBackup(patch) {
		ExpandBackup(base)
	} else if extendsBackup(base) {
		patch = withExpandedBackup(patch)
	}
	for key, value := range patch {
		switch value := value.(type) {
		case nil:
			delete(base, key)
		case map[string]any:
			if inner, ok := base[key].(map[string]any); ok {
				MergePatch(inner, value)
			} else {
				base[key] = value // keep nested nulls: below `slots`, null defines a physical slot
			}
		default:
			base[key] = value
		}
	}
}

// keyDeclared is the key below pgha in /config that holds the last applied declaration.
const keyDeclared = "declared"

const declaredPath = pghaSection + "." + keyDeclared

// Declare applies a declaration, pgha.declared in the members' files, to a dynamic configuration. A declaration that
// was already applied changes nothing, so manual changes remain until the declaration itself changes. A setting that is
// no longer declared is removed if it still has its last declared value. For standby_cluster, see declareStandby.
func Declare(doc []byte, declared map[string]any) (next []byte, changed bool, err error) {
	base, err := decodeObject(doc)
	if err != nil {
		return nil, false, err
	}
	text, err := encodeJSON(declared)
	if err != nil {
		return nil, false, err
	}
	want, err := decodeObject(text) // normalize to the types in base
	if err != nil {
		return nil, false, err
	}
	last, applied := map[string]any{}, false
	if section, ok := base[pghaSection].(map[string]any); ok {
		if l, ok := section[keyDeclared].(map[string]any); ok {
			last, applied = l, true
		}
		delete(section, keyDeclared)
	}
	if applied && reflect.DeepEqual(last, want) {
		return doc, false, nil
	}
	declareStandby(base, last, want)
	if extendsBackup(base) || extendsBackup(want) { // so that a location that is no longer declared is withdrawn
		ExpandBackup(base)
		ExpandBackup(last)
	}
	withdraw(base, last, withExpandedBackup(want))
	MergePatch(base, want)
	MergePatch(base, map[string]any{pghaSection: map[string]any{}})
	mark, err := decodeObject(text)
	if err != nil {
		return nil, false, err
	}
	base[pghaSection].(map[string]any)[keyDeclared] = mark
	next, err = encodeJSON(base)
	return next, true, err
}

// declareStandby removes standby_cluster from both declarations unless the new one requests a change, because a change
// promotes or demotes the cluster. Omitting the section requests nothing: only a new value of false promotes. A cluster
// that was promoted with pghactl is not demoted by a section that is merely still declared.
func declareStandby(base, last, want map[string]any) {
	const key = "standby_cluster"
	before, wasDeclared := last[key]
	now, declared := want[key]
	promoted := !isFalsy(before) && isFalsy(base[key])
	switch {
	case declared && !isFalsy(now) && !promoted:
		return
	case declared && isFalsy(now) && (!wasDeclared || !isFalsy(before)):
		delete(base, key)
	}
	delete(last, key)
	delete(want, key)
}

// withdraw removes the settings that the last declaration had and the new one lacks.
func withdraw(base, last, want map[string]any) {
	for key, value := range last {
		given, stays := want[key]
		have, isMap := base[key].(map[string]any)
		was, wasMap := value.(map[string]any)
		if isMap && wasMap {
			inner, _ := given.(map[string]any)
			withdraw(have, was, inner)
			if len(have) == 0 && !stays {
				delete(base, key)
			}
			continue
		}
		if !stays && reflect.DeepEqual(base[key], value) {
			delete(base, key)
		}
	}
}

// fingerprint identifies a declaration. It returns "" for none.
func fingerprint(declared map[string]any) string {
	if declared == nil {
		return ""
	}
	text, err := encodeJSON(declared)
	if err != nil {
		return "" // values from YAML always have a JSON form
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:6])
}
