package ownership

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/feature/backup/repo/walgtest"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/internal/postgres/proc"
)

func TestEvidence_Identity(t *testing.T) {
	own, copied := Identity{ID: "x"}, Identity{CopyOf: "x"}
	for name, tc := range map[string]struct {
		change func(*evidence)
		want   Identity
	}{
		"etcd was replaced":           {func(e *evidence) { e.store = 2 }, own},
		"restored in place":           {func(e *evidence) { e.dataID = "new" }, own},
		"new or migrated":             {func(e *evidence) { e.origin, e.saved = "", saved{} }, Identity{}},
		"restored on another machine": {func(e *evidence) { e.saved = saved{} }, copied},
		"machine copied, new scope":   {func(e *evidence) { e.scope = "staging" }, copied},
		"machine copied, other etcd":  {func(e *evidence) { e.store, e.dataID = 2, "new" }, copied},
		"nothing is known":            {func(e *evidence) { e.store, e.dataID, e.saved.Store, e.saved.DataID = 0, "", 0, "" }, copied},
		"refreshed from another":      {func(e *evidence) { e.origin = "y" }, Identity{CopyOf: "y"}},
		"backup from before pgha": {
			func(e *evidence) { e.origin = datadir.UnknownOrigin }, Identity{CopyOf: datadir.UnknownOrigin},
		},
		"second site": {func(e *evidence) { e.saved, e.standby = saved{}, true }, own},
		"a copy stays one after etcd was replaced": {
			func(e *evidence) { e.store, e.saved.Identity.CopyOf = 2, "y" }, Identity{ID: "x", CopyOf: "y"},
		},
	} {
		e := evidence{origin: "x", scope: "prod", store: 1, dataID: "d", saved: saved{own, "prod", 1, "d"}}
		tc.change(&e)
		if got := e.identity(); got != tc.want {
			t.Errorf("%s: got %+v, want %+v", name, got, tc.want)
		}
	}
}

func TestIdentity_Reconciled(t *testing.T) {
	own, copied := Identity{ID: "x"}, Identity{ID: "x", CopyOf: "y"}
	used := Contents{Initialized: true, Used: true}
	foreign := Contents{Initialized: true, Used: true, Owner: "y", OwnerBackup: "b1"}
	for name, tc := range map[string]struct {
		before   Identity
		contents Contents
		standby  bool
		withheld bool
	}{
		"a migrated cluster continues":  {before: own, contents: used},
		"another cluster's repository":  {before: own, contents: foreign, withheld: true},
		"a copy in a used repository":   {before: copied, contents: used, withheld: true},
		"a copy in an unused one":       {before: copied, contents: Contents{Initialized: true}},
		"a copy in an unmounted one":    {before: copied, withheld: true},
		"adopted, no backup yet":        {before: Identity{ID: "x", Superseded: "b1"}, contents: foreign},
		"adopted, and taken over again": {before: Identity{ID: "x", Superseded: "b0"}, contents: foreign, withheld: true},
		"moved to another repository":   {before: Identity{ID: "x", Owner: "y"}, contents: used},
		"a standby cluster":             {before: copied, contents: foreign, standby: true},
	} {
		got := tc.before.reconciled(tc.contents, tc.standby)
		if got.Withheld() != tc.withheld || got.reconciled(tc.contents, false).Withheld() != tc.withheld {
			t.Errorf("%s: got %+v, want withheld: %t", name, got, tc.withheld)
		}
	}
}

func TestCommandRepository_Split(t *testing.T) {
	for command, want := range map[string]string{
		"pgbackrest --stanza=main archive-push %p":                             "pgbackrest --stanza=main",
		`/usr/bin/pgbackrest archive-push --stanza=db "%p"`:                    "/usr/bin/pgbackrest --stanza=db",
		"pgbackrest --archive-async archive-push /data/%p --stanza=db":         "pgbackrest --stanza=db",
		`envdir "/run/etc/wal-e.d/env" wal-g wal-push "%p"`:                    `envdir "/run/etc/wal-e.d/env" wal-g`,
		"WALG_FILE_PREFIX='/100%%' wal-g wal-push %p":                          "WALG_FILE_PREFIX='/100%' wal-g",
		"pgbackrest --stanza main --compress-type=zst archive-push %p":         "pgbackrest --stanza main",
		"sh -c 'pgbackrest --stanza=x archive-push %p'":                        "",
		`ssh host "pgbackrest archive-push %p --stanza=x"`:                     "",
		"pgbackrest --stanza=x --compress-type zst archive-push %p":            "",
		"pgbackrest --stanza=x archive-push %p --process-max 4":                "",
		`pgbackrest --stanza=x --spool-path="/a b" archive-push %p`:            "",
		"wal-g wal-push %p # nightly":                                          "",
		"/opt/pgbackrest-push a %p":                                            "",
		"pgbackrest --stanza=a archive-push %p && cp %p /archive/%f":           "",
		"rm /tmp/x; pgbackrest --stanza=a archive-push %p":                     "",
		"pgbackrest --stanza=a archive-push %p || pgbackrest archive-push %p ": "",
	} {
		got, _, err := commandRepository{command: command}.split()
		if got != want || errors.Is(err, ErrOpaque) != (want == "") || !Protected(command) {
			t.Errorf("%s: got %q, %v, want %q", command, got, err, want)
		}
	}
	if Protected("cp %p /archive/%f") {
		t.Error("a plain copy command counts as protected")
	}
}

func TestCommandRepository_InspectsWALG(t *testing.T) {
	pgtest.NeedSystem(t)
	t.Setenv("PATH", walgtest.Path(t))
	r := commandRepository{proc.Runner{Log: zap.NewNop()}, "WALG_FILE_PREFIX=" + t.TempDir() + " wal-g wal-push %p"}
	if got, err := r.inspect(t.Context()); err != nil || got != (Contents{Initialized: true}) {
		t.Errorf("got %+v, %v for an empty repository", got, err)
	}
	for _, name := range []string{"000000010000000000000001", "000000030000000000000002"} {
		file := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(file, []byte("WAL"), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := r.run(t.Context(), strings.Replace(r.command, "%p", file, 1)); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := r.inspect(t.Context()); err != nil || got != (Contents{Initialized: true, Used: true, Timeline: 3}) {
		t.Errorf("got %+v, %v, want a used repository with timeline 3", got, err)
	}
	if got, err := parseWALShow([]byte("garbage")); err == nil {
		t.Errorf("got %+v for output that is not JSON", got)
	}
}

func TestParseInfo_UnreadableRepositoryIsNotEmpty(t *testing.T) {
	const out = `[{"archive":[],"backup":[],"db":[],"repo":[{"status":{"code":99,"message":"Permission denied\nHINT: x"}}]}]`
	if _, err := parseInfo([]byte(out)); err == nil || !strings.HasSuffix(err.Error(), "Permission denied") {
		t.Errorf("got %v, want the tool's error", err)
	}
}
