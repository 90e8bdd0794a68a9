package postgres

import (
	"errors"
	"os"
	"testing"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func (n *node) dataID() string {
	n.t.Helper()
	id, err := n.Data.ID()
	if err != nil || id == "" {
		n.t.Fatalf("data ID %q, %v", id, err)
	}
	return id
}

// identities records every data ID, because none may be reused.
type identities map[string]string

func (seen identities) wantNew(t *testing.T, id, after string) {
	t.Helper()
	if was := seen[id]; was != "" {
		t.Fatalf("%s: the data ID was already seen after %s", after, was)
	}
	seen[id] = after
}

// One pair of servers goes through every event that can affect a data directory.
func TestDataID_ChangesOnlyWhenDataIsReplaced(t *testing.T) {
	t.Parallel()
	seen := identities{}
	a := newPrimary(t, "a")
	id := a.dataID()
	seen.wantNew(t, id, "first")
	same := func(after string) {
		t.Helper()
		if got := a.dataID(); got != id {
			t.Fatalf("%s: data ID %s, want %s", after, got, id)
		}
	}
	same("a second call")
	if err := a.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	same("a checkpoint")
	a.pm.Crash()
	same("a crash")
	a.launch()
	same("a restart of the server")
	again, err := New(a.Options(), zaptest.NewLogger(t))
	if err != nil {
		t.Fatal(err)
	}
	if got, err := again.Data.ID(); got != id || err != nil {
		t.Fatalf("agent restart: data ID %s, %v; want %s", got, err, id)
	}

	b := newNode(t, "b")
	if err := b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{}, nil); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(b.Data.Path(datadir.IDFile)); err != nil || string(text) != id+"\n" {
		t.Fatalf("test precondition failed: the clone lacks the source's ID file: %q, %v", text, err)
	}
	seen.wantNew(t, b.dataID(), "clone")
	same("being cloned")

	a.pm.Stop()
	same("a stop")
	a.tamper(seen)
}

// tamper modifies a stopped data directory outside pgha.
func (n *node) tamper(seen identities) {
	t := n.t
	t.Helper()
	n.dataID() // records the shutdown checkpoint
	control, err := os.ReadFile(n.Data.Path("global", "pg_control"))
	if err != nil {
		t.Fatal(err)
	}
	n.launch()
	if err := n.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	n.dataID()
	n.pm.Stop()
	if err := os.WriteFile(n.Data.Path("global", "pg_control"), control, 0o600); err != nil {
		t.Fatal(err)
	}
	seen.wantNew(t, n.dataID(), "reverted in place to an earlier state")

	old := n.opt.DataDir + ".old"
	pgtest.Run(t, "mv", n.opt.DataDir, old)
	pgtest.Run(t, "cp", "-a", old, n.opt.DataDir)
	seen.wantNew(t, n.dataID(), "copied manually")

	if err := os.WriteFile(n.Data.Path(datadir.IDFile), []byte("SOMEBODYELSES\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	seen.wantNew(t, n.dataID(), "rewound manually, with the source's ID file")
	if err := os.Remove(n.Data.Path(datadir.IDFile)); err != nil {
		t.Fatal(err)
	}
	seen.wantNew(t, n.dataID(), "restored manually, without an ID file")

	path, err := n.Data.Preserve("test")
	if err != nil {
		t.Fatal(err)
	}
	if id, err := n.Data.ID(); !errors.Is(err, datadir.ErrWrongState) {
		t.Fatalf("missing data directory: %q, %v", id, err)
	}
	pgtest.Run(t, "mv", path, n.opt.DataDir)
	seen.wantNew(t, n.dataID(), "preserved and moved back")
	if err := n.Data.Clear(); err != nil {
		t.Fatal(err)
	}
	n.initDB()
	seen.wantNew(t, n.dataID(), "reinitialized")
}
