package postgres

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestCheckParameters_DoesNotFollowIncludes(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	secret := filepath.Join(t.TempDir(), "secret")
	a.must(os.WriteFile(secret, []byte("hidden value\n"), 0o644))
	a.must(os.Mkdir(a.Data.Path("conf.d"), 0o755))
	rejected, err := a.Config.CheckParameters(t.Context(), map[string]string{
		"include_dir": "conf.d", "INCLUDE": secret, "work_mem": "much", "jit": "off",
	})
	a.must(err)
	if len(rejected) != 1 || rejected["work_mem"] == "" {
		t.Errorf("rejected %q, want only work_mem", rejected)
	}
}

// PostgreSQL's error about bonjour does not name the parameter.
func TestWriteConfig_FindsUnnamedParameterInFewRuns(t *testing.T) {
	t.Parallel()
	var runs string
	n := newNode(t, "n", func(o *Options) {
		program := filepath.Join(filepath.Dir(o.DataDir), "counting")
		runs, o.BinNames = program+".runs", map[string]string{"postgres": program}
		script := fmt.Appendf(nil, "#!/bin/sh\necho >>%s\nexec %s/postgres \"$@\"\n", runs, o.BinDir)
		if err := pgtest.WriteProgram(program, script); err != nil {
			t.Fatal(err)
		}
	})
	n.initDB()
	n.configure(ConfigSpec{})
	parameters := map[string]string{"bonjour": "on"}
	for i := range 100 {
		parameters[fmt.Sprintf("app.p%d", i)] = "1"
	}
	for _, limit := range []int{12, 6} { // the second time, the file already has the valid parameters
		n.must(os.Truncate(runs, 0))
		changed, err := n.Config.WriteConfig(ConfigSpec{Parameters: parameters})
		n.must(err)
		lines, err := os.ReadFile(runs)
		n.must(err)
		if len(lines) > limit || len(changed.Dropped) != 1 || changed.Dropped["bonjour"] == "" {
			t.Errorf("dropped %q in %d runs, want bonjour in at most %d", changed.Dropped, len(lines), limit)
		}
	}
}
