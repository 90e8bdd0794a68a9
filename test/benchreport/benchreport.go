// Package benchreport writes the results of benchmarks into the generated sections of documents.
package benchreport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"text/tabwriter"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/test/cluster"
)

// ResultsPage is the document with the full results, relative to the root of the repository.
const ResultsPage = "docs/development/benchmarks.md"

// Table is a header followed by rows.
type Table [][]string

// Markdown returns the table in Markdown.
func (t Table) Markdown() string {
	var b strings.Builder
	for i, row := range t {
		b.WriteString("| " + strings.Join(row, " | ") + " |\n")
		if i == 0 {
			b.WriteString(strings.Repeat("|---", len(row)) + "|\n")
		}
	}
	return b.String()
}

// Text returns the table with aligned columns.
func (t Table) Text() string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	for _, row := range t {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	_ = w.Flush() // a strings.Builder cannot fail
	return b.String()
}

// Replace replaces the lines between "<!-- begin NAME -->" and "<!-- end NAME -->" in a file. It returns an error and
// changes nothing if a marker is missing.
func Replace(path, name, text string) error {
	old, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("could not publish the results: %w", err)
	}
	begin, end := "<!-- begin "+name+" -->\n", "<!-- end "+name+" -->"
	head, rest, _ := strings.Cut(string(old), begin)
	_, tail, found := strings.Cut(rest, end)
	if !found {
		return fmt.Errorf("could not publish the results: %s needs the lines %q and %q", path, strings.TrimSpace(begin), end)
	}
	return os.WriteFile(path, []byte(head+begin+"\n"+strings.TrimSpace(text)+"\n\n"+end+tail), 0o644)
}

// Machine describes this machine's processor, memory and kernel.
func Machine() string {
	model := runtime.GOARCH
	info, _ := os.ReadFile("/proc/cpuinfo") // some architectures name no model
	for line := range strings.Lines(string(info)) {
		if key, value, _ := strings.Cut(line, ":"); strings.TrimSpace(key) == "model name" {
			model = strings.TrimSpace(value)
		}
	}
	var system unix.Sysinfo_t
	var name unix.Utsname
	_, _ = unix.Sysinfo(&system), unix.Uname(&name) // both fail only for an invalid pointer
	kernel, _, _ := strings.Cut(unix.ByteSliceToString(name.Release[:]), "-")
	return fmt.Sprintf("%d cores (%s), %.0f GiB of memory, Linux %s",
		runtime.NumCPU(), model, float64(system.Totalram)*float64(system.Unit)/(1<<30), kernel)
}

// Command returns the make command that passes args to a target.
func Command(target string, args []string) string {
	if len(args) == 0 {
		return "make " + target
	}
	return "make " + target + " BENCH_ARGS='" + strings.Join(args, " ") + "'"
}

// Save atomically replaces a file with results as JSON, and creates its directory. It does nothing if path is empty.
func Save(path string, results any) error {
	if path == "" || path == "-" {
		return cluster.WriteJSON(path, results)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("could not save the results: %w", err)
	}
	if err := cluster.WriteJSON(path+".new", results); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// Load reads results that Save has written.
func Load(path string, results any) error {
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, results)
	}
	if err != nil {
		return fmt.Errorf("could not load the results: %w", err)
	}
	return nil
}

// ErrBusy means that other work would distort a measurement.
var ErrBusy = errors.New("the machine is not idle")

// WaitIdle waits for a second in which the CPUs are at least 85% idle. It returns ErrBusy after half a minute.
func WaitIdle(ctx context.Context) error {
	var lastBusy, lastIdle, percent int
	for i := range 30 {
		var user, nice, system, idle, iowait int
		stat, err := os.ReadFile("/proc/stat")
		if err == nil {
			_, err = fmt.Sscanf(string(stat), "cpu %d %d %d %d %d", &user, &nice, &system, &idle, &iowait)
		}
		if err != nil {
			return fmt.Errorf("could not read the CPU usage: %w", err)
		}
		busy := user + nice + system
		idle += iowait
		if percent = 100 * (busy - lastBusy) / max(1, busy-lastBusy+idle-lastIdle); i > 0 && percent <= 15 {
			return nil
		}
		lastBusy, lastIdle = busy, idle
		if err := wait.For(ctx, time.Second); err != nil {
			return err
		}
	}
	return fmt.Errorf("%w: its CPUs are %d%% busy; stop other work, or add -trial to BENCH_ARGS", ErrBusy, percent)
}
