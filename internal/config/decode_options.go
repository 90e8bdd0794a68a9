package config

import (
	"fmt"
	"reflect"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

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
