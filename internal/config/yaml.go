package config

import (
	"fmt"
	"slices"
	"strconv"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/yamldoc"
)

// parseYAML parses one YAML document. For a duplicate key the last value applies, as in Patroni, and the root records a
// mistake. An invalid or oversized document is an error.
func parseYAML(file string, data []byte) (*node, error) {
	doc, err := yamldoc.Parse(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	root := fromYAML(file, doc.Root)
	for _, m := range doc.Mistakes {
		p := Problem{Kind: Invalid, Path: m.Path, Want: yamldoc.UnusedAnchor, Origin: lineOf(file, m.Line)}
		if m.FirstLine != 0 {
			p.Kind = DuplicateKey
			p.Want = "given twice, first at " + lineOf(file, m.FirstLine) + ", and the last one applies: remove one"
		}
		root.mistakes = append(root.mistakes, p)
	}
	return root, nil
}

func lineOf(file string, line int) string { return file + ":" + strconv.Itoa(line) }

func fromYAML(file string, y *yaml.Node) *node {
	origin := lineOf(file, y.Line)
	n := newText(y.Value, origin)
	switch {
	case y.Kind == yaml.MappingNode:
		n = newMap(origin)
		for pair := range slices.Chunk(y.Content, 2) {
			value := fromYAML(file, pair[1])
			if pair[1].Kind == yaml.ScalarNode {
				value.origin = lineOf(file, pair[0].Line)
			}
			n.set(pair[0].Value, value)
		}
	case y.Kind == yaml.SequenceNode:
		n.kind = listNode
		for _, item := range y.Content {
			n.items = append(n.items, fromYAML(file, item))
		}
	case y.Tag == yamldoc.Null:
		n.kind = nullNode
	case y.Tag == yamldoc.Bool:
		n.scalar = boolScalar
	case y.Tag == yamldoc.Int:
		n.scalar = intScalar
	case y.Tag == yamldoc.Float:
		n.scalar = floatScalar
	}
	return n
}

// toYAML returns the node with sorted keys. Scalars are as written, because that is what a setting of type text uses.
func (n *node) toYAML() *yaml.Node {
	switch {
	case n.kind == mapNode:
		y := &yaml.Node{Kind: yaml.MappingNode}
		for _, key := range sortedKeys(n.values) {
			y.Content = append(y.Content, yamldoc.String(key), n.values[key].toYAML())
		}
		return y
	case n.kind == listNode:
		y := &yaml.Node{Kind: yaml.SequenceNode}
		for _, item := range n.items {
			y.Content = append(y.Content, item.toYAML())
		}
		return y
	case n.kind == nullNode:
		return yamldoc.Plain("null")
	case n.scalar == textScalar:
		return yamldoc.String(n.text)
	default:
		return yamldoc.Plain(n.text)
	}
}
