package main

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/benchreport"
	"github.com/pgha/pgha/test/cluster"
)

func example() *result {
	const ms = time.Millisecond
	r := row{Fault: "node", Mode: cluster.Quorum, TTL: defaultTTL}
	stalled, busy := r, r
	stalled.Fault, busy.Busy = "disk", true
	all := &result{
		Rows: []row{r, stalled, busy}, Machine: "a machine", Command: "make bench", Capacity: 3000,
		Versions: []string{pgha + " 2", before + " 1", patroni + " 4"},
		Failures: []failure{{Row: r, Contender: patroni, Reason: "no rejoin"}},
	}
	for _, d := range []time.Duration{900 * ms, 100 * ms, 400 * ms, 440 * ms} {
		for row, theirs := range map[row]time.Duration{r: 19 * time.Second, stalled: never, busy: time.Second} {
			all.Rounds = append(all.Rounds, round{Row: row, Runs: map[string]outcome{
				pgha: {Direct: d, Proxy: d + time.Second}, before: {Direct: 77700 * ms}, patroni: {Direct: theirs, Proxy: theirs},
			}})
		}
	}
	return all
}

// copyDocuments copies the real documents, so that the tests also fail if a marker is removed from them.
func copyDocuments(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	for _, dir := range []string{"images", "development"} {
		if err := os.MkdirAll(filepath.Join(root, "docs", dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"README.md", "docs/performance.md", benchreport.ResultsPage} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(read(t, "../..", name)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return root
}

func read(t *testing.T, root, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestPublish_OmitsTheEarlierBuild(t *testing.T) {
	root, r := copyDocuments(t), example()
	if err := r.publish(root, 4); err != nil {
		t.Fatal(err)
	}
	text := read(t, root, benchreport.ResultsPage)
	if !strings.Contains(text, "| Node lost, quorum | 0.42 (0.90) | 1.4 (1.9) | 19.0 (19.0) |") || !strings.Contains(text, "a machine") {
		t.Errorf("the page lacks the results:\n%s", text)
	}
	if strings.Contains(text, before) || strings.Contains(text, "77.7") {
		t.Error("the page shows the earlier build")
	}
	if !strings.Contains(r.text(), "77.7") {
		t.Errorf("the terminal output lacks the earlier build:\n%s", r.text())
	}
	chart := read(t, root, "docs/"+chartFile)
	if err := xml.Unmarshal([]byte(chart), new(struct{})); err != nil || !strings.Contains(chart, ">19.0<") {
		t.Errorf("invalid chart: %v\n%s", err, chart)
	}
}

func TestPublish_RefusesARowWithTooFewRuns(t *testing.T) {
	root, r := copyDocuments(t), example()
	r.Rounds = r.Rounds[1:]
	if err := r.publish(root, 4); err == nil || read(t, root, benchreport.ResultsPage) != read(t, "../..", benchreport.ResultsPage) {
		t.Errorf("got error %v; want an error and no change", err)
	}
}

func TestPublish_ShowsStallsLoadAndFailures(t *testing.T) {
	root := copyDocuments(t)
	if err := example().publish(root, 4); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"| over 40 | over 40 |", "| Node lost, quorum, busy |", "A run failed", "--rate=1500", "no rejoin",
	} {
		if !strings.Contains(read(t, root, benchreport.ResultsPage), want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}
