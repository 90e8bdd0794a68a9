package main

import (
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

func TestSummarize_CountsProcesses(t *testing.T) {
	got := summarize([]cluster.Process{
		{Comm: "postgres"},
		{Comm: "pgha-fencer", Args: []string{"pgha-fencer", "--dir"}},
		{Comm: "postgres"},
		{Comm: "pgha-agent", Args: []string{"pgha-agent", "a.yml"}},
		{Comm: "pgha-agent", Args: []string{"pgha-agent", "etcd", "a.yml"}},
	})
	if want := "agent, etcd, fencer, 2 PostgreSQL"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestScreen_PlainTextWithoutColor(t *testing.T) {
	var b strings.Builder
	s := &screen{w: &b}
	s.title("Title")
	s.good("it took %d ms", 12)
	s.action("gone")
	if got := b.String(); strings.Contains(got, "\x1b") || !strings.Contains(got, "✓ it took 12 ms") {
		t.Errorf("got %q", got)
	}
}

func TestSortEvents(t *testing.T) {
	events := []event{{3 * time.Second, "c"}, {time.Second, "a"}, {2 * time.Second, "b"}}
	sortEvents(events)
	if events[0].text != "a" || events[2].text != "c" {
		t.Errorf("got %v", events)
	}
}
