package postgres

import (
	"os"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// A restored cluster can inherit its archive_command from any of the files that PostgreSQL reads.
func TestWriteConfig_WithholdsCommandFromEverySource(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	a.pm.Stop()
	parameters := a.parameters()
	parameters["archive_mode"] = "on"
	check := func(want string) {
		t.Helper()
		for _, allowed := range []bool{false, false, true} {
			seen := ""
			a.configure(ConfigSpec{Parameters: parameters, MayArchive: func(c string) bool { seen = c; return allowed }})
			effective, err := a.Config.offlineSetting(t.Context(), "archive_command")
			if err != nil || seen != want || effective != pick(allowed, want, "") {
				t.Fatalf("allowed: %t: MayArchive got %q and the server has %q, want %q; error: %v", allowed, seen, effective, want, err)
			}
		}
	}
	appendTo := func(name, line string) {
		t.Helper()
		old, _ := os.ReadFile(a.Data.Path(name))
		if err := a.Data.WriteFile(a.Data.Path(name), append(old, line+"\n"...), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	appendTo("postgresql.base.conf", "archive_command = 'from base'")
	check("from base")
	pgtest.Run(t, "mkdir", a.Data.Path("conf.d"))
	appendTo("postgresql.base.conf", "include_dir 'conf.d'")
	appendTo("conf.d/archive.conf", "archive_command = 'from include'")
	check("from include")
	parameters["archive_command"] = "from parameters"
	check("from parameters")
	appendTo(autoConf, "archive_command = 'from ALTER SYSTEM'")
	check("from ALTER SYSTEM")
}
