package config

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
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

// list decodes a list of strings. A comma-separated string is accepted if the items contain no commas.
func (d *decoder) list(path string, n *node, v reflect.Value, mode string) {
	list := []string{} // an empty list differs from a missing one
	switch n.kind {
	case scalarNode:
		list = append(list, splitList(n.text, mode == "lines")...)
	case listNode:
		for i, item := range n.items {
			switch item.kind {
			case scalarNode:
				list = append(list, item.text)
			case nullNode:
			default:
				d.bad(fmt.Sprintf("%s[%d]", path, i), item, "expected a string; quote a line that contains a colon")
			}
		}
	case mapNode: // for "basebackup: {checkpoint: fast}" in a method list, use the names
		if mode == "lines" {
			d.bad(path, n, "expected a list")
			return
		}
		list = append(list, n.keys...)
	default:
		d.bad(path, n, "expected a list")
		return
	}
	if mode == "lines" {
		list = accessLines(list)
	}
	v.Set(reflect.ValueOf(list))
}

// splitList splits a list given as one string, by line or by comma. Surrounding quotes and brackets are allowed, as
// they are common in environment variables.
func splitList(s string, lines bool) []string {
	separator, trim := ",", " \t\n'\""
	if lines {
		separator, trim = "\n", " \t"
	} else {
		s = strings.TrimSpace(s)
		if strings.HasPrefix(s, "[") && strings.HasSuffix(s, "]") && !strings.Contains(s, "]:") {
			s = s[1 : len(s)-1]
		}
	}
	var list []string
	for item := range strings.SplitSeq(s, separator) {
		item = strings.Trim(item, trim)
		if item != "" {
			list = append(list, item)
		}
	}
	return list
}

// stringMap decodes a mapping of single values. A list value is joined with commas, as in PostgreSQL.
func (d *decoder) stringMap(path string, n *node, v reflect.Value, mode string) {
	if n.blank() {
		n = newMap(n.origin)
	}
	if n.kind == scalarNode {
		parsed, err := parsePairs(n.text, n.origin)
		if err != nil {
			d.bad(path, n, "expected a mapping")
			return
		}
		n = parsed
	}
	if n.kind != mapNode {
		d.bad(path, n, "expected a mapping")
		return
	}
	out := map[string]string{}
	for _, key := range n.keys {
		item, name := n.values[key], key
		here := join(path, key)
		if mode == "gucs" {
			name = strings.ToLower(key)
		}
		if item.kind == nullNode {
			continue
		}
		if _, twice := out[name]; twice {
			d.mistakes = append(d.mistakes, Problem{
				Kind: DuplicateKey, Path: here, Origin: item.origin,
				Want: "given twice in different case, and the last one applies: remove one",
			})
		}
		text, ok := flatText(item)
		if !ok {
			d.bad(here, item, "expected a single value")
			continue
		}
		if mode == "gucs" && strings.ContainsRune(text, 0) {
			d.bad(here, item, "expected a string without NUL bytes")
			continue
		}
		if mode == "gucs" && item.kind == scalarNode && item.scalar == boolScalar {
			text = onOff(text) // as PostgreSQL shows it
		}
		out[name] = text
		d.origins[here] = item.origin
	}
	v.Set(reflect.ValueOf(out).Convert(v.Type()))
}

func onOff(text string) string {
	if b, _ := pgoptions.ParseBool(text); b {
		return "on"
	}
	return "off"
}

// texts returns the scalar items of a list, or a single scalar.
func texts(n *node) (out []string) {
	if n.kind == scalarNode {
		return []string{n.text}
	}
	for _, item := range n.items {
		if item.kind == scalarNode {
			out = append(out, item.text)
		}
	}
	return out
}

func flatText(n *node) (string, bool) {
	switch n.kind {
	case scalarNode:
		return n.text, true
	case listNode:
		parts := make([]string, 0, len(n.items))
		for _, item := range n.items {
			if item.kind != scalarNode {
				return "", false
			}
			parts = append(parts, item.text)
		}
		return strings.Join(parts, ", "), true
	default:
		return "", false
	}
}

// parsePairs parses a mapping given as one string: "{a: 1, b: 2}", "a: 1, b: 2" or "a=1,b=2".
func parsePairs(s, origin string) (*node, error) {
	if strings.TrimSpace(s) == "" {
		return newMap(origin), nil
	}
	text := strings.TrimSpace(s)
	if !strings.HasPrefix(text, "{") && strings.Contains(text, "=") && !strings.Contains(text, ": ") {
		m := newMap(origin)
		for pair := range strings.SplitSeq(text, ",") {
			key, value, ok := strings.Cut(strings.TrimSpace(pair), "=")
			if !ok || key == "" {
				return nil, fmt.Errorf("%q is not name=value", pair)
			}
			m.set(strings.TrimSpace(key), newText(strings.TrimSpace(value), origin))
		}
		return m, nil
	}
	if !strings.HasPrefix(text, "{") && !strings.Contains(text, "\n") {
		text = "{" + text + "}"
	}
	n, err := parseYAML(origin, []byte(text))
	if err != nil {
		return nil, err
	}
	if n.kind != mapNode {
		return nil, fmt.Errorf("not a mapping")
	}
	return n, nil
}

func (d *decoder) freeMap(path string, n *node, v reflect.Value) {
	if n.blank() {
		return
	}
	if n.kind == scalarNode && strings.HasPrefix(n.text, "{") { // from an environment variable
		if parsed, err := parsePairs(n.text, n.origin); err == nil {
			n = parsed
		}
	}
	if n.kind != mapNode {
		d.bad(path, n, "expected a mapping")
		return
	}
	d.trace(path, n)
	v.Set(reflect.ValueOf(n.toAny()).Convert(v.Type()))
}

// textOrMap decodes a setting that is either a single value or a free-form mapping.
func (d *decoder) textOrMap(path string, n *node, v reflect.Value) {
	if n.kind == scalarNode && !strings.HasPrefix(n.text, "{") {
		v.Set(reflect.ValueOf(n.text))
		return
	}
	var m map[string]any
	if d.freeMap(path, n, reflect.ValueOf(&m).Elem()); m != nil {
		v.Set(reflect.ValueOf(m))
	}
}

// sections decodes a list of mappings into a slice of structs.
func (d *decoder) sections(path string, n *node, v reflect.Value) {
	if n.kind != listNode {
		d.bad(path, n, "expected a list")
		return
	}
	v.Set(reflect.MakeSlice(v.Type(), len(n.items), len(n.items)))
	for i, item := range n.items {
		d.structure(setting{path: fmt.Sprintf("%s[%d]", path, i), field: v.Index(i)}, item)
	}
}

// trace records the origins of all keys in a free-form mapping, for later messages.
func (d *decoder) trace(path string, n *node) {
	for _, key := range n.keys {
		here := join(path, key)
		d.origins[here] = n.values[key].origin
		d.trace(here, n.values[key])
	}
}
