package ctlcmd

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"strconv"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

type showConfigOptions struct{ sizes bool }

func newShowConfigCmd(a *app) *cobra.Command {
	var opt showConfigOptions
	cmd := a.clusterCommand(opt.run, &cobra.Command{
		Use:   "show-config [CLUSTER]",
		Short: "Show the dynamic configuration",
		Long: `Show the dynamic configuration as it is stored. Settings that are not listed have their default
values. The output is YAML with sorted keys, unless you use -o json.

With --sizes, show the memory and WAL parameters in effect on each member instead. With pgha.tune,
their defaults depend on the member's host.`,
		Example: `  pghactl show-config
  pghactl show-config -o json | jq .ttl
  pghactl show-config --sizes`,
	})
	cmd.Flags().BoolVar(&opt.sizes, "sizes", false, "show each member's memory and WAL parameters")
	return cmd
}

func (opt *showConfigOptions) run(ctx context.Context, s *session, c *cluster.State) error {
	if opt.sizes {
		return showSizes(ctx, s, c)
	}
	if !c.Config.Exists {
		s.env.infof("cluster %s has no dynamic configuration", c.Scope)
		return nil
	}
	doc, err := admin.ParseConfig(c.Config.Raw)
	if err != nil {
		return err
	}
	if s.output == formatJSON {
		return encode(s.env.stdout, formatJSON, doc)
	}
	return encode(s.env.stdout, formatYAML, doc)
}

// parseConfigYAML parses YAML into the types that JSON supports. Dates and mapping keys become strings.
func parseConfigYAML(text []byte) (any, error) {
	var node yaml.Node
	if err := yaml.Unmarshal(text, &node); err != nil {
		return nil, fmt.Errorf("could not parse YAML: %w", err)
	}
	if node.Kind == 0 {
		return nil, nil
	}
	return yamlValue(&node, 0)
}

// parseConfigObject is like parseConfigYAML, but requires a mapping.
func parseConfigObject(text []byte) (map[string]any, error) {
	value, err := parseConfigYAML(text)
	if err != nil {
		return nil, err
	}
	if value == nil {
		return map[string]any{}, nil
	}
	doc, ok := value.(map[string]any)
	if !ok {
		return nil, errhint.With(fmt.Errorf("the configuration is not a YAML mapping"), `use lines such as "ttl: 20"`)
	}
	return doc, nil
}

// maxDepth limits nesting, which stops the expansion of a recursive alias.
const maxDepth = 50

func yamlValue(n *yaml.Node, depth int) (any, error) {
	if depth > maxDepth {
		return nil, fmt.Errorf("could not parse YAML: line %d: nested too deeply", n.Line)
	}
	switch n.Kind {
	case yaml.DocumentNode:
		return yamlValue(n.Content[0], depth)
	case yaml.AliasNode:
		return yamlValue(n.Alias, depth+1)
	case yaml.MappingNode:
		out := map[string]any{}
		for i := 0; i+1 < len(n.Content); i += 2 {
			key := n.Content[i]
			if key.Kind != yaml.ScalarNode || key.Tag == "!!merge" {
				return nil, fmt.Errorf("could not parse YAML: line %d: a key must be a plain name", key.Line)
			}
			value, err := yamlValue(n.Content[i+1], depth+1)
			if err != nil {
				return nil, err
			}
			out[key.Value] = value
		}
		return out, nil
	case yaml.SequenceNode:
		out := []any{}
		for _, item := range n.Content {
			value, err := yamlValue(item, depth+1)
			if err != nil {
				return nil, err
			}
			out = append(out, value)
		}
		return out, nil
	default:
		return yamlScalar(n)
	}
}

func yamlScalar(n *yaml.Node) (any, error) {
	switch n.ShortTag() {
	case "!!null":
		return nil, nil
	case "!!bool":
		var b bool
		err := n.Decode(&b)
		return b, err
	case "!!int":
		var i int64
		if err := n.Decode(&i); err != nil {
			return n.Value, nil //nolint:nilerr // a number that overflows int64 is kept as a string
		}
		return json.Number(strconv.FormatInt(i, 10)), nil
	case "!!float":
		var f float64
		if err := n.Decode(&f); err != nil || math.IsNaN(f) || math.IsInf(f, 0) {
			return n.Value, nil //nolint:nilerr // JSON cannot represent this number
		}
		return json.Number(strconv.FormatFloat(f, 'g', -1, 64)), nil
	default:
		return n.Value, nil
	}
}

// configYAML formats a configuration with sorted keys and one setting per line, which gives readable diffs.
func configYAML(doc map[string]any) ([]byte, error) {
	if len(doc) == 0 {
		return nil, nil
	}
	text, err := encodeJSON(doc, "  ")
	if err != nil {
		return nil, err
	}
	return jsonToYAML(text)
}
