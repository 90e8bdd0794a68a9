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
		n.t.Fatalf("data identity %q, %v", id, err)
	}
	return id
}

// identities remembers every identity, because none may come back.
type identities map[string]string

func (seen identities) wantNew(t *testing.T, id, after string) {
	t.Helper()
	if was := seen[id]; was != "" {
		t.Fatalf("%s: the identity is that of before, %s", after, was)
	}
	seen[id] = after
}

// One pair of servers goes through everything that may happen to a copy of the data.
func TestDataIDNamesThisVeryCopyOfTheData(t *testing.T) {
	t.Parallel()
	seen := identities{}
	a := newPrimary(t, "a")
	id := a.dataID()
	seen.wantNew(t, id, "first")
	same := func(after string) {
		t.Helper()
		if got := a.dataID(); got != id {
			t.Fatalf("%s: identity %s, was %s", after, got, id)
		}
	}
	same("asked again")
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
		t.Fatalf("a restart of the agent: identity %s, %v; was %s", got, err, id)
	}

	b := newNode(t, "b")
	if err := b.BaseBackup(t.Context(), a.source(), BackupOptions{}, nil); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(b.Data.Path(datadir.IDFile)); err != nil || string(text) != id+"\n" {
		t.Fatalf("the clone does not hold the source's marker, so this test shows nothing: %q, %v", text, err)
	}
	seen.wantNew(t, b.dataID(), "clone")
	same("being cloned")

	a.pm.Stop()
	same("a stop")
	a.tamper(seen)
}

// tamper does to a stopped directory what pgha does not see being done.
func (n *node) tamper(seen identities) {
	t := n.t
	t.Helper()
	n.dataID() // notes the shutdown checkpoint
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
	seen.wantNew(t, n.dataID(), "put back to an earlier state, file by file in place")

	old := n.opt.DataDir + ".old"
	pgtest.Run(t, "mv", n.opt.DataDir, old)
	pgtest.Run(t, "cp", "-a", old, n.opt.DataDir)
	seen.wantNew(t, n.dataID(), "copied by hand")

	if err := os.WriteFile(n.Data.Path(datadir.IDFile), []byte("SOMEBODYELSES\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	seen.wantNew(t, n.dataID(), "rewound by hand, which brings the source's marker")
	if err := os.Remove(n.Data.Path(datadir.IDFile)); err != nil {
		t.Fatal(err)
	}
	seen.wantNew(t, n.dataID(), "restored by hand from a backup without a marker")

	path, err := n.Data.Preserve("test")
	if err != nil {
		t.Fatal(err)
	}
	if id, err := n.Data.ID(); !errors.Is(err, datadir.ErrWrongState) {
		t.Fatalf("nothing is there: %q, %v", id, err)
	}
	pgtest.Run(t, "mv", path, n.opt.DataDir)
	seen.wantNew(t, n.dataID(), "moved aside and back")
	if err := n.Data.Clear(); err != nil {
		t.Fatal(err)
	}
	n.initDB()
	seen.wantNew(t, n.dataID(), "made anew")
}
