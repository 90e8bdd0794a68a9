package main

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// never is the outage of a client that could not write until stallLimit.
const never = 1000 * time.Hour

// result holds the measurements of all invocations with the same key.
type result struct {
	Machine  string    `json:"machine"`
	Trial    bool      `json:"trial"`
	Versions []string  `json:"versions"`
	Rounds   []round   `json:"rounds"`
	Failures []failure `json:"failures"`
	// Capacity is pgbench's highest throughput in transactions per second, or 0 before the first busy row.
	Capacity int `json:"capacity_tps"`

	// Rows and Command are those of this invocation.
	Rows    []row  `json:"-"`
	Command string `json:"-"`
}

// round holds one run of a row for each contender.
type round struct {
	Row  row                `json:"row"`
	At   time.Time          `json:"at"`
	Took time.Duration      `json:"took_ns"`
	Runs map[string]outcome `json:"runs"`
}

// outcome holds the measurements of one run.
type outcome struct {
	// Direct and Proxy are the outages of the two clients.
	Direct time.Duration `json:"direct_ns"`
	Proxy  time.Duration `json:"haproxy_ns"`
	// TPS is pgbench's transactions per second before the fault, and Reconnect the time from its first error until all
	// its sessions were open again.
	TPS       float64       `json:"pgbench_tps,omitempty"`
	Reconnect time.Duration `json:"pgbench_reconnect_ns,omitempty"`
	// Lost counts the lost rows, out of Acked.
	Lost  int `json:"lost"`
	Acked int `json:"acked"`
	// Overlaps counts violations of the single-writer guarantee.
	Overlaps int `json:"overlaps"`
}

// violation returns an error if the run contradicts pgha's guarantees.
func (o outcome) violation(mode cluster.Mode) error {
	if o.Overlaps > 0 || o.Lost > 0 && mode != cluster.Asynchronous {
		return fmt.Errorf("%d rows lost, %d overlapping writes", o.Lost, o.Overlaps)
	}
	return nil
}

// failure is a run that did not complete. Its round is repeated, but it stays in the report.
type failure struct {
	Row       row    `json:"row"`
	Contender string `json:"contender"`
	Reason    string `json:"reason"`
	// Unsafe is set for a violation of pgha's guarantees.
	Unsafe bool `json:"unsafe"`
}

func (f failure) String() string { return fmt.Sprintf("%s, %s: %s", f.Row, f.Contender, f.Reason) }

// runs returns the runs of a contender in a row.
func (r *result) runs(row row, contender string) (all []outcome) {
	for _, round := range r.Rounds {
		if out, ok := round.Runs[contender]; ok && round.Row == row {
			all = append(all, out)
		}
	}
	return all
}

// next returns the first of the rows with the fewest rounds, and whether those are fewer than want.
func (r *result) next(rows []row, want int) (next row, due bool) {
	next = slices.MinFunc(rows, func(a, b row) int { return len(r.runs(a, pgha)) - len(r.runs(b, pgha)) })
	return next, len(r.runs(next, pgha)) < want
}

// duration returns how long the last round of a row took, or an estimate if there is none.
func (r *result) duration(row row) time.Duration {
	for _, round := range slices.Backward(r.Rounds) {
		if round.Row == row {
			return round.Took
		}
	}
	return 40 * time.Second
}

// remaining returns the number of rounds that are missing, and their expected duration.
func (r *result) remaining(want int) (rounds int, d time.Duration) {
	for _, row := range r.Rows {
		n := max(0, want-len(r.runs(row, pgha)))
		rounds, d = rounds+n, d+time.Duration(n)*r.duration(row)
	}
	return rounds, d
}

// measuredSources returns the files and directories on which the measurements depend.
func measuredSources() []string {
	return []string{"go.mod", "cmd/pgha-agent", "cmd/pgha-fencer", "internal", "deploy/haproxy", "test/bench", "test/cluster"}
}

// resultKey identifies measurements that may be combined: those of the same sources under the same conditions. Unlike
// the commit, it does not change with documents, tests or the format of the report.
func resultKey(repo fs.FS, conditions ...any) (string, error) {
	return sourcesKey(repo, measuredSources(), conditions...)
}

func sourcesKey(repo fs.FS, sources []string, conditions ...any) (string, error) {
	sum := sha256.New()
	fmt.Fprintln(sum, conditions...)
	for _, root := range sources {
		err := fs.WalkDir(repo, root, func(name string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.Name() == "testdata":
				return fs.SkipDir
			case entry.IsDir(), strings.HasSuffix(name, "_test.go"), path.Ext(name) == ".md",
				path.Dir(name) == "test/bench" && strings.HasSuffix(name, "report.go"):
				return nil
			}
			content, err := fs.ReadFile(repo, name)
			fmt.Fprintf(sum, "%s %x\n", name, sha256.Sum256(content))
			return err
		})
		if err != nil {
			return "", fmt.Errorf("could not read the sources: %w", err)
		}
	}
	return fmt.Sprintf("%.6x", sum.Sum(nil)), nil
}
