package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/test/benchreport"
)

// chartFile is the path of the chart below docs.
const chartFile = "images/performance.svg"

// String returns the label of the row in tables and in the chart.
func (r row) String() string {
	events := map[string]string{
		"switchover": "Switchover", "postmaster": "Postmaster killed", "node": "Node lost", "hang": "Server hung", "disk": "Disk stalled",
	}
	label := cmp.Or(events[r.Fault], r.Fault) + ", " + string(r.Mode)
	if r.TTL != defaultTTL {
		label += fmt.Sprintf(", ttl %.0f", r.TTL.Seconds())
	}
	if r.Busy {
		label += ", busy"
	}
	return label
}

func direct(o outcome) time.Duration    { return o.Direct }
func proxy(o outcome) time.Duration     { return o.Proxy }
func reconnect(o outcome) time.Duration { return o.Reconnect }

// spread returns the median and the maximum of one measurement in a non-empty list of runs.
func spread(runs []outcome, of func(outcome) time.Duration) (median, worst time.Duration) {
	var all []time.Duration
	for _, run := range runs {
		all = append(all, of(run))
	}
	slices.Sort(all)
	n := len(all)
	if all[n/2] == never { // an unknown value cannot be interpolated; the lower one favors the contender
		return all[(n-1)/2], never
	}
	return (all[(n-1)/2] + all[n/2]) / 2, all[n-1]
}

// seconds formats a duration, with two decimals below a second.
func seconds(d time.Duration) string {
	switch {
	case d == never:
		return fmt.Sprintf("over %.0f", stallLimit.Seconds())
	case d >= time.Second:
		return fmt.Sprintf("%.1f", d.Seconds())
	}
	return fmt.Sprintf("%.2f", d.Seconds())
}

// cell formats one measurement of the runs as "median (worst)".
func cell(runs []outcome, of func(outcome) time.Duration) string {
	if len(runs) == 0 {
		return "-"
	}
	median, worst := spread(runs, of)
	if median == never {
		return seconds(never)
	}
	return seconds(median) + " (" + seconds(worst) + ")"
}

// summary returns the outages.
func (r *result) summary(contenders ...string) benchreport.Table {
	t := benchreport.Table{{"Event"}}
	for _, name := range contenders {
		t[0] = append(t[0], name, "with HAProxy")
	}
	for _, row := range r.Rows {
		line := []string{row.String()}
		for _, name := range contenders {
			line = append(line, cell(r.runs(row, name), direct), cell(r.runs(row, name), proxy))
		}
		t = append(t, line)
	}
	return t
}

// details returns the number of runs and the lost rows.
func (r *result) details(contenders ...string) benchreport.Table {
	t := benchreport.Table{{"Event", "Runs of each"}}
	for _, name := range contenders {
		t[0] = append(t[0], "Rows lost by "+name)
	}
	for _, row := range r.Rows {
		line := []string{row.String(), strconv.Itoa(len(r.runs(row, pgha)))}
		for _, name := range contenders {
			lost, acked := 0, 0
			for _, run := range r.runs(row, name) {
				lost, acked = lost+run.Lost, acked+run.Acked
			}
			line = append(line, fmt.Sprintf("%d of %d", lost, acked))
		}
		t = append(t, line)
	}
	return t
}

// busyReport returns pgbench's results in the busy rows. format renders a table.
func (r *result) busyReport(format func(benchreport.Table) string, contenders ...string) string {
	t := benchreport.Table{{"Event", "Program", "Transactions a second before", "All sessions open again (s)"}}
	for _, row := range r.Rows {
		for _, name := range contenders {
			if runs := r.runs(row, name); row.Busy && len(runs) > 0 {
				var tps []float64
				for _, run := range runs {
					tps = append(tps, run.TPS)
				}
				t = append(t, []string{row.String(), name, fmt.Sprintf("%.0f", mean(tps)), cell(runs, reconnect)})
			}
		}
	}
	if len(t) == 1 {
		return ""
	}
	return fmt.Sprintf("The capacity was %d transactions a second, so pgbench ran with `--rate=%d`:\n\n%s", r.Capacity, r.rate(), format(t))
}

// appendix returns the details and the failed runs. format renders a table.
func (r *result) appendix(format func(benchreport.Table) string, contenders ...string) string {
	parts := []string{format(r.details(contenders...))}
	for _, f := range r.Failures {
		parts = append(parts, fmt.Sprintf("A run failed and is not in the tables: `%s`\n", f))
	}
	return strings.Join(parts, "\n")
}

// text returns all results for the terminal, including those that are not published.
func (r *result) text() string {
	names := slices.DeleteFunc([]string{before, pgha, patroni}, func(name string) bool { return r.version(name) == name })
	return strings.Join([]string{
		"\nSeconds without a successful write, as median (worst):", r.summary(names...).Text(),
		r.appendix(benchreport.Table.Text, names...), r.busyReport(benchreport.Table.Text, names...),
		r.Machine, strings.Join(r.Versions, ", "), "",
	}, "\n")
}

// provenance returns a Markdown list that states when, where and how the results were measured.
func (r *result) provenance(from, to time.Time) string {
	dates := slices.Compact([]string{from.Format(time.DateOnly), to.Format(time.DateOnly)})
	published := slices.DeleteFunc(slices.Clone(r.Versions), func(v string) bool { return strings.HasPrefix(v, before) })
	return fmt.Sprintf("- Date: %s\n- Machine: %s\n- Versions: %s\n- Command: `%s`",
		strings.Join(dates, " to "), r.Machine, strings.Join(published, ", "), r.Command)
}

// publish writes the chart and the generated sections of the documents in the repository at root. It returns an error
// and changes nothing if a row has fewer than the given number of runs.
func (r *result) publish(root string, runs int) error {
	for _, row := range r.Rows {
		if n := len(r.runs(row, patroni)); n < runs {
			return fmt.Errorf("could not publish the results: %q has %d of %d runs; run make bench again, or lower -n", row, n, runs)
		}
	}
	const alt = "![Seconds without a successful write, for pgha and Patroni]"
	summary := fmt.Sprintf("Seconds without a successful write, as median (worst) of at least %d runs, "+
		"for a direct client and for one behind HAProxy:\n\n%s", runs, r.summary(pgha, patroni).Markdown())
	if strings.Contains(summary, seconds(never)) {
		summary += fmt.Sprintf("\n\"%s\" means that writes had not resumed when the benchmark ended the fault.\n", seconds(never))
	}
	markdown, path := benchreport.Table.Markdown, filepath.Join(root, benchreport.ResultsPage)
	page := fmt.Sprintf("%s(../%s)\n\n%s\n%s\n%s", alt, chartFile, summary, r.appendix(markdown, pgha, patroni),
		r.provenance(r.Rounds[0].At, r.Rounds[len(r.Rounds)-1].At))
	return errors.Join(
		os.WriteFile(filepath.Join(root, "docs", chartFile), []byte(r.chart()), 0o644),
		benchreport.Replace(path, "make bench", page),
		benchreport.Replace(path, "make bench, busy", r.busyReport(markdown, pgha, patroni)),
	)
}

// version returns the name of a program with its version, if that is known.
func (r *result) version(name string) string {
	for _, v := range r.Versions {
		if strings.HasPrefix(v, name+" ") {
			return v
		}
	}
	return name
}

// chart returns a bar chart of the direct client's medians, on a linear scale. Every row must have runs.
func (r *result) chart() string {
	const width, left, top, rowHeight, barHeight, barSpace = 720, 220, 64, 48, 16, 430
	bars := []struct{ contender, color string }{{pgha, "#1565c0"}, {patroni, "#9aa5b1"}}
	measured := func(row row, contender string) (length time.Duration, label string) {
		median, _ := spread(r.runs(row, contender), direct)
		if median == never {
			return stallLimit, seconds(never)
		}
		return median, seconds(median)
	}
	longest := time.Millisecond
	for _, row := range r.Rows {
		for _, bar := range bars {
			d, _ := measured(row, bar.contender)
			longest = max(longest, d)
		}
	}
	var b strings.Builder
	height := top + rowHeight*len(r.Rows)
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" `+
		`font-family="sans-serif" font-size="13" fill="#1f2933">`+"\n", width, height)
	b.WriteString(`<rect width="100%" height="100%" rx="6" fill="#fff"/>` + "\n")
	b.WriteString(`<text x="16" y="24" font-weight="bold">Seconds without a successful write (median, direct connection)</text>` + "\n")
	for i, bar := range bars {
		x, name := left+i*80, bar.contender
		if name == patroni {
			name = r.version(patroni) + ", tuned"
		}
		fmt.Fprintf(&b, `<rect x="%d" y="37" width="12" height="12" fill="%s"/><text x="%d" y="48">%s</text>`+"\n", x, bar.color, x+18, name)
	}
	for i, row := range r.Rows {
		y := top + i*rowHeight
		fmt.Fprintf(&b, `<text x="%d" y="%d" text-anchor="end">%s</text>`+"\n", left-12, y+barHeight+5, row)
		for _, bar := range bars {
			d, label := measured(row, bar.contender)
			length := max(1, int(barSpace*d/longest))
			fmt.Fprintf(&b, `<rect x="%d" y="%d" width="%d" height="%d" fill="%s"/><text x="%d" y="%d">%s</text>`+"\n",
				left, y, length, barHeight, bar.color, left+length+6, y+barHeight-3, label)
			y += barHeight + 2
		}
	}
	return b.String() + "</svg>\n"
}
