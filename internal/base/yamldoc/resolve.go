package yamldoc

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// The tags of the scalars in a Document.
const (
	Null  = "!!null"
	Bool  = "!!bool"
	Int   = "!!int"
	Float = "!!float"
	Str   = "!!str"
)

// resolver copies the library's nodes into the form of Document.Root.
type resolver struct {
	nodes, size int
	aliased     map[*yaml.Node]bool
	mistakes    []MistakeError
}

func (r *resolver) findAliases(n *yaml.Node) {
	if n.Alias != nil {
		r.aliased[n.Alias] = true
	}
	for _, child := range n.Content {
		r.findAliases(child)
	}
}

func (r *resolver) resolve(n *yaml.Node, path string, depth int) (_ *yaml.Node, err error) {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	r.nodes, r.size = r.nodes+1, r.size+len(n.Value)
	switch {
	case depth > MaxDepth:
		return nil, fmt.Errorf("line %d: nested more than %d levels deep", n.Line, MaxDepth)
	case r.nodes > maxNodes || r.size > maxExpandedSize:
		return nil, fmt.Errorf("line %d: too large once its aliases are expanded: the limits are %d keys and values, "+
			"and %d MiB", n.Line, maxNodes, maxExpandedSize>>20)
	case n.Anchor != "" && isEmpty(n) && !r.aliased[n]:
		r.mistakes = append(r.mistakes, MistakeError{Path: path, Line: n.Line})
	}
	out := &yaml.Node{Kind: n.Kind, Tag: n.Tag, Value: n.Value, Line: n.Line, LineComment: n.LineComment}
	switch {
	case n.Kind == yaml.MappingNode && n.Tag == "!!map":
		out.Content, err = r.pairs(n, path, depth+1)
	case n.Kind == yaml.SequenceNode && n.Tag == "!!seq":
		out.Content = make([]*yaml.Node, len(n.Content))
		for i := 0; i < len(n.Content) && err == nil; i++ {
			out.Content[i], err = r.resolve(n.Content[i], path, depth+1)
		}
	case n.Kind != yaml.ScalarNode || !resolveScalar(n, out):
		err = fmt.Errorf("line %d: unknown or unsuitable YAML tag; put a value that starts with ! in quotes", n.Line)
	}
	return out, err
}

// resolveScalar sets the tag and text of out. It returns false if n has a tag that is unknown or does not fit its text.
func resolveScalar(n, out *yaml.Node) bool {
	_, isBool := parseBool(n.Value)
	switch n.Tag {
	case Str:
		if isBool && n.Style == 0 { // without quotes or a tag
			out.Tag = Bool
		}
		return true
	case Bool:
		return isBool
	case Null, Int, Float:
		return n.Style&yaml.TaggedStyle == 0 || n.Decode(new(any)) == nil
	case "!!timestamp", "!!merge":
		out.Tag = Str
		return true
	case "!!binary":
		out.Tag = Str
		return n.Decode(&out.Value) == nil && utf8.ValidString(out.Value)
	default:
		return false
	}
}

// pairs returns the keys and values of a mapping, followed by those that it merges and does not have.
func (r *resolver) pairs(mapping *yaml.Node, path string, depth int) (pairs []*yaml.Node, _ error) {
	var merges [][]*yaml.Node
	index := map[string]int{}
	for pair := range slices.Chunk(mapping.Content, 2) {
		key, err := r.resolve(pair[0], path, depth)
		if err != nil {
			return nil, err
		}
		if key.Kind != yaml.ScalarNode {
			return nil, fmt.Errorf("line %d: expected a simple key; quote a value that starts with a brace, and check "+
				"for an unexpanded template", pair[0].Line)
		}
		key.Tag, key.Line = Str, pair[0].Line
		r.size += len(path) // a long key is repeated in every path below it
		here := strings.TrimPrefix(path+"."+key.Value, ".")
		value, err := r.resolve(pair[1], here, depth)
		if err != nil {
			return nil, err
		}
		switch i, twice := index[key.Value]; {
		case pair[0].Tag == "!!merge":
			more, ok := mergedPairs(value)
			if !ok {
				return nil, fmt.Errorf("line %d: expected a mapping or a list of mappings after <<", key.Line)
			}
			merges = append(merges, more)
		case twice:
			r.mistakes = append(r.mistakes, MistakeError{Path: here, Line: key.Line, FirstLine: pairs[i].Line})
			pairs[i], pairs[i+1] = key, value
		default:
			index[key.Value] = len(pairs)
			pairs = append(pairs, key, value)
		}
	}
	slices.Reverse(merges) // as in Patroni, the last merge key takes precedence, but the first mapping in its list
	for pair := range slices.Chunk(slices.Concat(merges...), 2) {
		if _, exists := index[pair[0].Value]; !exists {
			index[pair[0].Value] = len(pairs)
			pairs = append(pairs, pair...)
		}
	}
	return pairs, nil
}

// mergedPairs returns the keys and values that the value of a merge key provides. An empty section provides none.
func mergedPairs(value *yaml.Node) (pairs []*yaml.Node, ok bool) {
	sources := []*yaml.Node{value}
	if value.Kind == yaml.SequenceNode {
		sources = value.Content
	}
	for _, source := range sources {
		if source.Kind != yaml.MappingNode && source.Tag != Null {
			return nil, false
		}
		pairs = append(pairs, source.Content...)
	}
	return pairs, true
}
