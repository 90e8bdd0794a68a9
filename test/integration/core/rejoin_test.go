//go:build integration

package core

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestRejoin_DivergedPrimary checks that a diverged former primary rejoins. An asynchronous cluster may lose rows that
// exist only on the old primary, but the loss must be reported.
func TestRejoin_DivergedPrimary(t *testing.T) {
	t.Parallel()
	s := harness.New(t, harness.DivergingOptions())
	s.Step("pg_rewind, with the diverged WAL reported and saved", func(s *harness.Scenario) {
		l := s.Diverge()
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the new leader to have a slot for the old one",
			func(ctx context.Context) (bool, string) {
				slots, err := l.Successor.SQL(ctx, "SELECT string_agg(slot_name, ',') FROM pg_replication_slots")
				return err == nil && slices.Contains(strings.Split(slots, ","), l.Old.Name), fmt.Sprint(slots, err)
			}))
		s.Must(l.Old.PowerOn(s.Ctx))
		s.WaitStable()
		s.CheckRejoined(l)
		if !l.Old.Reported(cluster.JobCompleted("rewind")) || l.Old.Reported(cluster.JobStarted("clone")) {
			s.Errorf("%s did not rejoin with pg_rewind only\n%s", l.Old.Name, s.Dump(s.Ctx))
		}
		checkDivergedWAL(s, l)
	})
	s.Step("clone after pg_rewind crashes midway", func(s *harness.Scenario) {
		l := s.Diverge()
		s.Must(l.Old.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["bin_dir"] = crashingRewind(s, l.Old)
		}))
		s.Must(l.Old.PowerOn(s.Ctx))
		s.WaitStable()
		s.CheckRejoined(l)
		log, err := os.ReadFile(l.Old.LogFile())
		s.Must(err)
		_, after, died := strings.Cut(string(log), "died after its first write")
		if next := regexp.MustCompile(`job started.*`).FindString(after); !died || !strings.Contains(next, `"clone"`) {
			s.Errorf("pg_rewind crashed: %t; want a clone as the next job, got: %s", died, next) // a start would be wrong here
		}
		// Check the log, because the directory may already have been pruned in favor of the diverged WAL.
		if !l.Old.Logged("moved the old data directory", "-nothing-lost") {
			s.Errorf("%s did not preserve the partially rewound data directory", l.Old.Name)
		}
	})
}

// crashingRewind creates a binary directory in which pg_rewind prints the real program's last message before its first
// write, corrupts the data directory and kills itself.
func crashingRewind(s *harness.Scenario, m *cluster.Member) string {
	s.Helper()
	dir := s.FailingRewind(m)
	s.ReplaceRewind(dir, fmt.Sprintf(`echo 'pg_rewind: need to copy 99 MB (total source directory size is 99 MB)' >&2
touch %[1]s/half-rewound
: > %[1]s/global/pg_filenode.map
echo 'pg_rewind: died after its first write' >&2
kill -9 $$
`, m.DataDir()))
	return dir
}

// checkDivergedWAL checks that the reported loss matches the clients' records and that pg_waldump can read the saved
// WAL.
func checkDivergedWAL(s *harness.Scenario, l harness.Divergence) {
	s.Helper()
	log, err := os.ReadFile(l.Old.LogFile())
	s.Must(err)
	output := regexp.MustCompile(`saved diverged WAL.*"lost_transactions": ?(\d+)`).FindSubmatch(log)
	if output == nil {
		s.Fatalf("%s did not log the lost transactions and the saved WAL\n%s", l.Old.Name, s.Dump(s.Ctx))
	}
	n, err := strconv.Atoi(string(output[1]))
	s.Must(err)
	if n < len(l.Rows) || n > len(l.Rows)+l.Unknown {
		s.Errorf("%d transactions were reported as lost; clients lost %d, and %d have an unknown outcome", n,
			len(l.Rows), l.Unknown)
	}
	checkLossReported(s, l.Old, n)
	readme, err := filepath.Glob(filepath.Join(l.Old.StateDir(), "preserved", "*-rewound-wal-*", "README"))
	if err != nil || len(readme) != 1 {
		s.Fatalf("want one README for the saved WAL, got %q, %v", readme, err)
	}
	text, err := os.ReadFile(readme[0])
	s.Must(err)
	var dump strings.Builder
	for _, command := range regexp.MustCompile(`(?m)^ +(\S*pg_waldump .*)$`).FindAllSubmatch(text, -1) {
		// pg_waldump always fails at the end of the WAL.
		out, _ := exec.Command("/bin/sh", "-c", string(command[1])).Output()
		dump.Write(out)
	}
	committed := map[string]bool{}
	for _, m := range regexp.MustCompile(`tx: +(\d+),.*desc: COMMIT`).FindAllStringSubmatch(dump.String(), -1) {
		committed[m[1]] = true
	}
	for id, xid := range l.Xids {
		if !committed[xid] {
			s.Errorf("UNSAFE: row %d was lost, but its transaction %s is not in the saved WAL", id, xid)
		}
	}
	if len(committed) != n || len(l.Xids) < 20 {
		s.Errorf("the saved WAL contains %d commits, %d were reported as lost, %d were checked", len(committed), n,
			len(l.Xids))
	}
}
