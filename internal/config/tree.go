package config

import (
	"bytes"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/base/yamldoc"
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

// toAny turns the node into plain Go values: those of yamldoc.Value.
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
	case intScalar, floatScalar:
		return yamldoc.Number(n.text)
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

// decodeObject reads a dynamic configuration as the store does. Numbers keep their text.
func decodeObject(data []byte) (map[string]any, error) { return jsondoc.Object(data) }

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
