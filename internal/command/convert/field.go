package convert

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/lazy"
)

// field is a position in the input. Its value is nil if the input has nothing there. The methods that return the value
// remove it from the input, and record an error if it has the wrong type.
type field struct {
	c      *converter
	path   string
	value  any
	remove func()
	// node and line locate the field. node is nil if that is not possible.
	node *yaml.Node
	line int
}

func (f field) present() bool { return f.value != nil }

// get returns the field at a dotted path below f.
func (f field) get(path string) field {
	for key := range strings.SplitSeq(path, ".") {
		f = f.child(key)
	}
	return f
}

// child is like get for one key, which may contain dots.
func (f field) child(key string) field {
	parent := typed[map[string]any](f, "a mapping")
	f.c.visited[f.path] = true
	below := field{
		c:      f.c,
		path:   strings.TrimPrefix(f.path+"."+key, "."),
		value:  parent[key],
		remove: func() { delete(parent, key) },
	}
	for i := 0; f.node != nil && f.node.Kind == yaml.MappingNode && i+1 < len(f.node.Content); i += 2 {
		if f.node.Content[i].Value == key {
			below.node, below.line = f.node.Content[i+1], f.node.Content[i].Line
		}
	}
	if below.node == nil && below.present() {
		below.line = f.line
	}
	return below
}

// keys returns the sorted keys of a mapping.
func (f field) keys() []string {
	return slices.Sorted(maps.Keys(typed[map[string]any](f, "a mapping")))
}

// items returns the fields of a list.
func (f field) items() (all []field) {
	list := typed[[]any](f, "a list")
	f.c.visited[f.path] = true
	for i, value := range list {
		item := field{
			c:      f.c,
			path:   fmt.Sprintf("%s[%d]", f.path, i),
			value:  value,
			line:   f.line,
			remove: func() { list[i] = nil },
		}
		if f.node != nil && f.node.Kind == yaml.SequenceNode {
			item.node, item.line = f.node.Content[i], f.node.Content[i].Line
		}
		all = append(all, item)
	}
	return all
}

func typed[T any](f field, expected string) T {
	value, ok := f.value.(T)
	if !ok && f.present() {
		f.fail(expected)
	}
	return value
}

// fail records that the field has an invalid value. It shows the value unless that could be or contain a secret.
func (f field) fail(expected string) { f.failWithRemedy(expected, "") }

var secretPath = lazy.Regexp(`(?i)credentials|password|^postgres$`)

// failWithRemedy is like fail, and appends the remedy unless it is empty.
func (f field) failWithRemedy(expected, remedy string) {
	got := "nothing"
	switch v := f.value.(type) {
	case nil:
	case map[string]any:
		got = "a mapping"
	case []any:
		got = "a list"
	default:
		if got = fmt.Sprintf("%.40q",
			fmt.Sprint(v)); secretPath().MatchString(f.path) {
			got = "another type"
		}
	}
	err := fmt.Errorf("%s: expected %s, got %s", f.path, expected, got)
	if remedy != "" {
		err = fmt.Errorf("%w; %s", err, remedy)
	}
	if f.line > 0 {
		err = fmt.Errorf("line %d: %w", f.line, err)
	}
	if !slices.ContainsFunc(f.c.errs, func(other error) bool { return other.Error() == err.Error() }) {
		f.c.errs = append(f.c.errs, err)
	}
}

// take returns the value, whatever its type.
func (f field) take() any {
	if f.remove != nil {
		f.remove()
	}
	return f.value
}

func (f field) mapping() map[string]any { f.take(); return typed[map[string]any](f, "a mapping") }
func (f field) list() []any             { f.take(); return typed[[]any](f, "a list") }

// text returns a scalar as a string, or "" if it is missing.
func (f field) text() string {
	switch v := f.take().(type) {
	case nil:
		return ""
	case map[string]any, []any:
		f.fail("a string")
		return ""
	case string:
		return v
	default:
		if f.node != nil && f.node.Kind == yaml.ScalarNode {
			return f.node.Value // as written: a password may look like a number
		}
		return fmt.Sprint(v)
	}
}

// number returns a whole number of at least low, or fallback if it is missing.
func (f field) number(low, fallback int) int {
	if !f.present() {
		return fallback
	}
	n, err := strconv.Atoi(fmt.Sprint(f.take()))
	if err != nil || n < low {
		f.fail(fmt.Sprintf("a whole number of at least %d", low))
	}
	return n
}

// enabled returns a boolean, or false if it is missing. Like Kubernetes and Helm, it accepts the words of YAML 1.1.
func (f field) enabled() bool {
	switch strings.ToLower(f.text()) {
	case "true", "yes", "on":
		return true
	case "", "false", "no", "off":
	default:
		f.fail("true or false")
	}
	return false
}

// oneOf returns one of the choices. The first is the default.
func (f field) oneOf(choices ...string) string {
	text := f.text()
	if text == "" {
		return choices[0]
	}
	if !slices.Contains(choices, text) {
		f.fail("one of " + strings.Join(choices, ", "))
	}
	return text
}

var quantityPattern = lazy.Regexp(`^[0-9]+(\.[0-9]+)?(m|k|[MGTPE]|[KMGTPE]i)?$`)

// quantity returns a Kubernetes quantity, or "" if it is missing.
func (f field) quantity() string {
	text := f.text()
	if text != "" && !quantityPattern().MatchString(text) {
		f.fail("a quantity such as 500m or 10Gi")
	}
	return text
}

// required is like text, but the field must not be missing.
func (f field) required() string {
	text := f.text()
	if text == "" {
		f.fail("a value")
	}
	return text
}

// note adds a note about the field.
func (f field) note(kind Kind, format string, args ...any) {
	f.c.Notes = append(f.c.Notes, Note{Kind: kind, Field: f.path, Line: f.line, Text: fmt.Sprintf(format, args...)})
}

// drop removes the field, and adds a note if it has a value.
func (f field) drop(kind Kind, text string) {
	if !isEmpty(f.take()) {
		f.note(kind, "%s", text)
	}
}

var listIndex = lazy.Regexp(`\[[0-9]+\]`)

// reportRest adds a note for everything in f that no translator has taken. hints has texts for paths without indexes.
func (c *converter) reportRest(f field, hints map[string]string) {
	if isEmpty(f.value) {
		return
	}
	_, isMapping := f.value.(map[string]any)
	_, isList := f.value.([]any)
	hint, known := hints[listIndex().ReplaceAllString(f.path, "")]
	switch {
	case isMapping && c.visited[f.path]:
		for _, key := range f.keys() {
			c.reportRest(f.child(key), hints)
		}
	case isList && c.visited[f.path]:
		for _, item := range f.items() {
			c.reportRest(item, hints)
		}
	case known:
		f.note(Dropped, "%s", hint)
	default:
		f.note(Dropped, "this command has no translation; see docs/reference/helm-values.md")
	}
}
