package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

// String returns the run as a line of the progress log.
func (i impact) String() string {
	var outages []string
	for _, c := range i.Clients {
		outages = append(outages, tenths(c.known(c.Outage)))
	}
	counts := countCells([]impact{i})
	return fmt.Sprintf("%s s without commits, %s promotions, sessions lost %s, errors %s, rows lost %s",
		strings.Join(outages, " "), counts[1], counts[2], counts[3], counts[4])
}

// known returns one of the client's times, or never if it was stuck.
func (c clientImpact) known(d time.Duration) time.Duration {
	if c.Stuck {
		return never
	}
	return d
}

func tenths(d time.Duration) string {
	if d == never {
		return "stuck"
	}
	return fmt.Sprintf("%.1f", d.Seconds())
}

// timeCells returns "median (worst)" for each client.
func timeCells(runs []impact, of func(clientImpact) time.Duration) (cells []string) {
	for i := range clientNames {
		var all []time.Duration
		for _, run := range runs {
			all = append(all, run.Clients[i].known(of(run.Clients[i])))
		}
		cells = append(cells, tenths(cluster.Median(all))+" ("+tenths(slices.Max(all))+")")
	}
	return cells
}

// countCells returns the number of runs and their totals.
func countCells(runs []impact) []string {
	var promotions, lost, acked int
	var sessions, failed [2]int // through HAProxy and through the pooler
	for _, run := range runs {
		promotions += run.Promotions
		lost += run.Lost
		acked += run.Acked
		for i, c := range run.Clients {
			failed[i/2] += c.Errors
			if c.SessionLost {
				sessions[i/2]++
			}
		}
	}
	return []string{
		strconv.Itoa(len(runs)), strconv.Itoa(promotions), fmt.Sprintf("%d / %d", sessions[0], sessions[1]),
		fmt.Sprintf("%d / %d", failed[0], failed[1]), fmt.Sprintf("%d of %d", lost, acked),
	}
}

// table returns a line for each row and contender for which there are runs and cells.
func (c *campaign) table(header []string, cells func(disturbance, []impact) []string) benchreport.Table {
	t := benchreport.Table{append([]string{"Event", "Program"}, header...)}
	for _, row := range disturbances() {
		label := row.label
		for _, s := range c.all {
			runs := s.of(row)
			if len(runs) == 0 {
				continue
			}
			if line := cells(row, runs); line != nil {
				t = append(t, append([]string{label, s.contender}, line...))
				label = ""
			}
		}
	}
	return t
}

// report returns all results. format renders a table.
func (c *campaign) report(format func(benchreport.Table) string) string {
	outages := c.table(clientNames[:], func(_ disturbance, runs []impact) []string {
		return timeCells(runs, func(c clientImpact) time.Duration { return c.Outage })
	})
	recoveries := c.table(clientNames[:], func(row disturbance, runs []impact) []string {
		if !row.recovers {
			return nil
		}
		return timeCells(runs, func(c clientImpact) time.Duration { return c.Recovery })
	})
	counts := c.table([]string{"Runs", "Promotions", "Idle sessions lost", "Failed statements", "Rows lost"},
		func(_ disturbance, runs []impact) []string { return countCells(runs) })
	parts := []string{
		"Seconds without a commit, as median (worst). The primary's host is first or last in the client's list:\n",
		format(outages),
		"Seconds until commits resumed, from when the store had a leader and the servers ran:\n", format(recoveries),
		"Totals. Pairs are HAProxy / pooler, each with two idle sessions and two clients a run:\n",
		format(counts),
	}
	for _, s := range c.all {
		for _, reason := range s.Failures {
			reason = strings.ReplaceAll(reason, "`", "'")
			parts = append(parts, fmt.Sprintf("A run failed and is not in the tables: `%s`\n", reason))
		}
	}
	return strings.Join(append(parts, c.provenance()), "\n")
}

// provenance returns a Markdown list that states when, where and how the results were measured.
func (c *campaign) provenance() string {
	jobs := 0
	var dates []string
	for _, s := range c.all {
		for _, run := range s.Runs {
			jobs = max(jobs, run.Jobs)
			dates = append(dates, run.At.Format(time.DateOnly))
		}
	}
	slices.Sort(dates)
	return strings.Join([]string{
		"- Date: " + strings.Join(slices.Compact(dates), ", "),
		fmt.Sprintf("- Machine: %s, shared by up to %d clusters at a time (`-jobs`)", benchreport.Machine(), jobs),
		"- Versions: " + strings.Join(c.all[0].Versions, ", "),
		fmt.Sprintf("- Runs of each row: %d or more", c.o.runs),
		fmt.Sprintf("- Command: `make bench NAME=disturbances BENCH_ARGS='-n %d'`\n", c.o.runs),
	}, "\n")
}

// complete reports whether both contenders have enough runs of every row.
func (c *campaign) complete() bool {
	return len(c.all) == 2 && !slices.ContainsFunc(disturbances(), func(row disturbance) bool {
		return min(len(c.all[0].of(row)), len(c.all[1].of(row))) < c.o.runs
	})
}

// publish writes all results, one table for users, and some of its rows into the README.
func (c *campaign) publish(root string) error {
	const section = "make bench NAME=disturbances"
	headlines := slices.DeleteFunc(disturbances(), func(row disturbance) bool {
		return !slices.Contains([]string{"pause-2s", "cut-all-15s", "postmaster", "power", "boot", "reboot"}, row.name)
	})
	outages := c.summary(disturbances()).Markdown() + "\n" + c.provenance()
	return errors.Join(
		benchreport.Replace(filepath.Join(root, benchreport.ResultsPage), section, c.report(benchreport.Table.Markdown)),
		benchreport.Replace(filepath.Join(root, "docs", "performance.md"), section, outages),
		benchreport.Replace(filepath.Join(root, "README.md"), section, c.summary(headlines).Markdown()),
	)
}

// summary returns the outage of each contender in these rows.
func (c *campaign) summary(rows []disturbance) benchreport.Table {
	t := benchreport.Table{{"Event", pgha, patroni}}
	for _, row := range rows {
		line := []string{row.label}
		for _, s := range c.all {
			line = append(line, outageRange(s.of(row)))
		}
		t = append(t, line)
	}
	return t
}

// outageRange returns the median outages of the clients that fare best and worst, or one number if they are equal.
func outageRange(runs []impact) string {
	var medians []time.Duration
	for i := range clientNames {
		var all []time.Duration
		for _, run := range runs {
			all = append(all, run.Clients[i].known(run.Clients[i].Outage))
		}
		medians = append(medians, cluster.Median(all))
	}
	return strings.Join(slices.Compact([]string{tenths(slices.Min(medians)), tenths(slices.Max(medians))}), " to ")
}
