//go:build integration

package integration

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

var overloadTime = flag.Duration("overload", time.Minute, "how long each kind of overload lasts")

// A slow primary is neither stalled nor lost. The test runs alone, because it keeps all cores busy.
func TestOverload_CausesNoFailover(t *testing.T) {
	o := cluster.Options{Disks: []string{"a", "b", "c"}, Parameters: map[string]any{"max_connections": 100}}
	s := newScenario(t, o)
	s.setStallTimeout(stallTimeout)
	if out, err := s.pgbench(s.waitStable(), "-qi", "-s", "5").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	s.step("eight busy processes per core", func(s *scenario) {
		primary := s.waitStable()
		for range 8 * runtime.NumCPU() {
			s.runDuringStep(exec.CommandContext(s.ctx, "sh", "-c", "while :; do :; done"))
		}
		s.checkServesUnderLoad(primary, *overloadTime)
	})
	s.step("a limit of a quarter of a core", func(s *scenario) {
		primary := s.waitStable()
		limit := s.keepLimit(primary.LimitCPU(0.25))
		s.checkServesUnderLoad(primary, *overloadTime)
		if !limit.Throttled() {
			s.Error("the primary has not reached its limit")
		}
	})
	s.step("a checkpoint on a slow disk", func(s *scenario) {
		primary := s.waitStable()
		s.sql(primary, "UPDATE pgbench_accounts SET abalance = 1 WHERE aid % 500 = 0") // pages for the checkpoint
		s.keepLimit(primary.LimitDisk(5))
		s.runDuringStep(s.pgbench(primary, "-n", "-c", "4", "-T", "600"))
		s.runDuringStep(exec.CommandContext(s.ctx, filepath.Join(s.Options.PostgresBin, "psql"), "-c", "CHECKPOINT", primary.DSN()))
		s.checkNotStalled(primary)
		s.waitRow(primary, "FROM pg_stat_activity WHERE query = 'CHECKPOINT' AND state = 'active'")
		s.waitRow(primary, "FROM (SELECT FROM pg_stat_activity WHERE wait_event ILIKE 'walsync' LIMIT 1) w")
	})
	s.step("no free connection slot", func(s *scenario) {
		primary := s.waitStable()
		w := s.startWriter(cluster.WriterOptions{DSN: primary.DSN()})
		for {
			conn, err := s.Connect(s.ctx, primary.DSN(), nil)
			if err != nil && strings.Contains(err.Error(), "53300") {
				break
			}
			s.must(err)
			s.Cleanup(func() { _ = conn.Close(context.Background()) })
		}
		s.checkNotStalled(primary)
		s.must(w.WaitAcks(s.ctx, 1, shortTimeout))
	})
}

func (s *scenario) pgbench(m *cluster.Member, args ...string) *exec.Cmd {
	return exec.CommandContext(s.ctx, filepath.Join(s.Options.PostgresBin, "pgbench"), append(args, m.DSN())...)
}

// runDuringStep starts a command whose context is that of the step.
func (s *scenario) runDuringStep(cmd *exec.Cmd) {
	s.Helper()
	s.must(cmd.Start())
	s.Cleanup(func() { _ = cmd.Wait() }) // it has been killed
}

// keepLimit removes a limit at the end of the step.
func (s *scenario) keepLimit(l *cluster.Limit, err error) *cluster.Limit {
	s.Helper()
	s.must(err)
	s.Cleanup(func() {
		if err := l.Remove(); err != nil {
			s.Error(err)
		}
	})
	return l
}

// checkServesUnderLoad runs pgbench with 60 clients, and checks that it succeeds and that no health check fails meanwhile.
func (s *scenario) checkServesUnderLoad(primary *cluster.Member, d time.Duration) {
	s.Helper()
	var out bytes.Buffer
	bench := s.pgbench(primary, "-n", "-c", "60", "-j", "4", "-T", fmt.Sprint(int(d.Seconds())))
	bench.Stdout, bench.Stderr = &out, &out
	s.must(bench.Start())
	done := make(chan error, 1)
	go func() { done <- bench.Wait() }()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for checks := 0; ; checks++ {
		select {
		case err := <-done:
			if s.Logf("%d health checks\n%s", checks, &out); err != nil {
				s.Errorf("pgbench failed: %v", err)
			}
			return
		case <-tick.C:
		}
		ctx, cancel := context.WithTimeout(s.ctx, 5*time.Second)
		response, err := primary.HTTP(ctx, http.MethodGet, "/primary", nil)
		if cancel(); err != nil || response.Code != http.StatusOK {
			s.Errorf("%s: health check %d: %v %d %s", time.Now().UTC().Format("15:04:05.000"), checks, err, response.Code, response.Body)
		}
	}
}

// checkNotStalled checks that no stall is reported for three times the stall timeout.
func (s *scenario) checkNotStalled(primary *cluster.Member) {
	s.Helper()
	postmaster := primary.PostmasterPID()
	s.must(s.Holds(s.ctx, 3*stallTimeout, "no stall", func(ctx context.Context) (bool, string) {
		why := primary.Why(ctx)
		return primary.PostmasterPID() == postmaster && !strings.Contains(why, "server_stalled"), why
	}))
}
