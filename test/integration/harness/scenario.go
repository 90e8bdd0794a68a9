//go:build integration

package harness

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// Main runs the tests of a package.
func Main(m *testing.M) {
	clean, err := ensureBinaries()
	var remove func()
	if err == nil {
		PostgresBin, remove, err = pgtest.Programs()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "integration:", err)
		os.Exit(1)
	}
	code := m.Run()
	clean()
	remove()
	os.Exit(code)
}

// PostgresBin is a directory of PostgreSQL binaries with a fast replacement for initdb. The bootstrap tests use the
// installed binaries instead.
var PostgresBin string

// Long leaves a test to a later gate than the other tests of its package: go test -short omits it.
func Long(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("a long scenario")
	}
}

// ensureBinaries builds the binaries under test if they do not exist. clean removes the binaries it built.
func ensureBinaries() (clean func(), err error) {
	dir, err := cluster.BinDir()
	if err != nil {
		return nil, err
	}
	_, errAgent := os.Stat(filepath.Join(dir, "pgha-agent"))
	_, errFencer := os.Stat(filepath.Join(dir, "pgha-fencer"))
	_, errCtl := os.Stat(filepath.Join(dir, "pghactl"))
	_, errModule := os.Stat(filepath.Join(dir, "pgha.so"))
	if errors.Join(errAgent, errFencer, errCtl, errModule) == nil {
		return func() {}, nil
	}
	if dir, err = os.MkdirTemp("", "pgha-bin-"); err != nil {
		return nil, err
	}
	clean = func() { _ = os.RemoveAll(dir) } // a leftover temporary directory is harmless
	if err := os.Chmod(dir, 0o755); err != nil {
		clean()
		return nil, err
	}
	build := exec.Command("go", "build", "-o", dir+"/", "github.com/pgha/pgha/cmd/...")
	if out, err := build.CombinedOutput(); err != nil {
		clean()
		return nil, fmt.Errorf("build: %w: %s", err, out)
	}
	return clean, errors.Join(BuildModule(dir), os.Setenv("PGHA_BIN", dir))
}

// BuildModule compiles the PostgreSQL module for the agent in dir.
func BuildModule(dir string) error {
	if out, err := exec.Command("../../../cmd/pgha-module/build.sh", filepath.Join(dir, "pgha.so")).CombinedOutput(); err != nil {
		return fmt.Errorf("could not build the module: %w: %s", err, out)
	}
	return nil
}

// Timeouts for the scenarios. They are upper bounds for a busy two-core machine, not expected durations.
const (
	BootTimeout     = 60 * time.Second
	RecoveryTimeout = 60 * time.Second
	PromoteTimeout  = 40 * time.Second
	ShortTimeout    = 20 * time.Second
)

// Scenario combines a cluster with the test or subtest that currently uses it.
type Scenario struct {
	*testing.T
	*cluster.Cluster
	Ctx context.Context
	// Servers maps each PostgreSQL address to its postmaster PID at the last call of NewWriter.
	Servers map[string]int
}

// New creates a cluster and, unless o.Idle is set, waits until it is ready.
func New(t *testing.T, o cluster.Options) *Scenario {
	t.Helper()
	if o.PostgresBin == "" {
		o.PostgresBin = PostgresBin
	}
	s := &Scenario{T: t, Cluster: cluster.New(t, o), Ctx: t.Context()}
	if !o.Idle {
		s.WaitStable()
	}
	return s
}

// Step runs f as a subtest once the cluster is healthy. If an earlier step failed, its faults are undone first so that
// the remaining steps can still run. The step fails immediately if the cluster does not recover.
func (s *Scenario) Step(name string, f func(s *Scenario)) {
	s.T.Helper()
	broken := s.T.Failed()
	s.T.Run(name, func(t *testing.T) {
		part := &Scenario{T: t, Cluster: s.Cluster, Ctx: t.Context()}
		if broken {
			part.Must(s.Repair(t.Context()))
		}
		part.WaitStable()
		s.MarkLogs()
		begin := cluster.Mono()
		f(part)
		t.Logf("took %s", (cluster.Mono() - begin).Round(10*time.Millisecond))
	})
}

// Must fails the test immediately if err is not nil.
func (s *Scenario) Must(err error) {
	s.T.Helper()
	if err != nil {
		s.T.Fatal(err)
	}
}

// WaitStable waits until the cluster is ready, as Cluster.WaitReady defines it, and returns the primary.
func (s *Scenario) WaitStable() *cluster.Member {
	s.T.Helper()
	primary, err := s.WaitReady(s.Ctx, 2*RecoveryTimeout) // the standbys must stream, and then become voters
	s.Must(err)
	return primary
}

// NewWriter starts a client that writes continuously, and waits for its first acknowledgements.
func (s *Scenario) NewWriter(o cluster.WriterOptions) *cluster.Writer {
	s.T.Helper()
	// A low rate is enough, because no assertion is finer than a fraction of the TTL, and all clusters share two cores.
	if o.Hz == 0 {
		o.Hz = 50
	}
	if o.Retry == 0 {
		o.Retry = 50 * time.Millisecond
	}
	s.Servers = map[string]int{}
	for _, m := range s.Members {
		s.Servers[m.PG()] = m.PostmasterPID()
	}
	w, err := s.StartWriter(s.Ctx, o)
	s.Must(err)
	s.T.Cleanup(func() { w.Stop() })
	s.Must(w.WaitAcks(s.Ctx, 25, ShortTimeout))
	// On a busy machine, the first connection of each session may time out, before any fault is injected.
	w.Ledger.ClearFailures()
	return w
}

// NewWitness starts clients that stay connected to every server and keep trying to write, in order to detect split
// brain. A writer must already be running.
func (s *Scenario) NewWitness() *cluster.Witness {
	s.T.Helper()
	w, err := s.StartWitness(s.Ctx, 20)
	s.Must(err)
	s.T.Cleanup(func() { w.Stop() })
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "the witness to write", func(context.Context) (bool, string) {
		n := w.Ledger.Count()
		return n > 10, fmt.Sprint(n, " rows")
	}))
	return w
}

// WaitWritesOn waits until m acknowledges the writer's writes.
func (s *Scenario) WaitWritesOn(w *cluster.Writer, m *cluster.Member) {
	s.T.Helper()
	s.Must(s.WaitFor(s.Ctx, PromoteTimeout, "writes on "+m.Name, func(context.Context) (bool, string) {
		acks := w.Ledger.Acks()
		last := acks[len(acks)-1].Server
		return last == m.PG(), "last acknowledged by " + last
	}))
	s.Must(w.WaitAcks(s.Ctx, 25, ShortTimeout))
}

// Outage logs and returns the longest gap between acknowledgements after the fault.
func (s *Scenario) Outage(w *cluster.Writer, fault time.Duration) time.Duration {
	s.T.Helper()
	gap := w.Ledger.Outage(fault)
	s.T.Logf("outage %s (%s to %s)", gap.Length().Round(time.Millisecond), gap.Before.Server, gap.After.Server)
	return gap.Length()
}

// CheckShortOutage checks that writes were blocked for at most half the TTL. The leader renews its lease while more
// than half of it remains, so a shorter outage proves that the cluster did not wait for the lease to expire.
func (s *Scenario) CheckShortOutage(w *cluster.Writer, fault time.Duration) {
	s.Helper()
	if got := s.Outage(w, fault); got > s.Options.TTL/2 {
		s.Errorf("writes were blocked for %s with a TTL of %s: the cluster waited for the lease to expire", got,
			s.Options.TTL)
	}
}

// CheckSameServer checks that the server that accepted writes before the fault still does, and was not restarted. The
// worst write latency depends more on machine load than on the fault, so it is bounded only by the TTL.
func (s *Scenario) CheckSameServer(w *cluster.Writer, fault time.Duration) {
	s.Helper()
	if got, limit := s.Outage(w, fault), min(s.Options.TTL, LongTTL/2); got > limit {
		s.Errorf("writes were blocked for %s, want at most %s", got, limit)
	}
	acks := w.Ledger.Acks()
	first, last := acks[0], acks[len(acks)-1]
	if last.Server != first.Server || last.Timeline != first.Timeline {
		s.Errorf("writes moved from %s (timeline %d) to %s (timeline %d)", first.Server, first.Timeline, last.Server,
			last.Timeline)
	}
	for _, m := range s.Members {
		if now := m.PostmasterPID(); m.PG() == last.Server && now != s.Servers[m.PG()] {
			s.Errorf("PostgreSQL on %s was restarted: postmaster %d → %d", m.Name, s.Servers[m.PG()], now)
		}
	}
}

// CheckNoFailedWrites checks that none of the writer's writes failed.
func (s *Scenario) CheckNoFailedWrites(w *cluster.Writer) {
	s.Helper()
	if failures := w.Ledger.Failures(); len(failures) > 0 {
		s.Errorf("writes failed: %v", failures)
	}
}

// LossPolicy specifies which acknowledged rows may be missing after a fault.
type LossPolicy uint8

const (
	NoLoss LossPolicy = iota
	// TailLoss allows an asynchronous cluster to lose the last rows written before the fault.
	TailLoss
)

// CheckLedger stops the clients and checks that only one server accepted writes at a time, and that no acknowledged row is
// missing except as p allows.
func (s *Scenario) CheckLedger(p LossPolicy, fault time.Duration, w *cluster.Writer, witness *cluster.Witness) {
	s.T.Helper()
	primary := s.WaitStable()
	ledgers := []*cluster.Ledger{w.Ledger}
	s.CheckSingleWriter("client", w.Stop())
	if witness != nil {
		s.CheckSingleWriter("witness", witness.Stop())
		ledgers = append(ledgers, witness.Ledger)
	}
	for _, l := range ledgers {
		lost, err := s.Verify(s.Ctx, primary, l)
		s.Must(err)
		if p == TailLoss {
			lost = s.ExcludeTail(l.Acks(), lost, fault)
		}
		if len(lost) > 0 {
			s.T.Errorf("UNSAFE: %d acknowledged rows are missing on %s: %v …\n%s", len(lost), primary.Name,
				lost[:min(len(lost), 10)], s.Dump(s.Ctx))
		}
	}
}

func (s *Scenario) CheckSingleWriter(who string, r cluster.Report) {
	s.T.Helper()
	s.T.Logf("%s: %s", who, r)
	if len(r.Certain()) > 0 || len(r.Forks) > 0 {
		s.T.Errorf("UNSAFE: %s: split brain, two servers accepted writes: %v, timelines %v\n%s", who, r.Certain(), r.Forks,
			s.Dump(s.Ctx))
	}
}

// ExcludeTail removes from lost the rows that an asynchronous cluster may lose: those that the failed server
// acknowledged on its timeline at the time of the fault, at most five seconds before it. The cluster's actual
// bound is in bytes, and at a hundred small rows per second this window is far below it. Rows acknowledged by the new
// primary are never excluded.
func (s *Scenario) ExcludeTail(acks []cluster.Ack, lost []int64, fault time.Duration) []int64 {
	var hit cluster.Ack
	for _, a := range acks {
		if a.Received <= fault {
			hit = a
		}
	}
	var out []int64
	window := min(s.Options.TTL/2, 5*time.Second)
	for _, a := range acks {
		tail := a.Server == hit.Server && a.Timeline == hit.Timeline && a.Received > fault-window
		if !tail && slices.Contains(lost, a.ID) {
			out = append(out, a.ID)
		}
	}
	return out
}

// CheckStaysPrimary checks that m never denies being the primary during d, and confirms the role afterwards. A request
// without a response is ignored, so its timeout exceeds the time for which the agent may delay a denial. A test that
// calls it must run alone.
func (s *Scenario) CheckStaysPrimary(m *cluster.Member, d time.Duration) {
	s.Helper()
	s.Must(s.Holds(s.Ctx, d, m.Name+" stays the primary", func(ctx context.Context) (bool, string) {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		response, err := m.HTTP(ctx, http.MethodGet, "/primary", nil)
		return err != nil || response.Code == http.StatusOK, fmt.Sprintf("/primary returned %d at %s: %s", response.Code,
			time.Now().UTC().Format("15:04:05.000"), response.Body)
	}))
	s.Must(s.WaitRole(s.Ctx, m, "primary", ShortTimeout))
}

// CheckNoWritesAfter checks that no write sent after the given time is acknowledged. It observes the ledgers until at
// least two seconds after that time.
func (s *Scenario) CheckNoWritesAfter(after time.Duration, ledgers ...*cluster.Ledger) {
	s.Helper()
	s.Must(s.Holds(s.Ctx, max(0, after-cluster.Mono())+2*time.Second, "no server accepts writes",
		func(context.Context) (bool, string) {
			for _, l := range ledgers {
				for _, a := range l.Acks() {
					if a.Sent > after {
						return false, fmt.Sprintf("UNSAFE: %s accepted a write that was sent %s after the deadline", a.Server,
							a.Sent-after)
					}
				}
			}
			return true, ""
		}))
}
