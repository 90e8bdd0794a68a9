//go:build integration

package health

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
	"github.com/pgha/pgha/test/integration/harness"
)

var overloadTime = flag.Duration("overload", time.Minute, "how long each kind of overload lasts")

// A slow primary is neither stalled nor lost. The test runs alone, because it keeps all cores busy.
func TestOverload_CausesNoFailover(t *testing.T) {
	harness.Long(t)
	o := cluster.Options{Disks: []string{"a", "b", "c"}, Parameters: map[string]any{"max_connections": 100}}
	s := harness.New(t, o)
	s.SetStallTimeout(harness.StallTimeout)
	if out, err := pgbench(s, s.WaitStable(), "-qi", "-s", "5").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	s.Step("eight busy processes per core", func(s *harness.Scenario) {
		primary := s.WaitStable()
		for range 8 * runtime.NumCPU() {
			runDuringStep(s, exec.CommandContext(s.Ctx, "sh", "-c", "while :; do :; done"))
		}
		checkServesUnderLoad(s, primary, *overloadTime)
	})
	s.Step("a limit of a quarter of a core", func(s *harness.Scenario) {
		primary := s.WaitStable()
		limit, err := primary.LimitCPU(0.25)
		keepLimit(s, limit, err)
		checkServesUnderLoad(s, primary, *overloadTime)
		if !limit.Throttled() {
			s.Error("the primary has not reached its limit")
		}
	})
	s.Step("a checkpoint on a slow disk", func(s *harness.Scenario) {
		primary := s.WaitStable()
		s.SQL(primary, "UPDATE pgbench_accounts SET abalance = 1 WHERE aid % 500 = 0") // pages for the checkpoint
		limit, err := primary.LimitDisk(5)
		keepLimit(s, limit, err)
		runDuringStep(s, pgbench(s, primary, "-n", "-c", "4", "-T", "600"))
		runDuringStep(s, exec.CommandContext(s.Ctx, filepath.Join(s.Options.PostgresBin, "psql"), "-c", "CHECKPOINT", primary.DSN()))
		checkNotStalled(s, primary)
		s.WaitRow(primary, "FROM pg_stat_activity WHERE query = 'CHECKPOINT' AND state = 'active'")
		s.WaitRow(primary, "FROM (SELECT FROM pg_stat_activity WHERE wait_event ILIKE 'walsync' LIMIT 1) w")
	})
	s.Step("no free connection slot", func(s *harness.Scenario) {
		primary := s.WaitStable()
		w := s.NewWriter(cluster.WriterOptions{DSN: primary.DSN()})
		for {
			conn, err := s.Connect(s.Ctx, primary.DSN(), nil)
			if err != nil && strings.Contains(err.Error(), "53300") {
				break
			}
			s.Must(err)
			s.Cleanup(func() { _ = conn.Close(context.Background()) })
		}
		checkNotStalled(s, primary)
		s.Must(w.WaitAcks(s.Ctx, 1, harness.ShortTimeout))
	})
}

func pgbench(s *harness.Scenario, m *cluster.Member, args ...string) *exec.Cmd {
	return exec.CommandContext(s.Ctx, filepath.Join(s.Options.PostgresBin, "pgbench"), append(args, m.DSN())...)
}

// runDuringStep starts a command whose context is that of the step.
func runDuringStep(s *harness.Scenario, cmd *exec.Cmd) {
	s.Helper()
	s.Must(cmd.Start())
	s.Cleanup(func() { _ = cmd.Wait() }) // it has been killed
}

// keepLimit removes a limit at the end of the step.
func keepLimit(s *harness.Scenario, l *cluster.Limit, err error) {
	s.Helper()
	s.Must(err)
	s.Cleanup(func() {
		if err := l.Remove(); err != nil {
			s.Error(err)
		}
	})
}

// checkServesUnderLoad runs pgbench with 60 clients, and checks that it succeeds and that no health check fails meanwhile.
func checkServesUnderLoad(s *harness.Scenario, primary *cluster.Member, d time.Duration) {
	s.Helper()
	var out bytes.Buffer
	bench := pgbench(s, primary, "-n", "-c", "60", "-j", "4", "-T", fmt.Sprint(int(d.Seconds())))
	bench.Stdout, bench.Stderr = &out, &out
	s.Must(bench.Start())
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
		ctx, cancel := context.WithTimeout(s.Ctx, 5*time.Second)
		response, err := primary.HTTP(ctx, http.MethodGet, "/primary", nil)
		if cancel(); err != nil || response.Code != http.StatusOK {
			s.Errorf("%s: health check %d: %v %d %s", time.Now().UTC().Format("15:04:05.000"), checks, err, response.Code, response.Body)
		}
	}
}

// checkNotStalled checks that no stall is reported for three times the stall timeout.
func checkNotStalled(s *harness.Scenario, primary *cluster.Member) {
	s.Helper()
	postmaster := primary.PostmasterPID()
	s.Must(s.Holds(s.Ctx, 3*harness.StallTimeout, "no stall", func(ctx context.Context) (bool, string) {
		why := primary.Why(ctx)
		return primary.PostmasterPID() == postmaster && !strings.Contains(why, "server_stalled"), why
	}))
}
