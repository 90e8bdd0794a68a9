package postgres

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// addTablespace creates a tablespace in dir, with a table t of 1000 rows.
func (n *node) addTablespace(dir string) {
	pgtest.MakeFiles(n.t, dir, "./")
	pgtest.Chown(n.t, dir)
	n.sql("CREATE TABLESPACE s LOCATION '" + dir + "'")
	n.sql("CREATE TABLE t TABLESPACE s AS SELECT generate_series(1, 1000) i")
}

func TestBaseBackup_TablespaceInsideDataDirectory(t *testing.T) {
	t.Parallel()
	plain := func(o *Options) { o.DataDir = filepath.Join(filepath.Dir(o.DataDir), "data") } // a location allows no quote
	a, b := newPrimary(t, "a", plain), newNode(t, "b", plain)
	a.addTablespace(a.Data.Path("ts"))
	// Both servers are on one host, so the same path cannot be used.
	options := []Option{{Name: "tablespace-mapping", Value: a.Data.Path("ts") + "=" + b.Data.Path("ts")}}
	preserve := func() error {
		old, err := b.Data.Preserve("replaced")
		links, _ := filepath.Glob(filepath.Join(old, "pg_tblspc", "*"))
		if err == nil && (len(links) != 1 || !sameFile(links[0], filepath.Join(old, "ts"))) {
			t.Errorf("the preserved data does not link to its own tablespace: %q", links)
		}
		return err
	}
	for _, empty := range []func() error{func() error { return nil }, preserve, b.Data.Clear} {
		src, err := b.Cloner.CanClone(t.Context(), a.source(), options, false)
		b.must(err)
		b.must(empty())
		b.must(b.Cloner.BaseBackup(t.Context(), src, BackupOptions{Options: options}, nil))
		b.follow(a)
		b.waitStreaming(a)
		got := b.sql("SELECT (SELECT count(*) FROM t) || pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 's'")
		if want := "1000" + b.Data.Path("ts"); got != want || len(b.Data.InnerTablespaces()) != 1 {
			t.Errorf("got %q, want %q", got, want)
		}
		b.must(b.Data.CheckCopyable(t.Context()))
		b.pm.Stop()
	}
}

func TestBaseBackup_PreservesOldWALDirectory(t *testing.T) {
	t.Parallel()
	a, b := newPrimary(t, "a"), newNode(t, "b")
	o := BackupOptions{Options: []Option{{Name: "waldir", Value: filepath.Join(filepath.Dir(b.opt.DataDir), "wal")}}}
	b.must(b.Cloner.BaseBackup(t.Context(), a.source(), o, nil))
	size := datadir.TreeSize(t.Context(), b.Data.Path("pg_wal"))
	b.must(os.RemoveAll(b.opt.DataDir))
	b.must(os.RemoveAll(b.opt.StateDir))
	b.must(b.Cloner.BaseBackup(t.Context(), a.source(), o, nil))
	kept, err := b.Data.ListPreserved()
	if err != nil || len(kept) != 1 || kept[0].Redundant ||
		datadir.TreeSize(t.Context(), filepath.Join(kept[0].Path, "pg_wal")) != size {
		t.Fatalf("the old WAL was not preserved: %v, %v", kept, err)
	}
	b.must(b.Data.RemovePreserved(kept[0].Path))
	if left, _ := filepath.Glob(o.Options[0].Value + ".*"); len(left) > 0 {
		t.Errorf("the old WAL did not expire: %q", left)
	}
}

func TestInitDB_PreservesOldWALDirectory(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n")
	dir := filepath.Join(filepath.Dir(n.opt.DataDir), "wal")
	pgtest.MakeFiles(t, dir, "000000010000000000000001", "archive_status/")
	pgtest.Chown(t, dir)
	n.initDB(Option{Name: "waldir", Value: dir})
	if kept := n.Data.Orphans(); len(kept) != 1 {
		t.Errorf("preserved %q", kept)
	}
}

// The source accepts replication connections, but the query fails.
func TestPreserveOrphans_MovesNothingIfSourceCannotBeQueried(t *testing.T) {
	t.Parallel()
	a, b := newPrimary(t, "a"), newNode(t, "b")
	dir := filepath.Join(filepath.Dir(b.opt.DataDir), "wal")
	pgtest.MakeFiles(t, dir, "000000010000000000000001", "archive_status/")
	pgtest.Chown(t, dir)
	a.sql("ALTER FUNCTION pg_stat_file(text, boolean) RENAME TO hidden")
	err := b.Cloner.preserveOrphans(t.Context(), a.source(), b.Cloner.targets(nil, []Option{{Name: "waldir", Value: dir}}))
	if left, _ := os.ReadDir(dir); err == nil || !strings.Contains(err.Error(), "could not check whether") || len(left) != 2 {
		t.Errorf("got %v, and %d files are left", err, len(left))
	}
}

// The source's own directories look like leftovers to a member on the same host or storage.
func TestIsOrphan_SparesDirectoriesInUse(t *testing.T) {
	t.Parallel()
	a, b := newPrimary(t, "a"), newNode(t, "b")
	dir := filepath.Join(filepath.Dir(a.opt.DataDir), "space")
	a.addTablespace(dir)
	targets := b.Cloner.targets(b.Cloner.tablespacesOf(t.Context(), a.source()), []Option{{Name: "waldir", Value: a.Data.Path("pg_wal")}})
	if len(targets) != 2 {
		t.Fatalf("targets: %v", targets)
	}
	for _, target := range targets {
		if shared, err := b.Cloner.sharesWith(t.Context(), a.source(), target); datadir.IsOrphan(target.Target, a.major()) || !shared {
			t.Errorf("%s is not recognized as in use: %v", target.Path, err)
		}
	}
	if err := b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{}, nil); err == nil || a.sql("SELECT count(*) FROM t") != "1000" {
		t.Errorf("the source's tablespace was replaced: %v", err)
	}
}

func TestRemoveStaleLock_OnlyIfUnused(t *testing.T) {
	t.Parallel()
	n, other := newPrimary(t, "n"), newPrimary(t, "other")
	pm, err := n.Data.ReadPIDFile()
	n.must(err)
	n.pm.Stop()
	// A process of the same user that is not this server.
	reused, err := other.Data.ReadPIDFile()
	n.must(err)
	socket := filepath.Join(pm.SocketDir, ".s.PGSQL."+pm.Port)
	removes := func(path, content string) bool {
		old := time.Now().Add(-time.Minute)
		n.must(n.Data.WriteFile(path, []byte(content), 0o600))
		n.must(os.Chtimes(path, old, old))
		bin, args, env := n.Config.StartArgs()
		cmd := exec.CommandContext(t.Context(), bin, args...)
		cmd.Env, cmd.Dir, cmd.SysProcAttr = env, "/", &syscall.SysProcAttr{Credential: pgtest.Credential(t)}
		out, _ := cmd.CombinedOutput()
		if !strings.Contains(string(out), "lock file") {
			t.Fatalf("%q did not prevent the start: %s", content, out)
		}
		return n.Processes.RemoveStaleLock(t.Context(), startFailure(string(out), ""))
	}
	for _, path := range []string{socket + ".lock", n.Data.Path("postmaster.pid")} {
		for _, content := range []string{"", "\x00\x00\x00", fmt.Sprintf("%d\n%s\n", reused.PID, n.opt.DataDir), fmt.Sprintf("-%d\n", reused.PID)} {
			if !removes(path, content) {
				t.Fatalf("%s with %q was not removed", path, content)
			}
		}
	}
	if removes(socket+".lock", fmt.Sprintf("%d\n%s\n", reused.PID, other.opt.DataDir)) {
		t.Error("the lock file of another server was removed")
	}
	l, err := net.Listen("unix", socket)
	n.must(err)
	defer l.Close()
	if removes(socket+".lock", "") {
		t.Error("the lock file of a socket in use was removed")
	}
}

func TestCloneCapacity_ReportsExhaustedSlots(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	for _, want := range []int{0, 1} {
		n.must(n.Status.withConn(t.Context(), func(conn *pgx.Conn) error {
			found, err := cloneCapacity(t.Context(), conn)
			if len(found) != want {
				t.Errorf("got %v, want %d problems", found, want)
			}
			return err
		}))
		n.sql("SELECT count(pg_create_physical_replication_slot('s' || i)) FROM generate_series(1, " +
			"current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots)) i")
	}
}

// A standby that took such a record for new WAL would request the removed WAL forever instead of being cloned.
func TestContinues_IgnoresOldRecordInRecycledFile(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	n.sql("SELECT pg_switch_wal()") // keeps the next records within one page
	n.pm.Stop()
	c, err := n.Data.Control()
	n.must(err)
	end, err := n.WAL.ShutdownCheckpointEnd(c)
	n.must(err)
	r, err := n.WAL.readWAL(1, nil)
	n.must(err)
	last, err := r.Record(c.Checkpoint)
	n.must(err)
	before, err := r.Record(last.Prev)
	n.must(err)
	old, err := r.Bytes(last.Start, end)
	n.must(err)
	f, err := os.OpenFile(n.walFile(1, end), os.O_WRONLY, 0)
	n.must(err)
	defer f.Close()
	_, err = f.WriteAt(old, int64(end)%int64(c.WALSegmentSize))
	n.must(err)
	r, err = n.WAL.readWAL(1, nil)
	n.must(err)
	if _, err := r.Record(end); err != nil {
		t.Fatalf("the old record is not valid: %v", err)
	}
	if !r.Continues(before.End) || r.Continues(end) {
		t.Errorf("continues before the checkpoint: %t, after it: %t", r.Continues(before.End), r.Continues(end))
	}
}
