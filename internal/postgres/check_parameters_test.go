package postgres

import (
	"os"
	"path/filepath"
	"testing"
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
