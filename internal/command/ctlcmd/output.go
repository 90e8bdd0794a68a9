package ctlcmd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/yamldoc"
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

// jsonToYAML converts JSON to block-style YAML, preserving the field order and exact numbers.
func jsonToYAML(text []byte) ([]byte, error) {
	doc, err := yamldoc.FromJSON(text)
	if err != nil {
		return nil, fmt.Errorf("could not encode the output: %w", err)
	}
	return encodeYAML(doc)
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

// printResult prints one member's result as a line of text. With -o json or -o yaml, finishResults prints it instead.
func (a *app) printResult(r admin.MemberResult) {
	if a.structured() {
		return
	}
	fmt.Fprintln(a.env.stdout, a.env.ui.resultLine(r))
}

// finishResults prints the results as JSON or YAML if requested, and returns an error if any member failed.
func (a *app) finishResults(action string, results []admin.MemberResult) error {
	if err := a.print(map[string]any{"results": append([]admin.MemberResult{}, results...)}, nil); err != nil {
		return err
	}
	var failed []string
	hint := ""
	for _, r := range results {
		if errors.Is(r.Err, context.Canceled) {
			return fmt.Errorf("stopped waiting for member %s", r.Member)
		}
		if !r.OK {
			failed, hint = append(failed, r.Member), cmp.Or(hint, errhint.Of(r.Err))
		}
	}
	if len(failed) == 0 || a.env.ui.policy().memberFailureSucceeds {
		return nil
	}
	return errhint.With(fmt.Errorf("%s failed on %s", action, strings.Join(failed, ", ")),
		"%s", cmp.Or(hint, "for details, run: pghactl why "+strings.Join(failed, " ")))
}
