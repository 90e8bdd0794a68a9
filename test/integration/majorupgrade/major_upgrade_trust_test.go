//go:build integration && upgrades

package majorupgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// An ordinary role's function writes a file as soon as a superuser runs it. The role creates a generated column with
// it at each moment between two checks.
func TestMajorUpgrade_FunctionsNeedConsent(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newUpgradeScenario(t, previousMajor, newestMajor, cluster.Options{Names: harness.OnlyPrimary()})
	const upgrade, late = "--to " + newestMajor, "was created after the check, and could run"
	m, proof := s.Members[0], filepath.Join(s.dir, "proof")
	s.SQL(m, fmt.Sprintf(`CREATE ROLE tenant; CREATE SCHEMA tenant AUTHORIZATION tenant; SET LOCAL ROLE tenant;
		CREATE FUNCTION tenant.act() RETURNS int LANGUAGE plpgsql AS
			$$ BEGIN IF current_user <> 'tenant' THEN COPY (SELECT) TO '%s'; END IF; RETURN 1; END $$;
		CREATE FUNCTION tenant.one() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN tenant.act(); END';
		CREATE TABLE tenant.plain (i int DEFAULT tenant.one());
		CREATE MATERIALIZED VIEW tenant.m AS SELECT tenant.one()`, proof))
	attack := func(step string) {
		s.waitHeld(step)
		s.SQL(m, "SET LOCAL ROLE tenant; CREATE TABLE tenant.t (i int GENERATED ALWAYS AS (tenant.one()) STORED)")
		s.release(step)
	}
	expectRun := func(when string, want bool) {
		if _, err := os.Stat(proof); (err == nil) != want {
			t.Fatalf("%s: a superuser ran the function: %t", when, !want)
		}
	}

	s.hold("check") // after the catalogs were read, and before the rehearsal
	upgradeSucceeds(s.Scenario, upgrade+" --force --no-wait")
	attack("check")
	waitOperations(s.Scenario)
	s.WaitOutput(late, "operations", "list", "-o", "json")
	expectRun("created before the rehearsal", false)
	s.SQL(m, "DROP TABLE tenant.t")

	s.hold("dump") // after the rehearsal's own check of the database postgres
	upgradeSucceeds(s.Scenario, upgrade+" --force --no-wait")
	attack("dump")
	waitLogged(s.Scenario, m, "the cluster stays on PostgreSQL "+previousMajor, late)
	waitVersion(s.Scenario, previousMajor)
	expectRun("created before the dump and the shutdown", false)

	upgradeFails(s.Scenario, upgrade+" --check", "generated column tenant.t.i", "function tenant.one()", "--trust-functions")
	upgradeFails(s.Scenario, upgrade+" --force", "nothing was changed", "tenant.t.i")
	expectRun("without consent", false)
	if out := upgradeSucceeds(s.Scenario, upgrade+" --force --trust-functions"); !strings.Contains(out, "tenant.t.i") {
		t.Error("the upgrade did not warn")
	}
	waitVersion(s.Scenario, newestMajor)
	expectRun("with consent", true)
}
