package config

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"
)

// decoder fills the fields of settings from nodes, and collects all problems instead of stopping at the first.
type decoder struct {
	problems Problems
	// ignored lists settings that are known and have no effect.
	ignored []string
	// ignoredKeys maps the paths of such settings to the reason.
	ignoredKeys map[string]string
	origins     map[string]string
	// mistakes lists unknown keys. They are reported, and the rest of the file applies.
	mistakes Problems
	// unknownKey is called for each unknown key, with the valid keys of its section.
	unknownKey func(section, key string, n *node, siblings []string)
}

func newDecoder() *decoder {
	d := &decoder{origins: map[string]string{}}
	d.unknownKey = func(section, key string, n *node, siblings []string) {
		path, want := join(section, key), unknownKey(section, key, inFile, siblings)
		switch {
		case want != "":
		case n.kind == mapNode && (strings.HasPrefix(path, "postgresql.") || strings.HasPrefix(path, "bootstrap.")):
			want = "unknown section: add a command if it is a custom method, otherwise remove it"
		default:
			want = "unknown key: remove it"
		}
		problem := Problem{Kind: UnknownKey, Path: path, Want: want, Origin: n.origin}
		// No other program reads these sections, so it must be a typo.
		if strings.HasPrefix(path, "pgha.") || section == dataSourcePath {
			d.problems = append(d.problems, problem)
			return
		}
		d.mistakes = append(d.mistakes, problem)
	}
	return d
}

// newStrictDecoder returns a decoder for which every unknown key is a problem.
func newStrictDecoder() *decoder {
	d := newDecoder()
	d.unknownKey = func(section, key string, n *node, siblings []string) {
		d.problems = append(d.problems,
			Problem{Kind: UnknownKey, Path: join(section, key), Want: expectedKeys(key, siblings), Origin: n.origin})
	}
	return d
}

func (d *decoder) bad(path string, n *node, want string) {
	d.problems = append(d.problems, Problem{Path: path, Value: n.describe(), Want: want, Origin: n.origin})
}

// hasMethods is implemented by sections in which users define custom methods under arbitrary names.
type hasMethods interface {
	isMethod(key string, value, section *node) bool
	addMethod(name string, m Method)
}

// structure decodes a section.
func (d *decoder) structure(s setting, n *node) {
	path := s.path
	if n.blank() {
		return
	}
	if n.kind != mapNode {
		// Do not show the value: it may be user:password, given instead of a credentials section.
		kind := "a single value"
		if n.kind == listNode {
			kind = n.describe()
		}
		d.problems = append(d.problems,
			Problem{Path: path, Value: kind, Want: "expected a mapping of settings", Origin: n.origin})
		return
	}
	rows := s.children()
	section, _ := reflect.TypeAssert[hasMethods](s.field.Addr())
	used := map[string]string{}
	for _, key := range n.keys {
		value, here := n.values[key], join(path, key)
		row, ok := find(rows, key)
		switch {
		case d.ignoredKeys[here] != "":
			if value.kind != nullNode {
				d.ignored = append(d.ignored, here+": "+d.ignoredKeys[here])
			}
		case ok:
			if other, twice := used[row.key]; twice {
				d.bad(here, value, "given together with "+join(path, other)+", which means the same: keep one")
				continue
			}
			used[row.key] = key
			d.value(row, value)
		case section != nil && section.isMethod(key, value, n):
			section.addMethod(key, d.method(here, value))
		default:
			d.unknownKey(path, key, value, append(keysOf(rows), d.ignoredUnder(path)...))
		}
	}
}

func keysOf(rows []setting) (keys []string) {
	for _, s := range rows {
		keys = append(keys, s.key)
	}
	return keys
}

// ignoredUnder lists the keys of a section that are known though they have no effect.
func (d *decoder) ignoredUnder(path string) []string {
	prefix := ""
	if path != "" {
		prefix = path + "."
	}
	var keys []string
	for known := range d.ignoredKeys {
		if key, ok := strings.CutPrefix(known, prefix); ok && !strings.Contains(key, ".") {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// value decodes a node into a setting. A null leaves it unchanged, because an empty section sets nothing.
func (d *decoder) value(s setting, n *node) {
	if n.kind == nullNode {
		return
	}
	path, v := s.path, s.field
	d.origins[path] = n.origin
	if v.Kind() == reflect.Pointer {
		before := len(d.problems)
		s.field = reflect.New(v.Type().Elem()).Elem()
		s.setDefaults()
		if d.value(s, n); len(d.problems) == before {
			v.Set(s.field.Addr())
		}
		return
	}
	if s.typeName() == "textOrList" && n.kind == listNode {
		text, _ := json.Marshal(n.toAny()) // fails only for an infinite number, and then the default applies
		n = newText(string(text), n.origin)
	}
	switch v.Interface().(type) {
	case Secret:
		d.secret(path, n, v)
	case CommandOptions:
		d.options(path, n, v)
	case map[string]string:
		d.stringMap(path, n, v, s.typeName())
	case []string:
		d.list(path, n, v, s.typeName())
	case Tags, map[string]any:
		d.freeMap(path, n, v)
	case WALReserve:
		d.walReserve(path, n, v)
	default:
		switch v.Kind() {
		case reflect.Struct:
			d.structure(s, n)
		case reflect.Slice:
			d.sections(path, n, v)
		case reflect.Interface:
			d.textOrMap(path, n, v)
		default:
			d.scalar(s, n)
		}
	}
}

func (d *decoder) secret(path string, n *node, v reflect.Value) {
	if n.kind != scalarNode {
		d.problems = append(d.problems, Problem{Path: path, Want: "expected a string", Origin: n.origin})
		return
	}
	v.Set(reflect.ValueOf(NewSecret(n.text)))
}

func (d *decoder) scalar(s setting, n *node) {
	switch {
	case n.kind != scalarNode:
		d.bad(s.path, n, "expected a single value")
	case n.text == "" && s.choices() != nil: // as templates produce it
	case !s.set(n.text):
		d.bad(s.path, n, s.want())
	}
}
