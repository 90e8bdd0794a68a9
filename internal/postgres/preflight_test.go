package postgres

import (
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// CanClone must report the cause of a failing base backup before any data is removed.
func TestCanClone_PredictsFailures(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a", func(o *Options) { o.Name = "a" })
	senders, slots := 3, 4
	a.pm.Stop()
	p := a.parameters()
	p["max_wal_senders"], p["max_replication_slots"] = fmt.Sprint(senders), fmt.Sprint(slots)
	a.configure(ConfigSpec{Parameters: p})
	a.launch()

	older, picky := filepath.Join(pgtest.Dir(t), "postgres"), filepath.Join(pgtest.Dir(t), "pg_basebackup")
	foreign := pgtest.Dir(t)
	for path, text := range map[string]string{
		older: "#!/bin/sh\necho 'postgres (PostgreSQL) 13.9'\n", filepath.Join(foreign, "precious"): "x",
		picky: "#!/bin/sh\necho 'pg_basebackup (PostgreSQL) 15.1'\n[ \"$1\" = --version ]\n",
	} {
		if err := pgtest.WriteProgram(path, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	hold := func(n int) func(*testing.T, *node) {
		return func(t *testing.T, b *node) {
			conns, err := b.Sources.openReplicationConns(t.Context(), a.source(), n, false)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { releaseConns(t, a, conns) })
		}
	}
	fill := func(names ...string) func(*testing.T, *node) {
		return func(t *testing.T, _ *node) {
			for _, name := range names {
				a.sql("SELECT pg_create_physical_replication_slot('" + name + "', true)")
			}
			t.Cleanup(func() { a.sql("SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots") })
		}
	}
	for _, tc := range []struct {
		name     string
		change   func(*Options)
		before   func(*testing.T, *node)
		options  []Option
		streams  bool
		slot     string
		wantText string // empty if the clone is possible
	}{
		{name: "no problem"},
		{name: "a wrong password", change: func(o *Options) { o.Replication.Password = "wrong" }, wantText: "password"},
		{name: "role without REPLICATION", change: func(o *Options) { o.Replication = o.Rewind }, wantText: "REPLICATION attribute"},
		{name: "managed option is ignored", options: []Option{{Name: "pgdata", Value: "/x"}}},
		{
			name:     "options that the program refuses",
			change:   func(o *Options) { o.BinNames = map[string]string{"pg_basebackup": picky} },
			wantText: "check postgresql.basebackup",
		},
		{
			name:     "binaries of a different version",
			change:   func(o *Options) { o.BinNames = map[string]string{"postgres": older} },
			wantText: "the local version is 13",
		},
		{
			name: "no such program", change: func(o *Options) { o.BinNames = map[string]string{"pg_basebackup": "/nonexistent"} },
			wantText: "no such file",
		},
		{name: "non-empty WAL directory", options: []Option{{Name: "waldir", Value: foreign}}, wantText: "precious"},
		{name: "one connection left", before: hold(senders - 1), wantText: "max_wal_senders"},
		{name: "one connection left, and the standby's will be released", before: hold(senders - 1), streams: true},
		{name: "no connection left", before: hold(senders), streams: true, wantText: "max_wal_senders"},
		{name: "one slot left", before: fill("s1", "s2", "s3")},
		{name: "no slot left", before: fill("s1", "s2", "s3", "s4"), wantText: "max_replication_slots"},
		{name: "no slot left except the member's", before: fill("s1", "s2", "s3", "b"), slot: "b"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			b := newNode(t, "b", func(o *Options) {
				if tc.change != nil {
					tc.change(o)
				}
			})
			if tc.before != nil {
				tc.before(t, b)
			}
			src, err := b.Cloner.CanClone(t.Context(), a.source(), tc.options, tc.streams)
			if (err == nil) != (tc.wantText == "") || err != nil && !strings.Contains(err.Error(), tc.wantText) ||
				src.Slot != tc.slot {
				t.Fatalf("slot %q, %v\nwant slot %q, %q", src.Slot, err, tc.slot, tc.wantText)
			}
			if st, err := b.Data.State(); st != datadir.Missing || err != nil {
				t.Errorf("CanClone changed the data directory: %s, %v", st, err)
			}
			if err != nil {
				return
			}
			// Confirm the prediction with a real base backup.
			if tc.before != nil && !tc.streams {
				if err := b.Cloner.BaseBackup(t.Context(), src, BackupOptions{}, nil); err != nil {
					t.Errorf("CanClone succeeded, but BaseBackup failed: %v", err)
				}
			}
		})
	}
}

// releaseConns closes connections and waits until their WAL senders have exited.
func releaseConns(t *testing.T, n *node, conns []*pgconn.PgConn) {
	closeConns(conns)
	pgtest.Wait(t, "the connections are free again", func() (bool, string) {
		left := n.sql("SELECT count(*) FROM pg_stat_replication")
		return left == "0", left
	})
}

// A configured path may reach this server's directory through a symbolic link.
func TestCheckTargetDirs_RecognizesLinkedPaths(t *testing.T) {
	t.Parallel()
	b := newNode(t, "b")
	b.makeCluster()
	wal, alias := b.relocate("pg_wal"), filepath.Join(pgtest.Dir(t), "alias")
	b.must(os.Symlink(filepath.Dir(wal), alias))
	b.must(os.Remove(filepath.Join(wal, "x")))
	pgtest.MakeFiles(t, wal, "000000010000000000000001")
	b.must(b.Cloner.checkTargetDirs(t.Context(), Source{Host: "127.0.0.1", Port: "1"},
		[]Option{{Name: "waldir", Value: filepath.Join(alias, "pg_wal")}}))
}

// /var/lib/postgresql may be a link to a larger disk. That does not make the directories below it links.
func TestBaseBackup_RepeatsBelowLinkedParent(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newNode(t, "b", func(o *Options) {
		alias := filepath.Join(pgtest.Dir(t), "alias")
		if err := os.Symlink(filepath.Dir(o.DataDir), alias); err != nil {
			t.Fatal(err)
		}
		o.DataDir = filepath.Join(alias, "data")
	})
	for range 2 {
		src, err := b.Cloner.CanClone(t.Context(), a.source(), nil, false)
		b.must(err)
		_, err = b.Data.Preserve("replaced")
		b.must(err)
		b.must(b.Cloner.BaseBackup(t.Context(), src, BackupOptions{}, nil))
	}
	// A link into the data directory is detected through any path.
	b.must(os.Rename(b.Data.Path("pg_wal"), b.Data.Path("wal")))
	b.must(os.Symlink("wal", b.Data.Path("pg_wal")))
	if err := b.Data.CanPreserve(); err == nil || !strings.Contains(err.Error(), "inside the data directory") {
		t.Errorf("%v", err)
	}
}

// CanStart detects startup failures in advance without disturbing the running server.
func TestCanStart_PredictsStartupFailures(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	incarnation := n.sql("SELECT pg_postmaster_start_time()")
	older, silent := filepath.Join(pgtest.Dir(t), "postgres"), filepath.Join(pgtest.Dir(t), "postgres")
	for path, text := range map[string]string{
		older:  "echo 'postgres (PostgreSQL) 13.1'",
		silent: "test \"$1\" != --version || exec " + n.bin("postgres") + " --version",
	} {
		if err := pgtest.WriteProgram(path, []byte("#!/bin/sh\n"+text+"\n")); err != nil {
			t.Fatal(err)
		}
	}
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = taken.Close() }()
	for _, tc := range []struct {
		name       string
		parameters map[string]string
		change     func(*Options)
		wantText   string // empty if the server would start
	}{
		{name: "nothing changed"},
		{name: "existing library", parameters: map[string]string{"shared_preload_libraries": "pg_prewarm"}},
		{
			name: "missing library", parameters: map[string]string{"shared_preload_libraries": "nosuch"},
			wantText: `could not access file "nosuch"`,
		},
		{name: "no certificate", parameters: map[string]string{"ssl": "on"}, wantText: "could not load server certificate"},
		{name: "too much shared memory", parameters: map[string]string{"shared_buffers": "8000GB"}, wantText: "shared_buffers"},
		{
			name:     "binaries of a different version",
			change:   func(o *Options) { o.BinNames = map[string]string{"postgres": older} },
			wantText: "is version 13: point postgresql.bin_dir at version ",
		},
		{name: "binary without output", change: func(o *Options) { o.BinNames = map[string]string{"postgres": silent} }},
		{
			name: "port in use", change: func(o *Options) { o.Port = taken.Addr().(*net.TCPAddr).Port },
			wantText: "address already in use",
		},
		{name: "non-local address", change: func(o *Options) { o.ListenAddresses = "192.0.2.1" }, wantText: "postgresql.listen"},
		{name: "one of two addresses", change: func(o *Options) { o.ListenAddresses = "192.0.2.1,127.0.0.1" }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if n.major() == 14 && tc.parameters != nil { // its trial start only parses the files
				tc.wantText = ""
			}
			opt := n.Options()
			if tc.change != nil {
				tc.change(&opt)
			}
			s, err := New(opt, zaptest.NewLogger(t))
			if err != nil {
				t.Fatal(err)
			}
			p := n.parameters()
			maps.Copy(p, tc.parameters)
			if opt.BinNames == nil {
				if _, err := s.Config.WriteConfig(ConfigSpec{Parameters: p, HBA: testHBA}); err != nil {
					t.Fatal(err)
				}
			}
			if err := s.Checks.CanStart(t.Context()); (err == nil) != (tc.wantText == "") ||
				err != nil && !strings.Contains(err.Error(), tc.wantText) {
				t.Errorf("got %v, want %q", err, tc.wantText)
			}
		})
	}
	if now := n.sql("SELECT pg_postmaster_start_time()"); now != incarnation {
		t.Errorf("the server restarted: start time %s, was %s", now, incarnation)
	}
	if left, err := os.ReadDir(filepath.Join(n.opt.StateDir, "trial")); !os.IsNotExist(err) {
		t.Errorf("left behind: %v, %v", left, err)
	}
	b := newNode(t, "b")
	b.must(b.Cloner.BaseBackup(t.Context(), n.source(), BackupOptions{}, nil))
	b.must(b.Rewinder.CanRewind(t.Context(), Source{Host: "127.0.0.1", Port: strconv.Itoa(n.Options().Port)}, true))
	n.sql("REVOKE EXECUTE ON FUNCTION pg_read_binary_file(text) FROM rewinder")
	if err := b.Rewinder.CanRewind(t.Context(), n.source(), true); err == nil ||
		!strings.Contains(err.Error(), "pg_read_binary_file(text)") || Classify(err) != ClassRefused {
		t.Errorf("rewind role without a privilege: %v", err)
	}
}
