package ctlcmd

import (
	"context"
	"maps"
	"slices"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature/doctor"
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

// showSizes implements show-config --sizes.
func showSizes(ctx context.Context, s *session, c *cluster.State) error {
	members := doctor.Sizes(ctx, s.Client, c)
	if s.structured() {
		return s.print(members, nil)
	}
	names := map[string]string{}
	t := table{cols: []column{{title: "Parameter"}}, rows: [][]string{{"(memory)"}}}
	for _, m := range members {
		if m.Error != "" {
			s.env.infof("warning: could not read the parameters of %s: %s", m.Member, m.Error)
		}
		memory := ""
		if m.MemoryBytes > 0 {
			memory = humanize.IBytes(uint64(m.MemoryBytes))
		}
		t.cols, t.rows[0] = append(t.cols, column{title: m.Member, right: true}), append(t.rows[0], memory)
		maps.Copy(names, m.Parameters)
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		row := []string{name}
		for _, m := range members {
			row = append(row, m.Parameters[name])
		}
		t.rows = append(t.rows, row)
	}
	t.render(s.env.stdout)
	return nil
}
