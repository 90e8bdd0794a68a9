package config

import (
	"crypto/sha256"
	"encoding/hex"
	"reflect"
)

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
