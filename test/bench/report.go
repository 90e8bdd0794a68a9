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
	events := map[string]string{"switchover": "Switchover", "postmaster": "Postmaster killed", "node": "Node lost"}
	label := cmp.Or(events[r.Fault], r.Fault) + ", " + string(r.Mode)
	if r.TTL != defaultTTL {
		label += fmt.Sprintf(", ttl %.0f", r.TTL.Seconds())
	}
	return label
}

// find returns the series of a row and a contender, or an empty one.
func (r *result) find(row row, contender string) *series {
	for _, s := range r.Outages {
		if s.Row == row && s.Contender == contender {
			return s
		}
	}
	return &series{}
}

// median returns the median of a non-empty list. Unlike cluster.Median it interpolates, because the upper of two runs
// would be unfair to the contender with fewer runs.
func median(all []time.Duration) time.Duration {
	sorted := slices.Sorted(slices.Values(all))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// seconds formats a statistic of the runs, with two significant digits below a second.
func seconds(runs []time.Duration, statistic func([]time.Duration) time.Duration) string {
	if len(runs) == 0 {
		return "-"
	}
	if d := statistic(runs); d >= time.Second {
		return fmt.Sprintf("%.1f", d.Seconds())
	}
	return fmt.Sprintf("%.2f", statistic(runs).Seconds())
}

// summary returns the medians in seconds.
func (r *result) summary(contenders ...string) benchreport.Table {
	t := benchreport.Table{{"Event"}}
	for _, name := range contenders {
		t[0] = append(t[0], name, "with HAProxy")
	}
	for _, row := range r.Rows {
		line := []string{row.String()}
		for _, name := range contenders {
			s := r.find(row, name)
			line = append(line, seconds(s.Direct, median), seconds(s.Proxy, median))
		}
		t = append(t, line)
	}
	return t
}

// details returns the number of runs, the worst outages and the lost rows.
func (r *result) details(contenders ...string) benchreport.Table {
	t := benchreport.Table{{"Event", "Program", "Runs", "Worst (s)", "with HAProxy", "Rows lost"}}
	for _, s := range r.Outages {
		if !slices.Contains(contenders, s.Contender) {
			continue
		}
		runs := strconv.Itoa(len(s.Direct))
		if s.Failure != "" {
			runs += ", 1 failed"
		}
		t = append(t, []string{
			s.Row.String(), s.Contender, runs, seconds(s.Direct, slices.Max), seconds(s.Proxy, slices.Max),
			fmt.Sprintf("%d of %d", s.Lost, s.Acked),
		})
	}
	return t
}

func (r *result) idleTable(contenders ...string) benchreport.Table {
	t := benchreport.Table{{"Program", "Replication", "loop_wait", "CPU (ms per minute)", "PSS (MiB)", "etcd writes per minute"}}
	for _, i := range r.Idle {
		if slices.Contains(contenders, i.Contender) {
			t = append(t, []string{
				i.Contender, string(i.Mode), i.LoopWait.String(), strconv.FormatInt(i.CPU.Milliseconds(), 10),
				fmt.Sprintf("%.1f", float64(i.PSS)/(1<<20)), fmt.Sprintf("%.0f", i.Writes),
			})
		}
	}
	return t
}

// text returns all results for the terminal, including those that are not published.
func (r *result) text() string {
	names := slices.DeleteFunc([]string{before, pgha, patroni}, func(name string) bool {
		return !slices.ContainsFunc(r.Outages, func(s *series) bool { return s.Contender == name })
	})
	text := "\nSeconds without a successful write, medians:\n" + r.summary(names...).Text() + "\n" + r.details(names...).Text()
	if r.Capacity > 0 {
		text = "\n" + r.busyReport(benchreport.Table.Text, names...)
	}
	if len(r.Idle) > 0 {
		text += "\n" + r.idleTable(names...).Text()
	}
	return text + "\n" + r.Machine + "\n" + strings.Join(r.Versions, ", ") + "\n"
}

// complete returns an error if pgha or Patroni has no run in some row.
func (r *result) complete() error {
	for _, row := range r.Rows {
		if len(r.find(row, pgha).Direct) == 0 || len(r.find(row, patroni).Direct) == 0 {
			return errors.Join(fmt.Errorf("could not publish the results: %q has no complete run", row), r.failures())
		}
	}
	return nil
}

// provenance returns a Markdown list that states when, where and how the results were measured.
func (r *result) provenance() string {
	return fmt.Sprintf("- Date: %s\n- Machine: %s\n- Versions: %s\n- Command: `%s`",
		r.Started.Format(time.DateOnly), r.Machine, strings.Join(r.Versions, ", "), r.Command)
}

// publish writes the chart and the generated sections of the documents in the repository at root.
func (r *result) publish(root string) error {
	if err := r.complete(); err != nil {
		return err
	}
	const alt = "![Seconds without a successful write, for pgha and Patroni]"
	summary := "Median seconds without a successful write, for a client that connects directly and for one behind HAProxy:\n\n" +
		r.summary(pgha, patroni).Markdown()
	readme := fmt.Sprintf("%s(docs/%s)\n\n%s\nMeasured with `%s` on %s.\n"+
		"%s ran with its shortest `ttl` (20 s) and `loop_wait` (1 s), and with `synchronous_mode: on` in the quorum rows.\n"+
		"See [Performance](docs/performance.md) for the method.",
		alt, chartFile, summary, r.Command, r.Machine, r.version(patroni))
	page := fmt.Sprintf("%s(%s)\n\n%s\n%s\n%s", alt, chartFile, summary, r.details(pgha, patroni).Markdown(), r.provenance())
	if len(r.Idle) > 0 {
		page += "\n\nAn idle cluster, with CPU time and memory per member:\n\n" + r.idleTable(pgha, patroni).Markdown()
	}
	return errors.Join(
		os.WriteFile(filepath.Join(root, "docs", chartFile), []byte(r.chart()), 0o644),
		benchreport.Replace(filepath.Join(root, "docs", "performance.md"), "make bench", page),
		benchreport.Replace(filepath.Join(root, "README.md"), "make bench", readme),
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
	longest := time.Millisecond
	for _, row := range r.Rows {
		longest = max(longest, median(r.find(row, pgha).Direct), median(r.find(row, patroni).Direct))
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
			runs := r.find(row, bar.contender).Direct
			length := max(1, int(barSpace*median(runs)/longest))
			fmt.Fprintf(&b, `<rect x="%d" y="%d" width="%d" height="%d" fill="%s"/><text x="%d" y="%d">%s</text>`+"\n",
				left, y, length, barHeight, bar.color, left+length+6, y+barHeight-3, seconds(runs, median))
			y += barHeight + 2
		}
	}
	return b.String() + "</svg>\n"
}
