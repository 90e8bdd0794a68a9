package ctlcmd

import (
	"context"
	"maps"
	"slices"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/feature/doctor"
)

// runShowSizes implements show-config --sizes.
func (a *app) runShowSizes(ctx context.Context, name string) error {
	s, c, err := a.openCluster(ctx, name)
	if err != nil {
		return err
	}
	defer s.close()
	members := doctor.Sizes(ctx, s.Client, c)
	if a.out.structured() {
		return encode(a.env.stdout, a.out.format, members)
	}
	names := map[string]string{}
	t := table{cols: []column{{title: "Parameter"}}, rows: [][]string{{"(memory)"}}}
	for _, m := range members {
		if m.Error != "" {
			a.env.infof("warning: could not read the parameters of %s: %s", m.Member, m.Error)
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
	t.render(a.env.stdout)
	return nil
}
