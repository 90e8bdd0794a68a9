package config

import "strings"

// Slot is a permanent replication slot (C-161). Database and Plugin are set only for a logical slot.
type Slot struct {
	Name, Database, Plugin string
	// ClusterType restricts the slot to a primary or standby cluster. Empty means both.
	ClusterType string
}

// SlotPattern matches slots that pgha does not manage (C-158). An empty field matches every slot.
type SlotPattern struct{ Name, Type, Database, Plugin string }

// slots reads the permanent slots.
func (r *dynamicReader) slots(key string, v any) (list []Slot) {
	m, ok := v.(map[string]any)
	if v != nil && !ok {
		r.replace(key, v, "expected a mapping of slot names", "no slot is changed")
		r.unclear = append(r.unclear, SlotPattern{})
	}
	for _, name := range sortedKeys(m) {
		definition, _ := m[name].(map[string]any)
		r.checkKeys(join(key, name), definition, "type", "database", "plugin", "cluster_type")
		if slot, wrong := permanentSlot(name, m[name]); wrong != "" {
			r.warnings = append(r.warnings, Problem{Path: join(key, name), Want: wrong, Instead: "the slot is not changed"})
			r.unclear = append(r.unclear, SlotPattern{Name: name})
		} else {
			list = append(list, slot)
		}
	}
	return list
}

func permanentSlot(name string, v any) (s Slot, wrong string) {
	if name == "" || len(name) > 63 || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_") != "" {
		return s, "expected a name of at most 63 characters from a-z, 0-9 and _"
	}
	s.Name = name
	m, ok := v.(map[string]any)
	if !ok && !isFalsy(v) {
		return s, describeAny(v) + ": expected a mapping, or nothing for a physical slot"
	}
	database, plugin := textOf(m["database"]), textOf(m["plugin"])
	s.ClusterType = textOf(m["cluster_type"])
	switch kind := textOf(m["type"]); {
	case kind == "physical", kind == "" && database == "" && plugin == "":
		return s, ""
	case kind != "" && kind != "logical":
		return s, describeAny(kind) + ": expected the type physical or logical"
	case database == "" || plugin == "":
		return s, "a logical slot needs database and plugin"
	}
	s.Database, s.Plugin = database, plugin
	return s, ""
}

// ignoreSlots reads the patterns of slots that pgha does not manage, and adds the slots with an invalid definition.
func (r *dynamicReader) ignoreSlots(key string, v any) (list []SlotPattern) {
	entries, ok := v.([]any)
	if !isFalsy(v) && !ok {
		r.replace(key, v, "expected a list of mappings", "ignored")
	}
	for _, e := range entries {
		m, ok := e.(map[string]any)
		if !ok {
			r.replace(key, e, "expected a mapping with name, type, database or plugin", "ignored")
			continue
		}
		r.checkKeys(key, m, "name", "type", "database", "plugin")
		list = append(list, SlotPattern{
			textOf(m["name"]), textOf(m["type"]), textOf(m["database"]), textOf(m["plugin"]),
		})
	}
	return append(list, r.unclear...)
}
