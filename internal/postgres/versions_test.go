package postgres

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/pgoptions"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestApplyShared_MaxLocksDefaultFollowsVersion(t *testing.T) {
	for _, c := range []struct {
		major       int
		given, want string
	}{{18, "", "64"}, {19, "", "128"}, {19, "64", "64"}} {
		w := configWriter{major: c.major, settings: map[string]string{}, cmdline: map[string]string{}}
		if c.given != "" {
			w.settings[pgoptions.MaxLocks] = c.given
		}
		if err := w.applyShared(); err != nil || w.cmdline[pgoptions.MaxLocks] != c.want {
			t.Errorf("%+v: got %q, %v", c, w.cmdline[pgoptions.MaxLocks], err)
		}
	}
}

func TestCheckpointStatement_FlushesUnloggedFromVersion19(t *testing.T) {
	for major, want := range map[int]string{0: "CHECKPOINT", 18: "CHECKPOINT", 19: "CHECKPOINT (FLUSH_UNLOGGED)"} {
		if got := checkpointStatement(major); got != want {
			t.Errorf("version %d: got %q, want %q", major, got, want)
		}
	}
}

// A value can become valid while the agent runs, by an upgrade of PostgreSQL or, as here, by the installation of a locale.
func TestWriteConfig_RetriesRefusedParameterOnlyBeforeStart(t *testing.T) {
	locales := pgtest.Dir(t)
	t.Setenv("LOCPATH", locales)
	n := newNode(t, "n")
	n.initDB()
	p := n.parameters()
	p["lc_time"] = "xx_XX.UTF-8"
	dropped := func(when string, want bool) {
		t.Helper()
		if ch := n.configure(ConfigSpec{Parameters: p}); (ch.Dropped["lc_time"] != "") != want {
			t.Fatalf("%s: dropped %q", when, ch.Dropped)
		}
	}
	dropped("without the locale", true)
	n.launch()
	n.must(os.Symlink("/usr/lib/locale/C.utf8", filepath.Join(locales, p["lc_time"])))
	dropped("while the server runs", true)
	n.pm.Stop()
	dropped("before the next start", false)
}
