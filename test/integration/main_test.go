//go:build integration

package integration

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

func TestMain(m *testing.M) {
	clean, err := ensureBinaries()
	var remove func()
	if err == nil {
		postgresBin, remove, err = pgtest.Programs()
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

// postgresBin is a directory of PostgreSQL binaries with a fast replacement for initdb. The bootstrap tests use the
// installed binaries instead.
var postgresBin string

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
	return clean, errors.Join(buildModule(dir), os.Setenv("PGHA_BIN", dir))
}

// buildModule compiles the PostgreSQL module for the agent in dir.
func buildModule(dir string) error {
	if out, err := exec.Command("../../cmd/pgha-module/build.sh", filepath.Join(dir, "pgha.so")).CombinedOutput(); err != nil {
		return fmt.Errorf("could not build the module: %w: %s", err, out)
	}
	return nil
}

// Timeouts for the scenarios. They are upper bounds for a busy two-core machine, not expected durations.
const (
	bootTimeout     = 60 * time.Second
	recoveryTimeout = 60 * time.Second
	promoteTimeout  = 40 * time.Second
	shortTimeout    = 20 * time.Second
)

// scenario combines a cluster with the test or subtest that currently uses it.
type scenario struct {
	*testing.T
	*cluster.Cluster
	ctx context.Context
	// servers maps each PostgreSQL address to its postmaster PID at the last call of startWriter.
	servers map[string]int
}

// newScenario creates a cluster and, unless o.Idle is set, waits until it is ready.
func newScenario(t *testing.T, o cluster.Options) *scenario {
	t.Helper()
	if o.PostgresBin == "" {
		o.PostgresBin = postgresBin
	}
	s := &scenario{T: t, Cluster: cluster.New(t, o), ctx: t.Context()}
	if !o.Idle {
		s.waitStable()
	}
	return s
}

// step runs f as a subtest once the cluster is healthy. If an earlier step failed, its faults are undone first so that
// the remaining steps can still run. The step fails immediately if the cluster does not recover.
func (s *scenario) step(name string, f func(s *scenario)) {
	s.T.Helper()
	broken := s.T.Failed()
	s.T.Run(name, func(t *testing.T) {
		part := &scenario{T: t, Cluster: s.Cluster, ctx: t.Context()}
		if broken {
			part.must(s.Repair(t.Context()))
		}
		part.waitStable()
		s.MarkLogs()
		begin := cluster.Mono()
		f(part)
		t.Logf("took %s", (cluster.Mono() - begin).Round(10*time.Millisecond))
	})
}

// must fails the test immediately if err is not nil.
func (s *scenario) must(err error) {
	s.T.Helper()
	if err != nil {
		s.T.Fatal(err)
	}
}

// waitStable waits until the cluster is ready, as Cluster.WaitReady defines it, and returns the primary.
func (s *scenario) waitStable() *cluster.Member {
	s.T.Helper()
	primary, err := s.WaitReady(s.ctx, 2*recoveryTimeout) // the standbys must stream, and then become voters
	s.must(err)
	return primary
}

// startWriter starts a client that writes continuously, and waits for its first acknowledgements.
func (s *scenario) startWriter(o cluster.WriterOptions) *cluster.Writer {
	s.T.Helper()
	// A low rate is enough, because no assertion is finer than a fraction of the TTL, and all clusters share two cores.
	if o.Hz == 0 {
		o.Hz = 50
	}
	if o.Retry == 0 {
		o.Retry = 50 * time.Millisecond
	}
	s.servers = map[string]int{}
	for _, m := range s.Members {
		s.servers[m.PG()] = m.PostmasterPID()
	}
	w, err := s.StartWriter(s.ctx, o)
	s.must(err)
	s.T.Cleanup(func() { w.Stop() })
	s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
	// On a busy machine, the first connection of each session may time out, before any fault is injected.
	w.Ledger.ClearFailures()
	return w
}

// startWitness starts clients that stay connected to every server and keep trying to write, in order to detect split
// brain. A writer must already be running.
func (s *scenario) startWitness() *cluster.Witness {
	s.T.Helper()
	w, err := s.StartWitness(s.ctx, 20)
	s.must(err)
	s.T.Cleanup(func() { w.Stop() })
	s.must(s.WaitFor(s.ctx, shortTimeout, "the witness to write", func(context.Context) (bool, string) {
		n := w.Ledger.Count()
		return n > 10, fmt.Sprint(n, " rows")
	}))
	return w
}

// waitWritesOn waits until m acknowledges the writer's writes.
func (s *scenario) waitWritesOn(w *cluster.Writer, m *cluster.Member) {
	s.T.Helper()
	s.must(s.WaitFor(s.ctx, promoteTimeout, "writes on "+m.Name, func(context.Context) (bool, string) {
		acks := w.Ledger.Acks()
		last := acks[len(acks)-1].Server
		return last == m.PG(), "last acknowledged by " + last
	}))
	s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
}

// outage logs and returns the longest gap between acknowledgements after the fault.
func (s *scenario) outage(w *cluster.Writer, fault time.Duration) time.Duration {
	s.T.Helper()
	gap := w.Ledger.Outage(fault)
	s.T.Logf("outage %s (%s to %s)", gap.Length().Round(time.Millisecond), gap.Before.Server, gap.After.Server)
	return gap.Length()
}

// checkShortOutage checks that writes were blocked for at most half the TTL. The leader renews its lease while more
// than half of it remains, so a shorter outage proves that the cluster did not wait for the lease to expire.
func (s *scenario) checkShortOutage(w *cluster.Writer, fault time.Duration) {
	s.Helper()
	if got := s.outage(w, fault); got > s.Options.TTL/2 {
		s.Errorf("writes were blocked for %s with a TTL of %s: the cluster waited for the lease to expire", got,
			s.Options.TTL)
	}
}

// checkSameServer checks that the server that accepted writes before the fault still does, and was not restarted. The
// worst write latency depends more on machine load than on the fault, so it is bounded only by the TTL.
func (s *scenario) checkSameServer(w *cluster.Writer, fault time.Duration) {
	s.Helper()
	if got, limit := s.outage(w, fault), min(s.Options.TTL, longTTL/2); got > limit {
		s.Errorf("writes were blocked for %s, want at most %s", got, limit)
	}
	acks := w.Ledger.Acks()
	first, last := acks[0], acks[len(acks)-1]
	if last.Server != first.Server || last.Timeline != first.Timeline {
		s.Errorf("writes moved from %s (timeline %d) to %s (timeline %d)", first.Server, first.Timeline, last.Server,
			last.Timeline)
	}
	for _, m := range s.Members {
		if now := m.PostmasterPID(); m.PG() == last.Server && now != s.servers[m.PG()] {
			s.Errorf("PostgreSQL on %s was restarted: postmaster %d → %d", m.Name, s.servers[m.PG()], now)
		}
	}
}

// checkNoFailedWrites checks that none of the writer's writes failed.
func (s *scenario) checkNoFailedWrites(w *cluster.Writer) {
	s.Helper()
	if failures := w.Ledger.Failures(); len(failures) > 0 {
		s.Errorf("writes failed: %v", failures)
	}
}

// lossPolicy specifies which acknowledged rows may be missing after a fault.
type lossPolicy uint8

const (
	noLoss lossPolicy = iota
	// tailLoss allows an asynchronous cluster to lose the last rows written before the fault.
	tailLoss
)

// verify stops the clients and checks that only one server accepted writes at a time, and that no acknowledged row is
// missing except as p allows.
func (s *scenario) verify(p lossPolicy, fault time.Duration, w *cluster.Writer, witness *cluster.Witness) {
	s.T.Helper()
	primary := s.waitStable()
	ledgers := []*cluster.Ledger{w.Ledger}
	s.checkSingleWriter("client", w.Stop())
	if witness != nil {
		s.checkSingleWriter("witness", witness.Stop())
		ledgers = append(ledgers, witness.Ledger)
	}
	for _, l := range ledgers {
		lost, err := s.Verify(s.ctx, primary, l)
		s.must(err)
		if p == tailLoss {
			lost = s.excludeTail(l.Acks(), lost, fault)
		}
		if len(lost) > 0 {
			s.T.Errorf("%d acknowledged rows are missing on %s: %v …\n%s", len(lost), primary.Name,
				lost[:min(len(lost), 10)], s.Dump(s.ctx))
		}
	}
}

func (s *scenario) checkSingleWriter(who string, r cluster.Report) {
	s.T.Helper()
	s.T.Logf("%s: %s", who, r)
	if len(r.Certain()) > 0 || len(r.Forks) > 0 {
		s.T.Errorf("%s: split brain, two servers accepted writes: %v, timelines %v\n%s", who, r.Certain(), r.Forks,
			s.Dump(s.ctx))
	}
}

// excludeTail removes from lost the rows that an asynchronous cluster may lose: those that the failed server
// acknowledged on its timeline at the time of the fault, at most five seconds before it. The cluster's actual
// bound is in bytes, and at a hundred small rows per second this window is far below it. Rows acknowledged by the new
// primary are never excluded.
func (s *scenario) excludeTail(acks []cluster.Ack, lost []int64, fault time.Duration) []int64 {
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

// checkStaysPrimary checks that m never denies being the primary during d, and confirms the role afterwards. A request
// without a response is ignored, so its timeout exceeds the time for which the agent may delay a denial. A test that
// calls it must run alone.
func (s *scenario) checkStaysPrimary(m *cluster.Member, d time.Duration) {
	s.Helper()
	s.must(s.Holds(s.ctx, d, m.Name+" stays the primary", func(ctx context.Context) (bool, string) {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		response, err := m.HTTP(ctx, http.MethodGet, "/primary", nil)
		return err != nil || response.Code == http.StatusOK, fmt.Sprintf("/primary returned %d at %s: %s", response.Code,
			time.Now().UTC().Format("15:04:05.000"), response.Body)
	}))
	s.must(s.WaitRole(s.ctx, m, "primary", shortTimeout))
}

// checkNoWritesAfter checks that no write sent after the given time is acknowledged. It observes the ledgers until at
// least two seconds after that time.
func (s *scenario) checkNoWritesAfter(after time.Duration, ledgers ...*cluster.Ledger) {
	s.Helper()
	s.must(s.Holds(s.ctx, max(0, after-cluster.Mono())+2*time.Second, "no server accepts writes",
		func(context.Context) (bool, string) {
			for _, l := range ledgers {
				for _, a := range l.Acks() {
					if a.Sent > after {
						return false, fmt.Sprintf("%s accepted a write that was sent %s after the deadline", a.Server,
							a.Sent-after)
					}
				}
			}
			return true, ""
		}))
}
