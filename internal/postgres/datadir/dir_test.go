package datadir

import (
	"os"
	"path/filepath"
	"testing"

	"go.uber.org/zap/zaptest"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestMain(m *testing.M) { pgtest.Main(m) }

// fixture is a Dir under test.
type fixture struct {
	*Dir
	t *testing.T
}

// newFixture returns a fixture whose data directory does not exist yet.
func newFixture(t *testing.T) *fixture {
	t.Helper()
	return fixtureAt(t, filepath.Join(pgtest.Dir(t), "Bob's data"))
}

func fixtureAt(t *testing.T, path string) *fixture {
	t.Helper()
	return &fixture{Dir: New(path, path+".pgha", pgtest.Credential(t), zaptest.NewLogger(t)), t: t}
}

func TestDir_TwoDirectoriesAreIndependent(t *testing.T) {
	a, b := newFixture(t), newFixture(t)
	a.makeCluster()
	b.makeCluster()
	a.must(a.Begin(Marker{Operation: "rewind"}))
	a.wantState(t, Partial)
	b.wantState(t, Cluster)
	b.must(b.Clear())
	a.wantState(t, Partial)
	b.wantState(t, Empty)
}

var clusterFiles = []string{"PG_VERSION", "global/pg_control", "base/", "pg_wal/x", "pg_tblspc/"}

func (n *fixture) wantState(t *testing.T, want State) {
	t.Helper()
	if st, err := n.State(); st != want || err != nil {
		t.Errorf("%s, %v; want %s", st, err, want)
	}
}

// relocate moves a subdirectory out of the data directory and replaces it with a symbolic link.
func (n *fixture) relocate(name string) (place string) {
	n.t.Helper()
	place = filepath.Join(pgtest.Dir(n.t), filepath.Base(name))
	if err := os.Rename(n.Path(name), place); err != nil {
		n.t.Fatal(err)
	}
	if err := os.Symlink(place, n.Path(name)); err != nil {
		n.t.Fatal(err)
	}
	return place
}

func (n *fixture) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
}
