package config

import (
	"cmp"
	"maps"
	"slices"
)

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
