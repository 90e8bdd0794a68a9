package config

import (
	"cmp"
	"maps"
	"slices"
)

// Ineffective returns a warning for each setting in a dynamic configuration that agents would ignore or replace with
// another value. Unlike ParseDynamic, it also reports unknown keys that resemble no known one. It returns nil if agents
// would reject the whole configuration.
func Ineffective(text []byte) []Warning {
	d, warnings, err := ParseDynamic(text)
	if err != nil {
		return nil
	}
	for _, w := range Effective(&Config{}, d).Warnings {
		if w.Message != whyNotDurable {
			warnings = append(warnings, w)
		}
	}
	checkKeys := func(path string, section any, known ...string) {
		m, _ := section.(map[string]any)
		for _, key := range sortedKeys(m) {
			here := join(path, key)
			if slices.Contains(known, key) ||
				slices.ContainsFunc(warnings, func(w Warning) bool { return w.Path == here }) {
				continue
			}
			message := "unknown key: it has no effect"
			if near := nearest(key, known); near != "" {
				message = "unknown key: did you mean " + near + "?"
			}
			warnings = append(warnings, Warning{Path: here, Message: message, Unknown: true})
		}
	}
	doc, _ := decodeObject(text)
	checkKeys("", doc, append(dynamicKeys(), "postgresql", pghaSection)...)
	checkKeys(pghaSection, doc[pghaSection], pghaKeys()...)
	checkKeys("standby_cluster", doc["standby_cluster"], "host", "port", "primary_slot_name", "restore_command",
		"archive_cleanup_command", "recovery_min_apply_delay", "create_replica_methods", "gives_up_timeline",
		"external_ca")
	slots, _ := doc["slots"].(map[string]any)
	for _, name := range sortedKeys(slots) {
		checkKeys("slots."+name, slots[name], "type", "database", "plugin", "cluster_type")
	}
	patterns, _ := doc["ignore_slots"].([]any)
	for _, pattern := range patterns {
		checkKeys("ignore_slots", pattern, "name", "type", "database", "plugin")
	}
	return warnings
}

// Parameter is a PostgreSQL parameter in the dynamic configuration.
type Parameter struct {
	Path        string // such as postgresql.parameters.work_mem
	Name, Value string
}

// Known reports whether a supported version of PostgreSQL, or possibly an extension, has the parameter.
func (p Parameter) Known() bool { return isGUC(p.Name) }

// ChangedParameters returns the parameters that after adds or changes, sorted by path. It omits those that pgha itself
// validates or translates.
func ChangedParameters(before, after []byte) []Parameter {
	old, now := parametersOf(before), parametersOf(after)
	maps.DeleteFunc(now, func(path string, p Parameter) bool { return old[path] == p || isControlled(p.Name) })
	return slices.SortedFunc(maps.Values(now), func(a, b Parameter) int { return cmp.Compare(a.Path, b.Path) })
}

func parametersOf(text []byte) map[string]Parameter {
	d, _, _ := ParseDynamic(text) // an invalid configuration has no parameters
	p, all := d.PostgreSQL, map[string]Parameter{}
	for section, values := range map[string]map[string]string{
		"parameters": p.Parameters, "parameters_primary": p.ParametersPrimary,
		"parameters_replica":        p.ParametersReplica,
		"parameters_standby_leader": p.ParametersStandbyLeader, "recovery_conf": p.RecoveryConf,
	} {
		for name, value := range values {
			if path := "postgresql." + section + "." + name; !ownedRecovery(name) {
				all[path] = Parameter{Path: path, Name: name, Value: value}
			}
		}
	}
	return all
}

// ChangesHBA reports whether after may put other lines into pg_hba.conf than before.
func ChangesHBA(before, after []byte) bool {
	lists := func(text []byte) [][]string {
		d, _, _ := ParseDynamic(text) // an invalid configuration has none
		p := d.PostgreSQL
		return [][]string{p.PgHBA, p.PgHBAPrimary, p.PgHBAReplica, p.PgHBAStandbyLeader}
	}
	return !slices.EqualFunc(lists(before), lists(after), slices.Equal)
}
