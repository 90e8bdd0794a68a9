package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// localOnlyKeys returns the postgresql settings that are read only from the local file (C-005).
func localOnlyKeys() []string {
	return []string{"connect_address", "proxy_address", "listen", "config_dir", "data_dir", "pgpass", "authentication"}
}

// postgresql reads the postgresql section key by key, so that one invalid value does not affect the others.
func (r *dynamicReader) postgresql(section string, v any) (options PostgresOptions) {
	m := r.mapping(section, v)
	all := fromAny(m)
	for _, key := range all.keys {
		value, here := all.values[key], join(section, key)
		if slices.Contains(localOnlyKeys(), key) {
			r.note(Ignored, here, "it is read only from the local file")
			continue
		}
		isParameters := strings.HasPrefix(key, "parameters")
		if isParameters && value.kind != mapNode && value.kind != nullNode {
			r.reject(here, m[key], "expected a mapping")
			continue
		}
		r.postgresqlKey(key, value, all, &options, isParameters)
	}
	return options
}

func (r *dynamicReader) postgresqlKey(key string, value, all *node, into *PostgresOptions, keepGoodPart bool) {
	one := newMap("")
	one.set(key, value)
	// The method list is needed to distinguish a method's section from an unknown key.
	for _, name := range []string{"create_replica_methods", "create_replica_method"} {
		list := all.get(name)
		if isList := list != nil && list.kind == listNode; isList && value.kind == mapNode {
			one.set(name, list)
		}
	}
	remote := value.kind == mapNode && slices.Contains(r.remoteMethods(), key) &&
		!strings.HasPrefix(key, "create_replica_method")
	if remote {
		one = newMap("")
		one.set(key, value)
		one.set("create_replica_methods", fromAny([]any{key}))
	}
	d := newDecoder()
	d.unknownKey = func(section, key string, _ *node, siblings []string) {
		r.note(UnknownKey, join(section, key), cmp.Or(unknownKey(section, key, inDynamic, siblings), whyUnknown))
	}
	next := *into
	d.structure(bind("postgresql", &next), one)
	if remote {
		next.CreateReplicaMethods = into.CreateReplicaMethods // the list only identified the section
	}
	for _, p := range d.problems {
		p.Instead = "ignored"
		r.warnings = append(r.warnings, p)
	}
	if len(d.problems) > 0 && !keepGoodPart {
		return
	}
	*into = next
	switch key {
	case "pg_hba", "pg_hba_primary", "pg_hba_replica", "pg_hba_standby_leader":
		for _, line := range accessLines(texts(value)) {
			if err := checkAccess(line); err != nil {
				r.note(Harmful, join("postgresql", key),
					fmt.Sprintf("%s: %s; PostgreSQL would not start with this line", quoteValue(line), err))
			}
		}
	case "parameters", "parameters_primary", "parameters_replica", "parameters_standby_leader":
		for _, p := range []map[string]string{
			into.Parameters, into.ParametersPrimary, into.ParametersReplica, into.ParametersStandbyLeader,
		} {
			dropHarmful(key, p, func(path, message string) { r.note(Harmful, path, message) })
		}
		for _, name := range sortedKeys(into.Parameters) {
			if want := misplacedParameter(name); want != "" && key == "parameters" {
				r.note(UnknownKey, join("postgresql.parameters", name), want)
			}
		}
	case "basebackup":
		into.BaseBackup = r.options(join("postgresql", key), into.BaseBackup, pgoptions.BaseBackup())
	case "rewind":
		into.Rewind = r.options(join("postgresql", key), into.Rewind, pgoptions.Rewind())
	}
}

// options removes the options that are not passed to the program. A clone without an invalid option is better than no
// clone.
func (r *dynamicReader) options(path string, list CommandOptions, program pgoptions.Program) CommandOptions {
	pass, dropped, refused := list.filter(path, program, 0)
	for _, p := range dropped {
		r.note(Ignored, p.Path, p.Want)
	}
	for _, p := range refused {
		p.Kind = Harmful
		r.warnings = append(r.warnings, p)
	}
	return pass
}
