package postgres

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestVolumes_UseSourceSizeOrLocalData(t *testing.T) {
	t.Parallel()
	const mb = 1 << 20
	a := newPrimary(t, "a")
	a.sql("CREATE TABLE big AS SELECT i, repeat('y', 500) AS v FROM generate_series(1, 40000) i")
	b := newNode(t, "b")
	pgtest.MountTmpfs(t, b.opt.DataDir, "300m")
	oldData := filepath.Join(b.opt.DataDir, "base", "old")
	if err := os.Mkdir(filepath.Dir(oldData), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(oldData, make([]byte, 3*mb), 0o600); err != nil {
		t.Fatal(err)
	}
	plan := ClonePlan{Source: a.source(), Old: []string{oldData}}
	get := func() pgstate.Volume {
		t.Helper()
		v, err := b.Cloner.Volumes(t.Context(), plan)
		if err != nil || len(v) != 1 || v[0].Path != b.opt.DataDir {
			t.Fatalf("%+v, %v", v, err)
		}
		return v[0]
	}
	v := get()
	if v.Need < 40*mb+datadir.WALReserve || v.Need > 80*mb+datadir.WALReserve || v.Free != 297*mb || v.Current != 3*mb ||
		v.Old != 3*mb || v.Superseded != 0 {
		t.Errorf("%+v", v)
	}
	plan.AtLeast = 200 * mb
	if v = get(); v.Need != 210*mb+datadir.WALReserve {
		t.Errorf("AtLeast was ignored: %+v", v)
	}
	// If the source is unreachable, the local data is the estimate.
	plan.AtLeast, plan.Source.Port = 0, "1"
	if v = get(); v.Need < 3*mb+datadir.WALReserve || v.Need > 4*mb+datadir.WALReserve {
		t.Errorf("%+v", v)
	}
	// Tablespaces count toward their target volume.
	other := filepath.Join(filepath.Dir(b.opt.DataDir), "elsewhere")
	pgtest.MountTmpfs(t, other, "50m")
	space := filepath.Join(filepath.Dir(a.opt.DataDir), "space")
	pgtest.Run(t, "mkdir", space)
	a.sql("CREATE TABLESPACE s LOCATION '" + space + "'")
	a.sql("CREATE TABLE t TABLESPACE s AS SELECT i, repeat('y', 500) AS v FROM generate_series(1, 20000) i")
	without := b.Options()
	without.Roles = Roles{Superuser: without.Superuser}
	b.Reconfigure(without)
	plan.Source = a.source()
	plan.Options = []Option{{Name: "tablespace-mapping", Value: space + "=" + filepath.Join(other, "s")}}
	vs, err := b.Cloner.Volumes(t.Context(), plan)
	if err != nil || len(vs) != 2 || vs[1].Path != other || vs[1].Need < 10*mb || vs[1].Need > 20*mb {
		t.Errorf("%+v, %v", vs, err)
	}
}

// An interrupted pg_basebackup leaves tablespace files behind and refuses them on the next attempt.
func TestBaseBackup_RetriesWithTablespace(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	space, there := filepath.Join(filepath.Dir(a.opt.DataDir), "space"), filepath.Join(filepath.Dir(a.opt.DataDir), "there")
	for _, dir := range []string{space, there} {
		pgtest.MakeFiles(t, dir, "./")
		pgtest.Chown(t, dir)
	}
	a.sql("CREATE TABLESPACE s LOCATION '" + space + "'")
	a.sql("CREATE TABLE t TABLESPACE s AS SELECT i, repeat('y', 500) AS v FROM generate_series(1, 20000) i")
	b := newNode(t, "b")
	options := []Option{{Name: "tablespace-mapping", Value: space + "=" + there}}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := b.Cloner.BaseBackup(ctx, a.source(), BackupOptions{Options: append([]Option{{Name: "max-rate", Value: "2M"}},
		options...)}, func(done, _ int64) {
		if done > 1<<20 {
			cancel()
		}
	})
	left, readErr := os.ReadDir(there)
	if err == nil || readErr != nil || len(left) == 0 {
		t.Fatalf("the base backup was not interrupted in the tablespace: %v, %v, %v", err, left, readErr)
	}
	if err := b.Data.Clear(); err != nil {
		t.Fatal(err)
	}
	if err := b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{Options: options}, nil); err != nil {
		t.Fatal(err)
	}
	b.follow(a)
	b.waitStreaming(a)
	if n := b.sql("SELECT count(*) FROM t"); n != "20000" {
		t.Errorf("%s rows", n)
	}
	b.pm.Stop()
	// The tablespace of a complete clone must not be removed, even if the data directory was deleted manually.
	if err := os.RemoveAll(b.opt.DataDir); err != nil {
		t.Fatal(err)
	}
	b.must(b.Cloner.BaseBackup(t.Context(), a.source(), BackupOptions{Options: options}, nil))
	if kept := b.Data.Orphans(); len(kept) != 1 || datadir.TreeSize(t.Context(), kept[0]) < 10<<20 {
		t.Errorf("the tablespace that was complete was not preserved: %q", kept)
	}
}
