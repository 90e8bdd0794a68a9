//go:build integration && backups

package integration

import (
	"bytes"
	"os"
	"regexp"
	"testing"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/test/cluster"
)

// A damaged record in the last archived segment fails the restore, and the target in the error can be reached.
func TestBackup_RestoreStopsAtDamagedRecord(t *testing.T) {
	t.Parallel()
	s := newBackupScenario(t, cluster.Options{}, map[string]any{
		"pgbackrest": map[string]any{"global": map[string]any{"compress-type": "none"}},
	})
	s.waitRestorable()
	primary := s.waitStable()
	s.sql(primary, "CREATE TABLE orders AS SELECT 1 AS id")
	s.sql(primary, "SELECT pg_logical_emit_message(true, 'x', repeat('damage', 10))")
	s.sql(primary, "INSERT INTO orders VALUES (2)")
	stored := s.waitStored(s.repo, s.Options.Scope, s.archiveNow(primary))
	segment, err := os.ReadFile(stored)
	s.must(err)
	if !bytes.Contains(segment, []byte("damage")) {
		t.Fatalf("%s lacks the record", stored)
	}
	s.must(os.WriteFile(stored, bytes.Replace(segment, []byte("damage"), []byte("DAMAGE"), 1), 0o600))

	out, err := s.Pghactl("restore", "--to-latest", "--force")
	t.Log(out)
	target := regexp.MustCompile(`(?s)is\s+damaged.*--to-lsn\s+([0-9A-F]+/[0-9A-F]+)`).FindStringSubmatch(out)
	if err == nil || target == nil {
		t.Fatalf("got error %v, want a refusal with the last reachable target", err)
	}
	s.waitOrders("1 2")
	s.restore("--to-lsn", target[1])
	s.checkOrders(s.waitRestore(election.RestoreReady), "1")
}
