//go:build integration && backups

package backup

import (
	"bytes"
	"os"
	"regexp"
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// A damaged record in the last archived segment fails the restore, and the target in the error can be reached.
func TestBackup_RestoreStopsAtDamagedRecord(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.NewBackupScenario(t, cluster.Options{}, map[string]any{
		"pgbackrest": map[string]any{"global": map[string]any{"compress-type": "none"}},
	})
	waitRestorable(s.Scenario)
	primary := s.WaitStable()
	s.SQL(primary, "CREATE TABLE orders AS SELECT 1 AS id")
	s.SQL(primary, "SELECT pg_logical_emit_message(true, 'x', repeat('damage', 10))")
	s.SQL(primary, "INSERT INTO orders VALUES (2)")
	stored := waitStored(s.Scenario, s.Repo, s.Options.Scope, s.ArchiveNow(primary))
	segment, err := os.ReadFile(stored)
	s.Must(err)
	if !bytes.Contains(segment, []byte("damage")) {
		t.Fatalf("%s lacks the record", stored)
	}
	s.Must(os.WriteFile(stored, bytes.Replace(segment, []byte("damage"), []byte("DAMAGE"), 1), 0o600))

	out, err := s.Pghactl("restore", "--to-latest", "--force")
	t.Log(out)
	target := regexp.MustCompile(`(?s)is\s+damaged.*--to-lsn\s+([0-9A-F]+/[0-9A-F]+)`).FindStringSubmatch(out)
	if err == nil || target == nil {
		t.Fatalf("got error %v, want a refusal with the last reachable target", err)
	}
	waitOrders(s.Scenario, "1 2")
	restore(s.Scenario, "--to-lsn", target[1])
	checkOrders(s.Scenario, s.WaitRestore(election.RestoreReady), "1")
}
