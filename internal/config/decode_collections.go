package config

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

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

// options decodes the options of a program, given as a list of names and {name: value} or as a mapping. In a mapping,
// true and null mean a flag without a value, and false omits the option.
func (d *decoder) options(path string, n *node, v reflect.Value) {
	opts := CommandOptions{}
	switch n.kind {
	case mapNode:
		opts = d.optionPairs(path, n, opts)
	case listNode:
		for i, item := range n.items {
			switch item.kind {
			case scalarNode:
				opts = append(opts, written(item.text))
			case mapNode:
				opts = d.optionPairs(path, item, opts)
			case nullNode:
			default:
				d.bad(fmt.Sprintf("%s[%d]", path, i), item, "expected a name, or name: value")
			}
		}
	case scalarNode:
		if !n.blank() {
			opts = append(opts, written(n.text))
		}
	default:
		d.bad(path, n, "expected a list of names and name: value")
		return
	}
	v.Set(reflect.ValueOf(opts))
}

func (d *decoder) optionPairs(path string, n *node, opts CommandOptions) CommandOptions {
	for _, key := range n.keys {
		item := n.values[key]
		opt := pgoptions.Option{Name: optionName(key)}
		switch {
		case item.kind == nullNode:
			opt.Blank = true
		case item.kind == scalarNode && item.scalar == boolScalar:
			if on, _ := pgoptions.ParseBool(item.text); !on {
				continue
			}
		case item.kind == scalarNode:
			opt.Value = unquote(item.text)
			opt.Blank = strings.TrimSpace(opt.Value) == ""
		default:
			d.bad(join(path, key), item, "expected a single value")
			continue
		}
		d.origins[join(path, key)] = item.origin
		opts = append(opts, opt)
	}
	return opts
}

// written parses an option in command-line form: name or name=value.
func written(text string) pgoptions.Option {
	name, value, ok := strings.Cut(text, "=")
	value = unquote(value)
	return pgoptions.Option{Name: optionName(name), Value: value, Blank: ok && strings.TrimSpace(value) == ""}
}

// unquote drops the quotes that a shell would have needed.
func unquote(s string) string {
	opensQuote := strings.HasPrefix(s, `"`) || strings.HasPrefix(s, "'")
	if n := len(s); opensQuote && n > 1 && s[0] == s[n-1] {
		return s[1 : n-1]
	}
	return s
}

// optionName removes leading dashes.
func optionName(s string) string {
	return strings.TrimLeft(strings.TrimSpace(s), "-")
}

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
