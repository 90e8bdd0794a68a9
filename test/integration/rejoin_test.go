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

// TestADivergedPrimaryComesBack: rows that only the old primary has are an asynchronous cluster's
// accepted loss, but not a silent one.
func TestADivergedPrimaryComesBack(t *testing.T) {
	t.Parallel()
	// Without autovacuum nobody but the clients commits anything.
	s := begin(t, cluster.Options{Network: cluster.Namespaces, TTL: 4 * time.Second, Parameters: map[string]any{"autovacuum": "off"}})
	s.chapter("by pg_rewind, and says and keeps what was lost", func(s *story) {
		l := s.diverge()
		s.ok(s.WaitFor(s.ctx, noticeTime, "the new leader to keep its log for the old one", func(ctx context.Context) (bool, string) {
			slots, err := l.successor.SQL(ctx, "SELECT string_agg(slot_name, ',') FROM pg_replication_slots")
			return err == nil && slices.Contains(strings.Split(slots, ","), l.old.Name), fmt.Sprint(slots, err)
		}))
		s.ok(l.old.Start())
		s.settle()
		s.follows(l)
		if !l.old.Logged("job done", `"rewind"`) || l.old.Logged("job started", `"clone"`) {
			s.Errorf("%s did not come back by a rewind alone\n%s", l.old.Name, s.Dump(s.ctx))
		}
		s.keptWAL(l)
	})
	s.chapter("by a clone, where pg_rewind cannot", func(s *story) {
		l := s.diverge()
		s.ok(l.old.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["bin_dir"] = s.withoutRewind(l.old)
		}))
		s.ok(l.old.Start())
		s.settle()
		s.follows(l)
		if !l.old.Logged("job failed", `"rewind"`) || !l.old.Logged("job done", `"clone"`) {
			s.Errorf("%s did not come back by a clone after a failed rewind", l.old.Name)
		}
	})
	s.chapter("by a clone, after pg_rewind died over its work", func(s *story) {
		l := s.diverge()
		s.ok(l.old.Reconfigure(func(config map[string]any) {
			config["postgresql"].(map[string]any)["bin_dir"] = s.dyingRewind(l.old)
		}))
		s.ok(l.old.Start())
		s.settle()
		s.follows(l)
		log, err := os.ReadFile(l.old.LogFile())
		s.ok(err)
		_, after, died := strings.Cut(string(log), "died after its first write")
		if next := regexp.MustCompile(`job started.*`).FindString(after); !died || !strings.Contains(next, `"clone"`) {
			s.Errorf("after half a rewind (%t) came: %s", died, next) // a start, for instance
		}
		// It may be gone by now: of what is kept, the log that nobody else has counts for more.
		if !l.old.Logged("data directory moved aside", "-nothing-lost") {
			s.Errorf("%s did not move the half-rewound directory aside", l.old.Name)
		}
	})
}

// TestAStandbyThatWasOutrunComesBack: without a slot the leader removes what an absent standby needs next. Nothing
// is lost, but the standby would ask for it for ever.
func TestAStandbyThatWasOutrunComesBack(t *testing.T) {
	t.Parallel()
	s := begin(t, cluster.Options{TTL: 4 * time.Second, Parameters: map[string]any{"wal_keep_size": 0}})
	s.chapter("by a clone", func(s *story) {
		s.patch(map[string]any{"member_slots_ttl": 0})
		primary := s.settle()
		absent := s.Others(primary)[0]
		s.ok(absent.PowerOff(s.ctx))
		last, err := primary.SQL(s.ctx, "SELECT pg_walfile_name(pg_logical_emit_message(false, 'x', 'y'))") // the segment of its end
		s.ok(err)
		s.ok(s.WaitFor(s.ctx, healTime, "the leader to remove its log", func(ctx context.Context) (bool, string) {
			for _, sql := range []string{"SELECT pg_logical_emit_message(false, 'x', 'y')", "SELECT pg_switch_wal()", "CHECKPOINT"} {
				if _, err := primary.SQL(ctx, sql); err != nil {
					return false, err.Error()
				}
			}
			kept, err := primary.SQL(ctx, fmt.Sprintf("SELECT count(*) FROM pg_ls_waldir() WHERE name <= '%s'", last))
			return err == nil && kept == "0", fmt.Sprint(kept, err)
		}))
		s.ok(absent.PowerOn(s.ctx))
		s.settle()
		if !absent.Logged("history compared", "has removed the WAL") || !absent.Logged("job done", `"clone"`) {
			s.Errorf("%s did not find out why it does not stream\n%s", absent.Name, s.Dump(s.ctx))
		}
	})
}

// withoutRewind makes a directory with PostgreSQL's programs in which pg_rewind fails.
func (s *story) withoutRewind(m *cluster.Member) string {
	s.Helper()
	dir := filepath.Join(m.Dir(), "bin")
	s.ok(os.MkdirAll(dir, 0o755))
	programs, err := os.ReadDir(s.Options.PostgresBin)
	s.ok(err)
	for _, p := range programs {
		if p.Name() != "pg_rewind" {
			s.ok(os.Symlink(filepath.Join(s.Options.PostgresBin, p.Name()), filepath.Join(dir, p.Name())))
		}
	}
	s.replaceRewind(dir, "echo 'pg_rewind: error: told to fail by the test' >&2\nexit 1\n")
	return dir
}

func (s *story) replaceRewind(dir, script string) {
	s.Helper()
	s.ok(pgtest.WriteProgram(filepath.Join(dir, "pg_rewind"), []byte("#!/bin/sh\n"+script)))
}

// dyingRewind is such a directory in which pg_rewind says what the real one says before its first write,
// makes a mess of the data directory, and dies.
func (s *story) dyingRewind(m *cluster.Member) string {
	s.Helper()
	dir := s.withoutRewind(m)
	s.replaceRewind(dir, fmt.Sprintf(`echo 'pg_rewind: need to copy 99 MB (total source directory size is 99 MB)' >&2
touch %[1]s/half-rewound
: > %[1]s/global/pg_filenode.map
echo 'pg_rewind: died after its first write' >&2
kill -9 $$
`, m.DataDir()))
	return dir
}

// loss is what an old primary has and nobody else.
type loss struct {
	old, successor *cluster.Member
	rows           []int64          // acknowledged
	unknown        int              // how many more the client does not know the outcome of
	xids           map[int64]string // of some of the rows, the transactions that made them
}

// diverge makes a primary acknowledge rows that no standby gets, and takes its power.
func (s *story) diverge() loss {
	s.Helper()
	l := loss{old: s.settle(), xids: map[int64]string{}}
	w := s.load(cluster.WriterOptions{DSN: l.old.DSN()})
	s.ok(w.WaitAcks(s.ctx, 20, noticeTime))
	// Rows from here on stay with the old primary.
	s.ok(l.old.Partition(s.ctx, cluster.FromMembers))
	s.ok(w.WaitAcks(s.ctx, 25, noticeTime))
	made, err := l.old.SQL(s.ctx, "SELECT string_agg(id || ' ' || xmin, ',') FROM ledger")
	s.ok(err)
	s.ok(l.old.PowerOff(s.ctx))
	l.unknown = w.Stop().Unknown
	l.successor, err = s.WaitPrimary(s.ctx, promoteTime, l.old)
	s.ok(err)
	s.ok(l.old.Heal(s.ctx)) // sooner, the kernel, which has kept its power, would still send what the dead server left it
	l.rows, err = s.Verify(s.ctx, l.successor, w.Ledger)
	s.ok(err)
	if len(l.rows) < 20 {
		s.Fatalf("no divergence: only %d rows are missing on %s", len(l.rows), l.successor.Name)
	}
	for row := range strings.SplitSeq(made, ",") {
		var id int64
		var xid string
		_, err := fmt.Sscan(row, &id, &xid)
		s.ok(err)
		if slices.Contains(l.rows, id) {
			l.xids[id] = xid
		}
	}
	return l
}

// keptWAL checks that the loss was reported as the clients know it, and that its WAL can be read.
func (s *story) keptWAL(l loss) {
	s.Helper()
	log, err := os.ReadFile(l.old.LogFile())
	s.ok(err)
	said := regexp.MustCompile(`the WAL of what is lost is kept.*"lost_transactions": ?(\d+)`).FindSubmatch(log)
	if said == nil {
		s.Fatalf("the log of %s does not say what was lost and kept\n%s", l.old.Name, s.Dump(s.ctx))
	}
	n, err := strconv.Atoi(string(said[1]))
	s.ok(err)
	if n < len(l.rows) || n > len(l.rows)+l.unknown {
		s.Errorf("%d transactions were reported as lost; clients miss %d, and do not know of %d", n, len(l.rows), l.unknown)
	}
	readme, err := filepath.Glob(filepath.Join(l.old.StateDir(), "preserved", "*-rewound-wal-*", "README"))
	if err != nil || len(readme) != 1 {
		s.Fatalf("kept WAL: %q, %v", readme, err)
	}
	text, err := os.ReadFile(readme[0])
	s.ok(err)
	var dump strings.Builder
	for _, command := range regexp.MustCompile(`(?m)^ +(pg_waldump .*)$`).FindAllSubmatch(text, -1) {
		// It ends with an error where the log ends.
		out, _ := exec.Command("/bin/sh", "-c", s.Options.PostgresBin+"/"+string(command[1])).Output()
		dump.Write(out)
	}
	committed := map[string]bool{}
	for _, m := range regexp.MustCompile(`tx: +(\d+),.*desc: COMMIT`).FindAllStringSubmatch(dump.String(), -1) {
		committed[m[1]] = true
	}
	for id, xid := range l.xids {
		if !committed[xid] {
			s.Errorf("row %d was lost, and its transaction %s is not in the WAL that was kept", id, xid)
		}
	}
	if len(committed) != n || len(l.xids) < 20 {
		s.Errorf("%d commits are in the WAL that was kept, %d were reported as lost, %d looked for", len(committed), n, len(l.xids))
	}
}

// follows checks that the member streams and has the successor's rows, not its own.
func (s *story) follows(l loss) {
	s.Helper()
	s.Logf("%d acknowledged rows were on %s alone", len(l.rows), l.old.Name)
	var last [2]string
	s.ok(s.WaitFor(s.ctx, noticeTime, "equal tables", func(ctx context.Context) (bool, string) {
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
