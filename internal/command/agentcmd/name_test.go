package agentcmd

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

// A vote is stored under the member's name, and only a member with that name can withdraw it.
func TestEffectiveName_FrozenMemberKeepsOldName(t *testing.T) {
	c := &config.Config{Name: "new"}
	c.Pgha.StateDir = t.TempDir()
	if got := withEffectiveName(c); got.Name != "new" {
		t.Errorf("not frozen: %s", got.Name)
	}
	record := `{"name": "old", "epoch": 3, "leader_revision": 7, "leader": "a"}`
	if err := os.WriteFile(filepath.Join(c.Pgha.StateDir, "freeze.json"), []byte(record), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := withEffectiveName(c); got.Name != "old" || c.Name != "new" {
		t.Errorf("frozen: effective name %s, configured name %s", got.Name, c.Name)
	}
}
