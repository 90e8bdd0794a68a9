package config

import (
	"cmp"
	"maps"
	"slices"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// isMethod reports whether a section of postgresql looks like a replica method.
func (o *PostgresOptions) isMethod(key string, value, parent *node) bool {
	if value.kind != mapNode && value.kind != nullNode {
		return false
	}
	for _, mark := range []string{"command", "no_leader", "no_master", "no_params", "keep_data"} {
		if value.get(mark) != nil {
			return true
		}
	}
	for _, list := range []string{"create_replica_methods", "create_replica_method"} {
		if n := parent.get(list); n != nil {
			if slices.Contains(splitList(n.text, false), key) ||
				slices.ContainsFunc(n.items, func(item *node) bool { return item.text == key }) {
				return true
			}
		}
	}
	return false
}

// isMethod reports whether a section of bootstrap is the selected method or has a command.
func (b *Bootstrap) isMethod(key string, value, parent *node) bool {
	if value.kind != mapNode {
		return false
	}
	method := parent.get("method")
	command := value.get("command")
	hasCommand := command != nil && !command.blank()
	isSelected := method != nil && method.text == key
	return hasCommand || isSelected
}

// Method is a section that defines a custom command for creating a replica (C-087) or bootstrapping a cluster (C-046 to
// C-049).
type Method struct {
	Command string `yaml:"command"`
	// NoParams omits the standard arguments, so that the command gets only those in its section.
	NoParams bool `yaml:"no_params"`
	// NoLeader is set if the command can create a replica without a source.
	NoLeader bool `yaml:"no_leader" alias:"no_master"`
	// KeepData is set if the command reuses the existing data directory.
	KeepData bool `yaml:"keep_data"`
	// KeepExistingRecoveryConf keeps the recovery settings that the command wrote, instead of RecoveryConf.
	KeepExistingRecoveryConf bool              `yaml:"keep_existing_recovery_conf"`
	RecoveryConf             map[string]string `yaml:"recovery_conf" type:"gucs"`
	// Args are passed on as --name=value.
	Args CommandOptions `yaml:"-"`
}

// ReplicaMethod is a named way to create a replica. BaseBackupMethod has no command.
type ReplicaMethod struct {
	Name string
	Method
}

// Sourceless reports whether the method can create a replica while there is no leader.
func (m ReplicaMethod) Sourceless() bool { return m.NoLeader && m.Name != BaseBackupMethod }

func (o *PostgresOptions) addMethod(name string, m Method) {
	o.Methods = withMethod(o.Methods, name, m)
}

func (b *Bootstrap) addMethod(name string, m Method) { b.Methods = withMethod(b.Methods, name, m) }

// withMethod returns a copy, because a trial parse of /config may share the map.
func withMethod(all map[string]Method, name string, m Method) map[string]Method {
	out := map[string]Method{name: m}
	for other, method := range all {
		if other != name {
			out[other] = method
		}
	}
	return out
}

// method reads the section of a method.
func (d *decoder) method(path string, n *node) (m Method) {
	rows := bind(path, &m).children()
	for _, key := range n.keys {
		item, here := n.values[key], join(path, key)
		row, ok := find(rows, key)
		if ok {
			d.value(row, item)
		}
		isArgument := !ok || row.key == "no_leader" || row.key == "keep_data"
		if !isArgument || item.kind == nullNode {
			continue
		}
		text, ok := flatText(item)
		if !ok {
			d.bad(here, item, "expected a single value")
			continue
		}
		// scripts written for Patroni expect Python's spelling
		if item.kind == scalarNode && item.scalar == boolScalar {
			text = "False"
			if on, _ := pgoptions.ParseBool(item.text); on {
				text = "True"
			}
		}
		m.Args = append(m.Args, pgoptions.Option{Name: key, Value: text})
	}
	if m.NoParams { // also omit no_leader and keep_data
		m.Args = slices.DeleteFunc(m.Args, func(o pgoptions.Option) bool {
			_, ours := find(rows, o.Name)
			return ours
		})
	}
	return m
}

// replicaMethods resolves method names in order (C-086, C-166). A name without a section is run as a command.
func (m *merger) replicaMethods(names []string) (out []ReplicaMethod) {
	sections := maps.Clone(m.dyn.Methods)
	if sections == nil {
		sections = map[string]Method{}
	}
	maps.Copy(sections, m.local.Methods)
	for _, name := range names {
		method := sections[name]
		if name != BaseBackupMethod {
			method.Command = cmp.Or(method.Command, name)
		}
		out = append(out, ReplicaMethod{name, method})
	}
	if len(out) == 0 {
		out = []ReplicaMethod{{Name: BaseBackupMethod}}
	}
	return out
}
