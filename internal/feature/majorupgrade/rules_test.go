package majorupgrade

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestCheckRules_NewVersionJudges(t *testing.T) {
	pgtest.NeedSystem(t)
	t.Parallel()
	dir, bin := pgtest.Dir(t), pgtest.Installed(t)
	pg, err := postgres.New(postgres.Options{DataDir: filepath.Join(dir, "data"), StateDir: dir}, zap.NewNop())
	must(t, err)
	w := NewLocal(pg, zap.NewNop()).workspace(workDir)
	w.runner.Credential = pgtest.Credential(t)
	pgtest.Run(t, filepath.Join(bin, "initdb"), "--no-sync", "--auth=trust", "--locale=C", "--pgdata="+w.new())
	major, err := datadir.MajorVersion(w.new())
	must(t, err)
	must(t, pg.Data.EnsureDir(pg.Data.Path()))
	for line, blocked := range map[string]bool{
		"local all all peer": false,
		"host all all all radius radiusservers=127.0.0.1 radiussecrets=x": major >= 19,
		"hostssl all all all md5 clientcert=1":                            true, // valid until version 13
	} {
		must(t, os.WriteFile(pg.Data.Path("pg_hba.conf"), []byte(line+"\n"), 0o600))
		found := w.checkRules(t.Context(), programs{major, bin})
		if found.blocked() != blocked || blocked && !strings.Contains(found[0].Summary, "rejects the line `host") {
			t.Errorf("%s: got %v", line, found)
		}
	}
}
