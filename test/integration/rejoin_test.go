//go:build integration

package integration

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
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

// TestRejoin_DivergedPrimary checks that a diverged former primary rejoins. An asynchronous cluster may lose rows that
// exist only on the old primary, but the loss must be reported.
func TestRejoin_DivergedPrimary(t *testing.T) {
	t.Parallel()
	s := newScenario(t, divergingOptions())
	s.step("pg_rewind, with the diverged WAL reported and saved", func(s *scenario) {
		l := s.diverge()
		s.must(s.WaitFor(s.ctx, shortTimeout, "the new leader to have a slot for the old one",
			func(ctx context.Context) (bool, string) {
				slots, err := l.successor.SQL(ctx, "SELECT string_agg(slot_name, ',') FROM pg_replication_slots")
				return err == nil && slices.Contains(strings.Split(slots, ","), l.old.Name), fmt.Sprint(slots, err)
			}))
		s.must(l.old.PowerOn(s.ctx))
		s.waitStable()
		s.checkRejoined(l)
		if !l.old.Reported(cluster.JobCompleted("rewind")) || l.old.Reported(cluster.JobStarted("clone")) {
			s.Errorf("%s did not rejoin with pg_rewind only\n%s", l.old.Name, s.Dump(s.ctx))
		}
		s.checkDivergedWAL(l)
	})
	s.step("clone after pg_rewind crashes midway", func(s *scenario) {
		l := s.diverge()
		s.must(l.old.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["bin_dir"] = s.crashingRewind(l.old)
		}))
		s.must(l.old.PowerOn(s.ctx))
		s.waitStable()
		s.checkRejoined(l)
		log, err := os.ReadFile(l.old.LogFile())
		s.must(err)
		_, after, died := strings.Cut(string(log), "died after its first write")
		if next := regexp.MustCompile(`job started.*`).FindString(after); !died || !strings.Contains(next, `"clone"`) {
			s.Errorf("pg_rewind crashed: %t; want a clone as the next job, got: %s", died, next) // a start would be wrong here
		}
		// Check the log, because the directory may already have been pruned in favor of the diverged WAL.
		if !l.old.Logged("moved the old data directory", "-nothing-lost") {
			s.Errorf("%s did not preserve the partially rewound data directory", l.old.Name)
		}
	})
}

// cloneAfterWALRemoval removes WAL from the leader that an offline standby without a slot still needs. No data is lost,
// but the standby must be recloned, or it would request the WAL forever.
func cloneAfterWALRemoval(s *scenario) {
	s.patch(map[string]any{"member_slots_ttl": 0})
	primary := s.waitStable()
	absent := s.Others(primary)[0]
	s.must(absent.Stop(s.ctx))
	s.waitSlotDropped(primary, absent.Name)
	// the segment that contains the standby's last record
	last, err := primary.SQLOnce(s.ctx, "SELECT pg_walfile_name(pg_logical_emit_message(false, 'x', 'y'))")
	s.must(err)
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the leader to remove the WAL", func(ctx context.Context) (bool, string) {
		for _, sql := range []string{"SELECT pg_logical_emit_message(false, 'x', 'y')", "SELECT pg_switch_wal()", "CHECKPOINT"} {
			if _, err := primary.SQL(ctx, sql); err != nil {
				return false, err.Error()
			}
		}
		kept, err := primary.SQL(ctx, "SELECT count(*) FROM pg_ls_waldir() WHERE name !~ '[.]' AND name <= '"+last+"'")
		return err == nil && kept == "0", fmt.Sprint(kept, err)
	}))
	s.must(absent.Start())
	s.waitStable()
	if !absent.Logged("compared timelines", "has already removed the WAL") || !absent.Reported(cluster.JobCompleted("clone")) {
		s.Errorf("%s did not detect the missing WAL and reclone\n%s", absent.Name, s.Dump(s.ctx))
	}
}

// failingRewind creates a PostgreSQL binary directory in which pg_rewind always fails.
func (s *scenario) failingRewind(m *cluster.Member) string {
	s.Helper()
	dir := filepath.Join(m.Dir(), "bin")
	s.must(os.MkdirAll(dir, 0o755))
	programs, err := os.ReadDir(s.Options.PostgresBin)
	s.must(err)
	for _, p := range programs {
		if p.Name() != "pg_rewind" {
			s.must(os.Symlink(filepath.Join(s.Options.PostgresBin, p.Name()), filepath.Join(dir, p.Name())))
		}
	}
	s.replaceRewind(dir, "echo 'pg_rewind: error: failure injected by the test' >&2\nexit 1\n")
	return dir
}

func (s *scenario) replaceRewind(dir, script string) {
	s.Helper()
	s.must(pgtest.WriteProgram(filepath.Join(dir, "pg_rewind"), []byte("#!/bin/sh\n"+script)))
}

// crashingRewind creates a binary directory in which pg_rewind prints the real program's last message before its first
// write, corrupts the data directory and kills itself.
func (s *scenario) crashingRewind(m *cluster.Member) string {
	s.Helper()
	dir := s.failingRewind(m)
	s.replaceRewind(dir, fmt.Sprintf(`echo 'pg_rewind: need to copy 99 MB (total source directory size is 99 MB)' >&2
touch %[1]s/half-rewound
: > %[1]s/global/pg_filenode.map
echo 'pg_rewind: died after its first write' >&2
kill -9 $$
`, m.DataDir()))
	return dir
}

// divergence describes the commits that exist only on a former primary.
type divergence struct {
	old, successor *cluster.Member
	rows           []int64          // IDs of the acknowledged rows that were lost
	unknown        int              // number of writes whose outcome the client never learned
	xids           map[int64]string // transaction IDs of some of the lost rows
}

// divergingOptions returns the options that diverge needs. Only an asynchronous primary acknowledges rows that no
// standby has, and its successor waits for the lease to expire.
func divergingOptions() cluster.Options {
	return cluster.Options{
		Network: cluster.Namespaces, Mode: cluster.Asynchronous, TTL: 8 * time.Second,
		Parameters: map[string]any{"autovacuum": "off"}, // so that only the clients commit transactions
	}
}

// addRewindRole is an Options.Config that makes pg_rewind connect as the role rewinder instead of the superuser.
func addRewindRole(_ string, config map[string]any) {
	role := cluster.Section(config, "postgresql", "authentication", "rewind")
	role["username"], role["password"] = "rewinder", "rewind-secret"
}

// diverge makes the primary acknowledge rows that no standby receives, and then powers it off.
func (s *scenario) diverge() divergence {
	s.Helper()
	l := divergence{old: s.waitStable(), xids: map[int64]string{}}
	w := s.startWriter(cluster.WriterOptions{DSN: l.old.DSN()})
	s.must(w.WaitAcks(s.ctx, 20, shortTimeout))
	// From here on, rows exist only on the old primary.
	s.must(l.old.Partition(s.ctx, cluster.FromMembers))
	s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
	rowXIDs, err := l.old.SQLOnce(s.ctx, "SELECT string_agg(id || ' ' || xmin, ',') FROM ledger")
	s.must(err)
	s.must(l.old.Crash(s.ctx))
	l.unknown = w.Stop().Unknown
	l.successor, err = s.WaitPrimary(s.ctx, promoteTimeout, l.old)
	s.must(err)
	s.must(l.old.Heal(s.ctx)) // not earlier: the kernel is still running and would deliver the dead server's buffered WAL
	l.rows, err = s.Verify(s.ctx, l.successor, w.Ledger)
	s.must(err)
	if len(l.rows) < 20 {
		s.Fatalf("no divergence: only %d rows are missing on %s", len(l.rows), l.successor.Name)
	}
	for row := range strings.SplitSeq(rowXIDs, ",") {
		var id int64
		var xid string
		_, err := fmt.Sscan(row, &id, &xid)
		s.must(err)
		if slices.Contains(l.rows, id) {
			l.xids[id] = xid
		}
	}
	return l
}

// checkDivergedWAL checks that the reported loss matches the clients' records and that pg_waldump can read the saved
// WAL.
func (s *scenario) checkDivergedWAL(l divergence) {
	s.Helper()
	log, err := os.ReadFile(l.old.LogFile())
	s.must(err)
	output := regexp.MustCompile(`saved diverged WAL.*"lost_transactions": ?(\d+)`).FindSubmatch(log)
	if output == nil {
		s.Fatalf("%s did not log the lost transactions and the saved WAL\n%s", l.old.Name, s.Dump(s.ctx))
	}
	n, err := strconv.Atoi(string(output[1]))
	s.must(err)
	if n < len(l.rows) || n > len(l.rows)+l.unknown {
		s.Errorf("%d transactions were reported as lost; clients lost %d, and %d have an unknown outcome", n,
			len(l.rows), l.unknown)
	}
	s.checkLossReported(l.old, n)
	readme, err := filepath.Glob(filepath.Join(l.old.StateDir(), "preserved", "*-rewound-wal-*", "README"))
	if err != nil || len(readme) != 1 {
		s.Fatalf("want one README for the saved WAL, got %q, %v", readme, err)
	}
	text, err := os.ReadFile(readme[0])
	s.must(err)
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
	for id, xid := range l.xids {
		if !committed[xid] {
			s.Errorf("row %d was lost, but its transaction %s is not in the saved WAL", id, xid)
		}
	}
	if len(committed) != n || len(l.xids) < 20 {
		s.Errorf("the saved WAL contains %d commits, %d were reported as lost, %d were checked", len(committed), n,
			len(l.xids))
	}
}

// checkRejoined waits until the former primary has the same rows as the new primary.
func (s *scenario) checkRejoined(l divergence) {
	s.Helper()
	s.Logf("%d acknowledged rows existed only on %s", len(l.rows), l.old.Name)
	var last [2]string
	s.must(s.WaitFor(s.ctx, shortTimeout, "the tables to be equal", func(ctx context.Context) (bool, string) {
		for i, m := range []*cluster.Member{l.old, l.successor} {
			count, err := m.SQL(ctx, "SELECT count(*) || ' rows, sum ' || sum(id) FROM ledger")
			if err != nil {
				return false, err.Error()
			}
			last[i] = count
		}
		return last[0] == last[1], fmt.Sprint(last)
	}))
}
