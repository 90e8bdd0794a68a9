package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/dcs/storehistory"
)

// A missing leader_epoch.json, for example, disables the check for a store that was rolled back.
func TestRestore_UnreadableStateIsAnError(t *testing.T) {
	for _, name := range []string{
		"store.json", "upstream.json", "members.json", "leader_epoch.json", "slot_users.json", "permanent_slots.json",
		"damage.json", storehistory.File,
	} {
		pg, dir := agenttest.OnDisk(t, map[string]string{"data.pgha/notes": ""})
		if err := os.Mkdir(filepath.Join(dir, "data.pgha", name), 0o700); err != nil {
			t.Fatal(err)
		}
		a := newIdleAgent(t, Options{Postgres: pg})
		if err := a.restore(); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
