package main

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

// noticeable is the time from which a row without a counterpart is in the table for users.
const noticeable = 250 * time.Millisecond

func (t timing) String() string {
	text := fmt.Sprintf("%.0f", t.median.Seconds()*1000)
	if t.median < 10*time.Millisecond {
		text = fmt.Sprintf("%.1f", t.median.Seconds()*1000)
	}
	if t.failed {
		text += " (error)"
	}
	return text
}

// label returns the line of a call without the words that only make it run.
func (c call) label() string {
	return "`" + strings.NewReplacer("pghactl ", "", " --force", "", " main", "", "/run/", "").Replace(c.line) + "`"
}

// table returns the milliseconds of the rows that were measured.
func (s *survey) table(rows []call) benchreport.Table {
	t := benchreport.Table{
		{"Command or request", "Small: pgha", patroni, "Large: pgha", patroni, "Host down: pgha", patroni},
	}
	for _, c := range rows {
		line, measured := []string{c.label()}, false
		for _, in := range []situations{small, large, hostDown} {
			for _, contender := range []string{pgha, patroni} {
				text := "-"
				if cell, found := s.cells[cellKey{c.line, contender, in}]; found {
					text, measured = cell.String(), true
				}
				line = append(line, text)
			}
		}
		if measured {
			t = append(t, line)
		}
	}
	return t
}

// notable returns the rows that have a counterpart, a noticeable time or an error.
func (s *survey) notable() []call {
	shown := map[string]bool{}
	for key, cell := range s.cells {
		shown[key.line] = shown[key.line] || key.contender == patroni || cell.median >= noticeable || cell.failed
	}
	return slices.DeleteFunc(calls(), func(c call) bool { return !shown[c.line] })
}

// idleCostTable returns "CPU / memory" for each group of programs and each host.
func idleCostTable(costs []hostCost) benchreport.Table {
	t := benchreport.Table{{"Program"}}
	for _, cost := range costs {
		t[0] = append(t[0], cost.title)
	}
	for _, row := range [][]string{
		{agentGroup},
		{etcdGroup},
		{serverGroup},
		{agentGroup, etcdGroup, serverGroup},
		{proxyGroup},
		{poolerGroup},
		{backupGroup},
	} {
		line := []string{row[0]}
		if len(row) > 1 {
			line[0] = "**Sum of these three**"
		}
		for _, cost := range costs {
			var sum cluster.Usage
			for _, group := range row {
				sum.CPU, sum.PSS = sum.CPU+cost.groups[group].CPU, sum.PSS+cost.groups[group].PSS
			}
			text := "-"
			if sum.PSS > 0 {
				text = fmt.Sprintf("%d ms, %.0f MiB", sum.CPU.Milliseconds(), float64(sum.PSS)/(1<<20))
			}
			line = append(line, text)
		}
		t = append(t, line)
	}
	return t
}

// provenance returns a Markdown list that states when, where and how the results were measured.
func (s *survey) provenance() string {
	return fmt.Sprintf("- Date: %s\n- Machine: %s\n- Versions: %s\n- Command: `%s`\n",
		s.started.UTC().Format(time.DateOnly), benchreport.Machine(), strings.Join(s.versions, ", "), s.o.command())
}

// publish writes all rows, the notable ones for users, and the idle cost.
func (s *survey) publish(root string) error {
	const section = "make bench NAME=interfaces"
	sizes := fmt.Sprintf("- Small cluster: %s\n- Large cluster: %s\n", sizeOf(1, 3), sizeOf(s.o.factor, s.o.members))
	var omitted strings.Builder
	for _, reason := range slices.Sorted(maps.Keys(untimed())) {
		fmt.Fprintf(&omitted, "- %s: `%s`.\n", reason, strings.Join(untimed()[reason], "`, `"))
	}
	all := fmt.Sprintf("%s\n%s\nThese are not timed:\n\n%s",
		s.table(calls()).Markdown(), sizes+s.provenance(), &omitted)
	summary := fmt.Sprintf("%s\nAll other rows take less than %d ms.\n\n%s",
		s.table(s.notable()).Markdown(), noticeable.Milliseconds(), sizes+s.provenance())
	page := filepath.Join(root, "docs", "performance.md")
	return errors.Join(
		benchreport.Replace(filepath.Join(root, benchreport.ResultsPage), section, all),
		benchreport.Replace(page, section, summary),
		benchreport.Replace(page, section+", idle", idleCostTable(s.idle).Markdown()+"\n"+s.provenance()),
	)
}
