package main

import (
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/test/benchreport"
)

const (
	// renewalTarget is the limit for the 99th percentile of lease renewals without a fault.
	renewalTarget = 100 * time.Millisecond
	// overloadLatency is the 99th percentile from which the machine counts as overloaded.
	overloadLatency = time.Second
)

func milliseconds(d time.Duration) string { return fmt.Sprintf("%.1f", d.Seconds()*1000) }

func (r *result) phases() benchreport.Table {
	t := benchreport.Table{{"Clusters", "Phase", "Renewals", "Failed", "p50 (ms)", "p99 (ms)", "Primaries stopped", "False failovers"}}
	for _, p := range r.Phases {
		t = append(t, []string{
			strconv.Itoa(p.Clusters), p.Name, strconv.Itoa(p.Renewals), strconv.Itoa(p.Failed), milliseconds(p.P50),
			milliseconds(p.P99), strconv.FormatInt(p.Demotions, 10), strconv.FormatInt(p.Failovers, 10),
		})
	}
	return t
}

func (r *result) resources() benchreport.Table {
	t := benchreport.Table{{"Clusters", "CPU of etcd, all members (cores)", "Memory per etcd member", "CPU of all agents (cores)"}}
	for _, p := range r.Phases {
		if p.Idle != nil && !p.overloaded() { // an overloaded process reads the CPU counters long after the phase has ended
			t = append(t, []string{
				strconv.Itoa(p.Clusters), fmt.Sprintf("%.2f", p.EtcdCPU), humanize.IBytes(uint64(p.EtcdPSS)), fmt.Sprintf("%.2f", p.AgentCPU),
			})
		}
	}
	return t
}

// limit returns the last phase without a fault of the largest size that met the target, or nil.
func (r *result) limit() *phase {
	for _, p := range slices.Backward(r.Phases) {
		if p.Clusters == r.Met && p.Idle != nil {
			return &p
		}
	}
	return nil
}

// saturation describes the phases that did not recover, and where the growth ended.
func (r *result) saturation() string {
	var text strings.Builder
	sustained := 0
	for _, p := range r.Phases {
		if p.Error != "" {
			fmt.Fprintf(&text, "At %d clusters, %s: %s.\n\n", p.Clusters, p.Name, p.Error)
		} else if p.Idle != nil && !p.overloaded() {
			sustained = p.Clusters
		}
	}
	if r.Saturated == 0 {
		return text.String() + fmt.Sprintf("The run ended at %d clusters, before the machine was saturated.", sustained)
	}
	return text.String() + fmt.Sprintf("Without a fault, this machine **saturates between %d and %d clusters**.", sustained, r.Saturated)
}

// perCluster returns the traffic of one cluster in a phase without a fault.
func perCluster(p *phase) benchreport.Table {
	count := func(v float64) string { return humanize.Comma(int64(math.Round(v))) }
	size := func(v float64) string { return humanize.IBytes(uint64(math.Round(v))) }
	fraction := func(v float64) string { return fmt.Sprintf("%.2f", v) }
	t := benchreport.Table{{"", "One idle cluster", "One busy cluster"}}
	for _, row := range []struct {
		name       string
		idle, busy float64
		format     func(float64) string
	}{
		{"Connections, watches and leases", membersPerCluster, membersPerCluster, count},
		{"Keys", float64(p.KeyCount), float64(p.KeyCount), count},
		{"Size of keys and values", float64(p.KeyBytes), float64(p.KeyBytes), size},
		{"Lease keep-alives per second", p.Idle.KeepAlives, p.Busy.KeepAlives, fraction},
		{"Linearizable reads per second", p.Idle.Reads, p.Busy.Reads, fraction},
		{"Writes per second", p.Idle.Writes, p.Busy.Writes, fraction},
		{"Watch updates per second", p.Idle.Updates, p.Busy.Updates, fraction},
		{"Client traffic per second", p.Idle.Network, p.Busy.Network, size},
		{"Keys and values written per hour", p.Idle.Written * 3600, p.Busy.Written * 3600, size},
	} {
		t = append(t, []string{row.name, row.format(row.idle), row.format(row.busy)})
	}
	return t
}

// sections returns the report, with tables in the given format.
func (r *result) sections(format func(benchreport.Table) string) string {
	text := format(r.phases()) + "\n" + r.saturation() + "\n\n" + format(r.resources()) + "\n"
	p := r.limit()
	if p == nil {
		return text + "No size met the target.\n"
	}
	return text + fmt.Sprintf("The largest size that met the target was **%d clusters**. The traffic at that size:\n\n%s",
		p.Clusters, format(perCluster(p)))
}

func (r *result) text() string { return "\n" + r.sections(benchreport.Table.Text) }

// publish writes the generated section of the document in the repository at root.
func (r *result) publish(root string) error {
	if len(r.Phases) == 0 {
		return errors.New("could not publish the results: nothing was measured")
	}
	page := fmt.Sprintf("%s\n- Date: %s\n- Machine: %s\n- Version of the embedded etcd: %s\n- Command: `%s`",
		r.sections(benchreport.Table.Markdown), r.Started.Format(time.DateOnly), r.Machine, r.Etcd, r.Command)
	return benchreport.Replace(filepath.Join(root, benchreport.ResultsPage), "make bench NAME=fleet", page)
}
