package ctlcmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/base/yamldoc"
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
