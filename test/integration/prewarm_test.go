//go:build integration

package integration

import (
	"testing"

	"github.com/pgha/pgha/test/cluster"
)

// TestPrewarm_CandidateHasThePrimarysPages checks that the candidate loads what the primary has cached, and only that.
func TestPrewarm_CandidateHasThePrimarysPages(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{
		Parameters: map[string]any{"autovacuum": "off"},
		DCS:        map[string]any{"pgha": map[string]any{"prewarm": "60s"}},
	})
	standby := s.waitStable() // after the first switchover
	// The owner of this schema could replace the extensions with its own code.
	s.sql(standby, `CREATE SCHEMA app AUTHORIZATION app;
		CREATE EXTENSION pg_prewarm SCHEMA app; CREATE EXTENSION pg_buffercache SCHEMA app`)
	s.ctlSucceeds("switchover", "--force")
	primary := s.waitStable()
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
		s.sql(primary, statement)
	}
	s.ctlSucceeds("restart", primary.Name, standby.Name, "--force", "--wait") // empties both caches
	s.sql(primary, "SELECT count(*) FROM hot UNION ALL SELECT count(*) FROM volatile")
	s.sql(primary, `SELECT "odd ""name""".pg_prewarm('hot_index', 'buffer', 'main', 10, 19)`)
	const cached = `SELECT string_agg(name || '=' || (SELECT count(*) FROM pg_buffercache WHERE relforknumber = 0
		AND relfilenode = pg_relation_filenode(name)), ' ') FROM unnest(ARRAY['hot', 'hot_index', 'cold']) name`
	want, before := s.sql(primary, cached), s.sql(standby, cached)
	if before == want {
		t.Fatalf("the standby has the pages already: %s", before)
	}
	s.waitStable()
	s.ctlSucceeds("switchover", "--candidate", standby.Name, "--force")
	if got := s.sql(standby, cached); got != want || !primary.Logged("prewarmed the switchover candidate") {
		t.Errorf("cached pages of the new primary: got %s, want %s\n%s", got, want, s.Dump(s.ctx))
	}
}
