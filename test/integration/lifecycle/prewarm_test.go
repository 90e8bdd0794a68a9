//go:build integration

package lifecycle

import (
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestPrewarm_CandidateHasThePrimarysPages checks that the candidate loads what the primary has cached, and only that.
func TestPrewarm_CandidateHasThePrimarysPages(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{
		Parameters: map[string]any{"autovacuum": "off"},
		DCS:        map[string]any{"pgha": map[string]any{"prewarm": "60s"}},
	})
	standby := s.WaitStable() // after the first switchover
	// The owner of this schema could replace the extensions with its own code.
	s.SQL(standby, `CREATE SCHEMA app AUTHORIZATION app;
		CREATE EXTENSION pg_prewarm SCHEMA app; CREATE EXTENSION pg_buffercache SCHEMA app`)
	s.CtlSucceeds("switchover", "--force")
	primary := s.WaitStable()
	if !standby.Logged("could not prewarm", "no database has the extensions") {
		t.Errorf("%s used extensions in the schema of an ordinary role", standby.Name)
	}

	for _, statement := range []string{
		`CREATE SCHEMA "odd ""name"""`, `ALTER EXTENSION pg_prewarm SET SCHEMA "odd ""name"""`,
		"ALTER SCHEMA public OWNER TO CURRENT_USER", "ALTER EXTENSION pg_buffercache SET SCHEMA public",
		// Since version 16, CREATE TABLE AS leaves empty pages that a standby does not have.
		"CREATE TABLE hot (i int)", "INSERT INTO hot SELECT generate_series(1, 100000)", "CREATE INDEX hot_index ON hot (i)",
		"CREATE TABLE cold AS TABLE hot", "CREATE UNLOGGED TABLE volatile AS TABLE hot", "VACUUM FREEZE", "CHECKPOINT",
	} {
		s.SQL(primary, statement)
	}
	s.CtlSucceeds("restart", primary.Name, standby.Name, "--force", "--wait") // empties both caches
	s.SQL(primary, "SELECT count(*) FROM hot UNION ALL SELECT count(*) FROM volatile")
	s.SQL(primary, `SELECT "odd ""name""".pg_prewarm('hot_index', 'buffer', 'main', 10, 19)`)
	const cached = `SELECT string_agg(name || '=' || (SELECT count(*) FROM pg_buffercache WHERE relforknumber = 0
		AND relfilenode = pg_relation_filenode(name)), ' ') FROM unnest(ARRAY['hot', 'hot_index', 'cold']) name`
	want, before := s.SQL(primary, cached), s.SQL(standby, cached)
	if before == want {
		t.Fatalf("the standby has the pages already: %s", before)
	}
	s.WaitStable()
	s.CtlSucceeds("switchover", "--candidate", standby.Name, "--force")
	if got := s.SQL(standby, cached); got != want || !primary.Logged("prewarmed the switchover candidate") {
		t.Errorf("cached pages of the new primary: got %s, want %s\n%s", got, want, s.Dump(s.Ctx))
	}
}
