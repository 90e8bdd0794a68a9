// Package agenttest provides fixtures for the tests of the agent's packages.
package agenttest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/host"
	"github.com/pgha/pgha/internal/agent/journal"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres"
)

// Clock returns a lease clock that advances with the wall clock, so that testing/synctest controls it.
func Clock() func() election.Instant {
	start := time.Now()
	return func() election.Instant { return 24*time.Hour + time.Since(start) }
}

// Tracker returns a problem tracker that discards its log.
func Tracker() *journal.Tracker {
	return journal.NewTracker(zap.NewNop(), Clock(), func() {})
}

// Problems returns the summaries and remedies of all problems in t.
func Problems(t *journal.Tracker) string {
	return strings.Join(problem.Strings(t.Problems()), "; ")
}

// Runtime returns a runtime that ends with the test.
func Runtime(t *testing.T) host.Runtime { return host.New(t.Context(), Clock()) }

// Calls records the calls that a fake received, in order.
type Calls []string

// Record appends a call, formatted as by fmt.Sprintf.
func (c *Calls) Record(format string, args ...any) { *c = append(*c, fmt.Sprintf(format, args...)) }

// Take returns the recorded calls, separated by commas, and forgets them.
func (c *Calls) Take() string {
	defer func() { *c = nil }()
	return strings.Join(*c, ", ")
}

// FirstRule returns the rule of the oldest entry in the journal.
func FirstRule(t *journal.Tracker) string {
	if list, _, _ := t.Journal.View(); len(list) > 0 {
		return list[0].Rule
	}
	return ""
}

// OnDisk creates files in a temporary directory, and returns a server whose data directory is its subdirectory "data".
func OnDisk(t *testing.T, files map[string]string) (pg *postgres.Server, dir string) {
	t.Helper()
	dir = t.TempDir()
	for name, content := range files {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	pg, err := postgres.New(postgres.Options{DataDir: filepath.Join(dir, "data")}, zap.NewNop())
	if err != nil {
		t.Fatal(err)
	}
	return pg, dir
}
