package ctlcmd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/base/yamldoc"
	"github.com/pgha/pgha/internal/config"
)

// parseConfigObject parses a dynamic configuration, or a patch, in YAML.
func parseConfigObject(text []byte) (map[string]any, error) {
	doc, err := yamldoc.Parse(text)
	if err != nil {
		return nil, err
	}
	value, err := storedValue(doc, nil)
	object, ok := value.(map[string]any)
	switch {
	case err != nil || ok:
		return object, err
	case value == nil:
		return map[string]any{}, nil
	default:
		return nil, errhint.With(errors.New("the configuration is not a YAML mapping"), `use lines such as "ttl: 20"`)
	}
}

// parseAssignedValue parses the VALUE of NAME=VALUE for the setting at path.
func parseAssignedValue(text string, path []string) (any, error) {
	doc, err := yamldoc.Parse([]byte(text))
	if err != nil {
		return nil, err
	}
	// On a command line, # is more likely a part of the value than a comment.
	hasComment := doc.Root.LineComment != "" || strings.HasPrefix(strings.TrimSpace(text), "#")
	if hasComment && !strings.Contains(text, "\n") {
		return nil, errors.New("YAML ignores the text after #")
	}
	return storedValue(doc, path)
}

// storedValue returns the setting at path with the types of admin.ParseConfig.
func storedValue(doc yamldoc.Document, path []string) (any, error) {
	if err := doc.Err(); err != nil {
		return nil, err
	}
	keepParameterWords(doc.Root, path)
	text, err := json.Marshal(yamldoc.Value(doc.Root))
	if err != nil {
		return nil, fmt.Errorf("could not encode the configuration: %w", err)
	}
	return jsondoc.Parse(text)
}

// keepParameterWords leaves on, off, yes and no as text in PostgreSQL's parameters. PostgreSQL and Patroni accept these
// words for a boolean parameter, and in any other one NO must not become off.
func keepParameterWords(n *yaml.Node, path []string) {
	isParameter := len(path) > 2 && path[0] == "postgresql" && strings.HasPrefix(path[1], "parameters")
	switch {
	case n.Kind == yaml.MappingNode:
		for pair := range slices.Chunk(n.Content, 2) {
			keepParameterWords(pair[1], append(slices.Clip(path), pair[0].Value))
		}
	case n.Kind == yaml.SequenceNode:
		for _, item := range n.Content {
			keepParameterWords(item, path)
		}
	case isParameter && n.Tag == yamldoc.Bool && !slices.Contains([]string{"true", "false"}, strings.ToLower(n.Value)):
		n.Tag = yamldoc.Str
	}
}

// editFromFlags returns the configuration of c with the command-line changes applied in the order of row L-31.
func (a *app) editFromFlags(c *cluster.State, opt *editOptions) (doc map[string]any, err error) {
	if opt.replace != "" {
		doc, err = a.readConfigObject(opt.replace, true)
	} else {
		doc, err = admin.ParseConfig(c.Config.Raw)
	}
	if err != nil {
		return nil, err
	}
	if opt.apply != "" {
		patch, err := a.readConfigObject(opt.apply, false)
		if err != nil {
			return nil, err
		}
		config.MergePatch(doc, patch)
	}
	for _, assignment := range opt.set {
		if err := applySet(doc, assignment, ""); err != nil {
			return nil, err
		}
	}
	for _, assignment := range opt.pg {
		if err := applySet(doc, assignment, parametersPath); err != nil {
			return nil, err
		}
	}
	return doc, nil
}

func (a *app) readConfigObject(path string, replaces bool) (map[string]any, error) {
	text, err := a.readSource(path)
	if err != nil {
		return nil, err
	}
	if replaces && len(bytes.TrimSpace(text)) == 0 { // the previous command of a pipeline has probably failed
		return nil, errhint.With(fmt.Errorf("--replace %s: the input is empty", path), "to remove all settings, use {}")
	}
	doc, err := parseConfigObject(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return doc, nil
}

// readSource returns the content of a file, or of standard input if path is "-".
func (a *app) readSource(path string) ([]byte, error) {
	if path == "-" {
		text, err := textfile.Read(a.env.stdin)
		if err != nil {
			return nil, fmt.Errorf("could not read standard input: %w", err)
		}
		return text, nil
	}
	text, err := textfile.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("could not read the input file: %w", err)
	}
	return text, nil
}

const parametersPath = "postgresql.parameters."

// applySet applies one NAME=VALUE assignment, with prefix prepended to the name.
func applySet(doc map[string]any, assignment, prefix string) error {
	name, text, ok := strings.Cut(assignment, "=")
	name = strings.TrimSpace(name)
	if !ok || name == "" {
		return errhint.With(usagef("invalid assignment %q", assignment),
			"use NAME=VALUE, or NAME=null to delete a setting")
	}
	path := settingPath(prefix + name)
	if slices.Contains(path, "") {
		return errhint.With(usagef("invalid setting name %q", name),
			"use a name such as ttl or postgresql.parameters.work_mem")
	}
	value, err := parseAssignedValue(text, path)
	if err != nil {
		quoted, _ := encodeJSON(text, "") // a JSON string is a quoted string in YAML
		return errhint.With(usagef("invalid value for %s: %w", name, err),
			"values are YAML; to store this one as text, use %s",
			safetext.ShellQuote(name+"="+strings.TrimSpace(string(quoted))))
	}
	if strings.HasPrefix(prefix+name, "pgha.backup.") {
		config.ExpandBackup(doc)
	}
	setPath(doc, path, value)
	return nil
}

// setPath sets the value at path. A nil value deletes the setting, and any sections that become empty.
func setPath(doc map[string]any, path []string, value any) {
	step := path[0]
	next, exists := doc[step].(map[string]any)
	switch {
	case len(path) > 1 && (exists || value != nil):
		if !exists {
			next = map[string]any{}
		}
		doc[step] = next
		setPath(next, path[1:], value)
		if len(next) == 0 {
			delete(doc, step)
		}
	case len(path) > 1: // nothing to delete
	case value == nil:
		delete(doc, step)
	default:
		doc[step] = value
	}
}

// settingPath splits a name at its dots, except within the name of a PostgreSQL parameter.
func settingPath(name string) []string {
	if rest, ok := strings.CutPrefix(name, parametersPath); ok {
		return []string{"postgresql", "parameters", rest}
	}
	return strings.Split(name, ".")
}

// editInEditor opens the configuration in an editor, repeatedly, until it is valid or the user cancels.
func (a *app) editInEditor(ctx context.Context, check configCheck, before map[string]any) (map[string]any, error) {
	if !a.env.stdinTTY {
		return nil, errhint.With(usagef("cannot open an editor: standard input is not a terminal"),
			"use -s NAME=VALUE, --apply FILE or --replace FILE")
	}
	text, err := configYAML(before)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "pghactl-")
	if err != nil {
		return nil, fmt.Errorf("could not create a temporary directory: %w", err)
	}
	defer func() { _ = os.RemoveAll(dir) }() // a leftover temporary directory is harmless
	path := filepath.Join(dir, "config.yaml")
	if err := os.WriteFile(path, text, 0o600); err != nil {
		return nil, fmt.Errorf("could not write a temporary file: %w", err)
	}
	for {
		if err := a.env.edit(ctx, path); err != nil {
			return nil, err
		}
		edited, err := textfile.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("could not read the edited file: %w", err)
		}
		after, err := parseConfigObject(edited)
		if err == nil {
			_, err = check(after)
		}
		if err == nil {
			return after, nil
		}
		a.env.ui.printError(a.env.stderr, err)
		if a.confirm("Edit it again?") != nil {
			return nil, errAborted
		}
	}
}
