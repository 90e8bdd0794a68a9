package postgres

import (
	"errors"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func TestBaseBackup_ReportsFullDisk(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newNode(t, "b")
	pgtest.MountTmpfs(t, b.opt.DataDir, "12m")
	err := b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{}, nil)
	var h *proc.ExitError
	if !errors.As(err, &h) || h.Kind != proc.FailureDiskFull {
		t.Fatalf("%v", err)
	}
	if st, err := b.Data.State(); st != datadir.Partial && st != datadir.Empty || err != nil {
		t.Errorf("%s, %v", st, err)
	}
}

func TestInitDB_FullDiskLeavesNoCluster(t *testing.T) {
	t.Parallel()
	n := newNode(t, "n", func(o *Options) { o.BinDir = pgtest.Installed(t) })
	pgtest.MountTmpfs(t, n.opt.DataDir, "6m")
	err := n.Bootstrap.InitDB(t.Context(), nil, nil)
	var h *proc.ExitError
	if !errors.As(err, &h) || h.Kind != proc.FailureDiskFull {
		t.Fatalf("%v", err)
	}
	if st, err := n.Data.State(); st == datadir.Cluster || err != nil {
		t.Errorf("%s, %v", st, err)
	}
}

func (n *node) wantLeftover(t *testing.T, want bool) {
	t.Helper()
	if got, err := n.Data.IsLeftover(); got != want || err != nil {
		t.Errorf("IsLeftover() = %t, %v; want %t", got, err, want)
	}
}

// A backup that was restored after the marker was written must not be treated as a leftover.
func TestIsLeftover_FalseForRestoredBackup(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	b := newNode(t, "b")
	b.wantLeftover(t, false)
	copied := func(options ...Option) datadir.Marker {
		t.Helper()
		var mark *datadir.Marker
		err := b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{Options: options},
			func(int64, int64) { mark, _ = b.Data.Unfinished() })
		if err != nil || mark == nil {
			t.Fatalf("marker %v, %v", mark, err)
		}
		return *mark
	}
	first := copied(Option{Name: "label", Value: "nightly"})
	b.wantLeftover(t, false)
	if err := b.Data.Begin(first); err != nil { // simulate a crash before the marker was removed
		t.Fatal(err)
	}
	b.wantLeftover(t, true)
	if err := b.Data.Clear(); err != nil {
		t.Fatal(err)
	}
	copied() // from the first marker's point of view, this is an unrelated backup
	if err := b.Data.Begin(first); err != nil {
		t.Fatal(err)
	}
	b.wantLeftover(t, false)
	c, err := b.Data.Control()
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		system uint64
		want   bool
		state  datadir.State
	}{{c.SystemID, true, datadir.Partial}, {c.SystemID + 1, false, datadir.Cluster}, {0, false, datadir.Partial}} {
		if err := b.Data.RestoreMarker(&datadir.Marker{
			Operation: "initdb", Started: time.Now(), SystemID: tc.system,
		}); err != nil {
			t.Fatal(err)
		}
		b.wantLeftover(t, tc.want) // a cluster created externally has a different system identifier
		if st, err := b.Data.State(); st != tc.state || err != nil {
			t.Errorf("system %d: %s, %v", tc.system, st, err)
		}
	}
}

func (n *node) wantState(t *testing.T, want datadir.State) {
	t.Helper()
	if st, err := n.Data.State(); st != want || err != nil {
		t.Errorf("%s, %v; want %s", st, err, want)
	}
}

// makeCluster creates placeholders for the files by which a cluster is recognized.
func (n *node) makeCluster() {
	pgtest.MakeFiles(n.t, n.opt.DataDir, "PG_VERSION", "global/pg_control", "base/1", "pg_wal/x", "pg_tblspc/",
		"pg_hba.conf")
}
