package ctlcmd

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Output formats of -o.
const (
	formatTable = "table"
	formatJSON  = "json"
	formatYAML  = "yaml"
)

// Additional formats of -f, from patronictl (row L-09).
const (
	formatPretty = "pretty"
	formatTSV    = "tsv"
)

// structured reports whether the output is JSON or YAML, in which case standard output must contain nothing else.
func (a *app) structured() bool { return a.output != formatTable }

// encode writes a value as JSON or YAML. The YAML is derived from the JSON, so both have the same structure.
func encode(w io.Writer, format string, value any) error {
	text, err := encodeJSON(value, "  ")
	if err != nil {
		return err
	}
	if format == formatYAML {
		if text, err = jsonToYAML(text); err != nil {
			return err
		}
	}
	_, err = w.Write(text)
	return err
}

// print prints the result of a command: view with -o json or -o yaml, and otherwise what text writes, if it is not nil.
func (a *app) print(view any, text func(io.Writer)) error {
	if a.structured() {
		return encode(a.env.stdout, a.output, view)
	}
	if text != nil {
		text(a.env.colored(a.env.stdout))
	}
	return nil
}

// result is like print for a formatted line.
func (a *app) result(view any, format string, args ...any) error {
	if a.structured() {
		return a.print(view, nil)
	}
	_, err := fmt.Fprintf(a.env.stdout, format+"\n", args...)
	return err
}

// fields formats labels and values, one pair per line, and omits empty values. width is that of the labels.
func fields(width int, pairs [][2]string) string {
	var lines []string
	for _, pair := range pairs {
		if pair[1] != "" {
			lines = append(lines, fmt.Sprintf("%-*s%s", width, pair[0]+":", pair[1]))
		}
	}
	return strings.Join(lines, "\n")
}

func encodeJSON(value any, indent string) ([]byte, error) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", indent)
	if err := enc.Encode(value); err != nil {
		return nil, fmt.Errorf("could not encode the output: %w", err)
	}
	return b.Bytes(), nil
}

// jsonToYAML converts JSON to block-style YAML, preserving the field order and exact numbers. JSON is a subset of YAML,
// so only the style of the nodes has to change.
func jsonToYAML(text []byte) ([]byte, error) {
	var doc yaml.Node
	if err := yaml.Unmarshal(text, &doc); err != nil {
		return nil, fmt.Errorf("could not encode the output: %w", err)
	}
	blockStyle(&doc)
	return encodeYAML(&doc)
}

func blockStyle(n *yaml.Node) {
	if (n.Kind == yaml.MappingNode || n.Kind == yaml.SequenceNode) && len(n.Content) > 0 {
		n.Style = 0
	}
	if n.Kind == yaml.ScalarNode && n.Tag == "!!str" && !isYAML11Boolean(n.Value) {
		n.Style = 0
	}
	for _, child := range n.Content {
		blockStyle(child)
	}
}

// isYAML11Boolean reports whether a YAML 1.1 parser would read text as a boolean, so that it must stay quoted.
func isYAML11Boolean(text string) bool {
	switch strings.ToLower(text) {
	case "y", "n", "yes", "no", "on", "off":
		return true
	default:
		return false
	}
}

func encodeYAML(value any) ([]byte, error) {
	var b bytes.Buffer
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	if err := enc.Encode(value); err != nil {
		return nil, fmt.Errorf("could not encode YAML: %w", err)
	}
	if err := enc.Close(); err != nil {
		return nil, fmt.Errorf("could not encode YAML: %w", err)
	}
	return b.Bytes(), nil
}
