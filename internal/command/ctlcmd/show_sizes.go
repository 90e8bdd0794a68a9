package ctlcmd

import (
	"context"
	"maps"
	"slices"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/feature/doctor"
)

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
