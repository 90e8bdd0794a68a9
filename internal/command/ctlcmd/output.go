package ctlcmd

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/errhint"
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

// outputFlag is the value of -o.
type outputFlag struct{ format string }

func (o *outputFlag) add(cmd *cobra.Command) {
	cmd.PersistentFlags().StringVarP(&o.format, "output", "o", formatTable, "output format: table, json or yaml")
	completeWith(cmd, "output", formatTable, formatJSON, formatYAML)
}

func (o *outputFlag) check() error {
	switch o.format {
	case formatTable, formatJSON, formatYAML:
		return nil
	default:
		return errhint.With(usagef("unknown output format %q", o.format), "use -o table, -o json or -o yaml")
	}
}

// structured reports whether the output is JSON or YAML, in which case standard output must contain nothing else.
func (o *outputFlag) structured() bool { return o.format != formatTable }

// checkFormat normalizes the value of -f.
func checkFormat(format string) (string, error) {
	switch format {
	case "", formatPretty, formatTSV, formatJSON, formatYAML:
		return format, nil
	case "yml":
		return formatYAML, nil
	default:
		return "", errhint.With(usagef("unknown format %q", format),
			"use -f pretty, tsv, json or yaml, or use -o for pgha's formats")
	}
}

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

// result prints the result of a command: view with -o json or -o yaml, and otherwise the formatted line.
func (a *app) result(view any, format string, args ...any) error {
	if a.out.structured() {
		return encode(a.env.stdout, a.out.format, view)
	}
	_, err := fmt.Fprintf(a.env.stdout, format+"\n", args...)
	return err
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
