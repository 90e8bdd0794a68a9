package main

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

func example() *result {
	const ms = time.Millisecond
	r := row{Fault: "node", Mode: cluster.Quorum, TTL: defaultTTL}
	return &result{
		Rows: []row{r}, Machine: "a machine", Command: "make bench",
		Outages: []*series{
			{Contender: pgha, Row: r, Direct: []time.Duration{900 * ms, 100 * ms, 420 * ms}, Proxy: []time.Duration{1500 * ms}},
			{Contender: before, Row: r, Direct: []time.Duration{77700 * ms}, Proxy: []time.Duration{77700 * ms}},
			{Contender: patroni, Row: r, Direct: []time.Duration{18000 * ms, 20000 * ms}, Proxy: []time.Duration{21000 * ms}},
		},
		Idle: []idle{{Contender: before, CPU: time.Second}, {Contender: pgha, CPU: time.Second}},
	}
}

// copyDocuments copies the real documents, so that the tests also fail if a marker is removed from them.
func copyDocuments(t *testing.T) string {
	t.Helper()
	root := t.TempDir()
	if err := os.MkdirAll(filepath.Join(root, "docs", "images"), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"README.md", "docs/performance.md"} {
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
	if err := r.publish(root); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"README.md", "docs/performance.md"} {
		text := read(t, root, name)
		if !strings.Contains(text, "| Node lost, quorum | 0.42 | 1.5 | 19.0 | 21.0 |") || !strings.Contains(text, "a machine") {
			t.Errorf("%s lacks the results:\n%s", name, text)
		}
		if strings.Contains(text, before) || strings.Contains(text, "77.7") {
			t.Errorf("%s shows the earlier build", name)
		}
	}
	if !strings.Contains(r.text(), "77.7") {
		t.Errorf("the terminal output lacks the earlier build:\n%s", r.text())
	}
	chart := read(t, root, "docs/"+chartFile)
	if err := xml.Unmarshal([]byte(chart), new(struct{})); err != nil || !strings.Contains(chart, ">19.0<") {
		t.Errorf("invalid chart: %v\n%s", err, chart)
	}
}

func TestPublish_RefusesARowWithoutRuns(t *testing.T) {
	root, r := copyDocuments(t), example()
	r.Outages[2].Direct = nil
	if err := r.publish(root); err == nil || read(t, root, "README.md") != read(t, "../..", "README.md") {
		t.Errorf("got error %v; want an error and no change", err)
	}
}

func TestPublishBusy_ShowsRatioInItsOwnSection(t *testing.T) {
	root, r := copyDocuments(t), example()
	r.Capacity = 3000
	if err := r.publishBusy(root); err != nil {
		t.Fatal(err)
	}
	const marker = "<!-- begin make bench NAME=busy -->"
	head, section, _ := strings.Cut(read(t, root, "docs/performance.md"), marker)
	for _, want := range []string{"| Node lost, quorum | 0.42 | 1.5 | 19.0 | 21.0 | 0.02 | 0.07 |", "--rate=1500"} {
		if !strings.Contains(section, want) {
			t.Errorf("the section lacks %q:\n%s", want, section)
		}
	}
	if !strings.HasPrefix(read(t, "../..", "docs/performance.md"), head+marker) {
		t.Error("the results without load were changed")
	}
}

func TestFailures_ReportsLossInASynchronousMode(t *testing.T) {
	r := example()
	if err := r.failures(); err != nil {
		t.Fatal(err)
	}
	r.Outages[0].Lost = 1
	if r.failures() == nil {
		t.Error("a lost row was accepted")
	}
}
