package config

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"

	yaml "go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/base/safetext"
)

// nodeKind is the shape of a node.
type nodeKind uint8

const (
	nullNode nodeKind = iota
	scalarNode
	listNode
	mapNode
)

// scalarKind is the type that an unquoted scalar appears to have. Quoted scalars are always strings.
type scalarKind uint8

const (
	textScalar scalarKind = iota
	boolScalar
	intScalar
	floatScalar
)

// node is an untyped value from a file, an environment variable or a JSON document. Scalars keep their original text,
// so that a password such as 0123 is unchanged. Each node records its origin.
type node struct {
	kind   nodeKind
	scalar scalarKind
	text   string
	items  []*node
	keys   []string // in the order written
	values map[string]*node
	origin string
	// mistakes is set on the root node for the whole document.
	mistakes Problems
}

// Limits that keep a hostile or broken document from taking all memory.
const (
	maxDepth = 64
	maxNodes = 200_000
)

func newMap(origin string) *node {
	return &node{kind: mapNode, values: map[string]*node{}, origin: origin}
}

func newText(text, origin string) *node {
	return &node{kind: scalarNode, text: text, origin: origin}
}

func (n *node) set(key string, value *node) {
	if _, ok := n.values[key]; !ok {
		n.keys = append(n.keys, key)
	}
	n.values[key] = value
}

func (n *node) get(key string) *node {
	if n == nil || n.kind != mapNode {
		return nil
	}
	return n.values[key]
}

// lookup returns the node at a dotted path, or nil.
func (n *node) lookup(path string) *node {
	for key := range strings.SplitSeq(path, ".") {
		n = n.get(key)
	}
	return n
}

func (n *node) remove(key string) {
	delete(n.values, key)
	n.keys = slices.DeleteFunc(n.keys, func(k string) bool { return k == key })
}

// at follows a path of keys, creating missing maps.
func (n *node) at(keys []string, origin string) *node {
	for _, key := range keys {
		next := n.values[key]
		if next == nil || next.kind != mapNode {
			next = newMap(origin)
			n.set(key, next)
		}
		n = next
	}
	return n
}

// merge overrides n with other: maps are merged, and other values replaced.
func (n *node) merge(other *node) {
	for _, key := range other.keys {
		theirs := other.values[key]
		ours := n.values[key]
		// The source of a restore must not inherit the target of an earlier one.
		if ours != nil && ours.kind == mapNode && theirs.kind == mapNode && key != "data_source" {
			ours.merge(theirs)
			continue
		}
		n.set(key, theirs)
	}
}

// blank reports whether a section exists but is empty, as templates often produce.
func (n *node) blank() bool {
	emptyList := n.kind == listNode && len(n.items) == 0
	emptyText := n.kind == scalarNode && strings.TrimSpace(n.text) == ""
	return n.kind == nullNode || emptyList || emptyText
}

// describe names the kind of a node in a message.
func (n *node) describe() string {
	switch n.kind {
	case listNode:
		return "a list"
	case mapNode:
		return "a mapping"
	case scalarNode:
		return quoteValue(n.text)
	default:
		return "nothing"
	}
}

// toAny turns the node into plain Go values: nil, bool, int64, float64, string, []any, map[string]any.
func (n *node) toAny() any {
	switch n.kind {
	case listNode:
		list := make([]any, len(n.items))
		for i, item := range n.items {
			list[i] = item.toAny()
		}
		return list
	case mapNode:
		m := make(map[string]any, len(n.keys))
		for key, value := range n.values {
			m[key] = value.toAny()
		}
		return m
	case scalarNode:
		return n.scalarToAny()
	default:
		return nil
	}
}

func (n *node) scalarToAny() any {
	switch n.scalar {
	case boolScalar:
		b, _ := pgoptions.ParseBool(n.text)
		return b
	case intScalar:
		if i, err := parseInt(n.text); err == nil {
			return i
		}
	case floatScalar:
		// Infinity and not-a-number have no JSON form; they stay text.
		if f, err := strconv.ParseFloat(n.text, 64); err == nil && !math.IsInf(f, 0) && !math.IsNaN(f) {
			return f
		}
	case textScalar:
	}
	return n.text
}

// hideSecrets masks passwords in the tree, including those in URLs, connection strings and pg_hba lines.
func (n *node) hideSecrets() {
	n.text = redact.Text(n.text)
	for _, item := range n.items {
		item.hideSecrets()
	}
	for _, key := range slices.Clone(n.keys) {
		value := n.values[key]
		if safe := redact.Text(key); safe != key { // "password:secret" without a space
			n.remove(key)
			n.set(safe, value)
		} else if value.kind == scalarNode && (redact.MayBeSecret(key) || key == "auth" || key == "authentication") {
			n.values[key] = newText(redact.Hidden, value.origin)
		}
		value.hideSecrets()
	}
}

// textOf formats a plain value for a command line or a parameter.
func textOf(v any) string {
	switch v := v.(type) {
	case nil:
		return ""
	case bool:
		return strconv.FormatBool(v)
	case string:
		return v
	case float64:
		return strconv.FormatFloat(v, 'g', -1, 64)
	default:
		return fmt.Sprint(v)
	}
}

// yamlReader turns a YAML document into nodes.
type yamlReader struct {
	file  string
	left  int
	found Problems
}

// parseYAML parses one YAML document. For a duplicate key the last value applies, as in Patroni, and the root records a
// mistake. An invalid or oversized document is an error.
func parseYAML(file string, data []byte) (*node, error) {
	var doc yaml.Node
	dec := yaml.NewDecoder(strings.NewReader(string(data)))
	if err := dec.Decode(&doc); err != nil {
		if errors.Is(err, io.EOF) {
			return &node{kind: nullNode, origin: file}, nil
		}
		reason := strings.TrimPrefix(err.Error(), "yaml: ")
		if before, _, ok := strings.Cut(reason, "unknown anchor"); ok { // its name may be a password
			reason = before + "unknown anchor; quote a value that starts with *"
		}
		return nil, fmt.Errorf("%s: not valid YAML: %s", file, reason)
	}
	var second yaml.Node
	if err := dec.Decode(&second); err == nil {
		return nil, fmt.Errorf("%s: expected one YAML document, this file has several", file)
	}
	r := &yamlReader{file: file, left: maxNodes}
	root, err := r.convert(&doc, 0)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	root.mistakes = r.found
	return root, nil
}

func (r *yamlReader) origin(y *yaml.Node) string {
	return r.file + ":" + strconv.Itoa(y.Line)
}

func (r *yamlReader) convert(y *yaml.Node, depth int) (*node, error) {
	r.left--
	if depth > maxDepth {
		return nil, fmt.Errorf("line %d: nested more than %d levels deep", y.Line, maxDepth)
	}
	if r.left < 0 {
		return nil, errors.New("too large once its aliases are expanded")
	}
	switch y.Kind {
	case yaml.DocumentNode:
		if len(y.Content) == 0 {
			return &node{origin: r.file}, nil
		}
		return r.convert(y.Content[0], depth)
	case yaml.AliasNode:
		return r.convert(y.Alias, depth+1)
	case yaml.SequenceNode:
		list := &node{kind: listNode, origin: r.origin(y)}
		for _, item := range y.Content {
			n, err := r.convert(item, depth+1)
			if err != nil {
				return nil, err
			}
			list.items = append(list.items, n)
		}
		return list, nil
	case yaml.MappingNode:
		return r.convertMap(y, depth)
	default:
		return r.convertScalar(y), nil
	}
}

func (r *yamlReader) convertMap(y *yaml.Node, depth int) (*node, error) {
	m := newMap(r.origin(y))
	merged := newMap(m.origin)
	for i := 0; i+1 < len(y.Content); i += 2 {
		key, value := y.Content[i], y.Content[i+1]
		if key.Kind != yaml.ScalarNode {
			return nil, fmt.Errorf("line %d: expected a simple key; quote a value that starts with a brace, and check "+
				"for an unexpanded template", key.Line)
		}
		below := len(r.found)
		n, err := r.convert(value, depth+1)
		if err != nil {
			return nil, err
		}
		for i := range r.found[below:] {
			r.found[below+i].Path = join(key.Value, r.found[below+i].Path)
		}
		if key.Tag == "!!merge" {
			mergeKey(merged, n)
			continue
		}
		if first := m.values[key.Value]; first != nil {
			r.found = append(r.found, Problem{
				Kind:   DuplicateKey,
				Path:   key.Value,
				Want:   "given twice, first at " + first.origin + ", and the last one applies: remove one",
				Origin: r.origin(key),
			})
		}
		if n.kind != mapNode && n.kind != listNode {
			n.origin = r.origin(key) // point to the key's line
		}
		m.set(key.Value, n)
	}
	for _, key := range merged.keys {
		if _, own := m.values[key]; !own {
			m.set(key, merged.values[key])
		}
	}
	return m, nil
}

// mergeKey implements "<<". The first of several mappings takes precedence.
func mergeKey(into, n *node) {
	sources := []*node{n}
	if n.kind == listNode {
		sources = n.items
	}
	for _, source := range sources {
		for _, key := range source.keys {
			if _, ok := into.values[key]; !ok {
				into.set(key, source.values[key])
			}
		}
	}
}

func (r *yamlReader) convertScalar(y *yaml.Node) *node {
	n := &node{kind: scalarNode, text: y.Value, origin: r.origin(y)}
	const quoted = yaml.SingleQuotedStyle | yaml.DoubleQuotedStyle | yaml.LiteralStyle | yaml.FoldedStyle
	if y.Style&quoted != 0 {
		return n
	}
	switch y.Tag {
	case "!!null":
		n.kind = nullNode
	case "!!bool":
		n.scalar = boolScalar
	case "!!int":
		n.scalar = intScalar
	case "!!float":
		n.scalar = floatScalar
	default:
		// These are strings in YAML 1.2, but booleans in YAML 1.1, for which Patroni's files were written.
		switch y.Value {
		case "on", "On", "ON", "yes", "Yes", "YES", "off", "Off", "OFF", "no", "No", "NO":
			n.scalar = boolScalar
		}
	}
	return n
}

// decodeObject reads exactly one JSON object. Numbers keep their text.
func decodeObject(data []byte) (map[string]any, error) {
	if safetext.TooDeep(data, maxDepth) {
		return nil, fmt.Errorf("nested more than %d levels deep", maxDepth)
	}
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.UseNumber()
	var v any
	if err := dec.Decode(&v); err != nil {
		return nil, fmt.Errorf("not valid JSON: %w", err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("not valid JSON: more than one JSON value")
	}
	m, ok := v.(map[string]any)
	if !ok {
		return nil, errors.New("expected a JSON object")
	}
	return m, nil
}

// encodeJSON writes compact JSON with sorted keys. Unlike json.Marshal it does not escape <, > and &, which are common
// in commands that operators read.
func encodeJSON(v any) ([]byte, error) {
	var buf bytes.Buffer
	enc := json.NewEncoder(&buf)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return nil, err
	}
	return bytes.TrimRight(buf.Bytes(), "\n"), nil
}

// fromAny converts plain Go values to nodes. Map keys are sorted, so that warnings have a stable order.
func fromAny(v any) *node {
	switch v := v.(type) {
	case nil:
		return &node{}
	case map[string]any:
		m := newMap("")
		for _, key := range sortedKeys(v) {
			m.set(key, fromAny(v[key]))
		}
		return m
	case []any:
		list := &node{kind: listNode}
		for _, item := range v {
			list.items = append(list.items, fromAny(item))
		}
		return list
	case bool:
		return &node{kind: scalarNode, scalar: boolScalar, text: textOf(v)}
	case json.Number:
		kind := intScalar
		if strings.ContainsAny(v.String(), ".eE") {
			kind = floatScalar
		}
		return &node{kind: scalarNode, scalar: kind, text: v.String()}
	case float64:
		return &node{kind: scalarNode, scalar: floatScalar, text: textOf(v)}
	case int, int64:
		return &node{kind: scalarNode, scalar: intScalar, text: textOf(v)}
	default:
		return newText(textOf(v), "")
	}
}
