//go:build integration

package backup

import (
	"time"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// expiringTTL is for the tests that wait for the lease of a lost host to expire.
const expiringTTL = 10 * time.Second

// oneStandby returns the members of a test that must know in advance which standby pgha chooses for a job.
func oneStandby() []string { return []string{"a", "b"} }

// overview is like TryOverview, but fails the test on an error.
func overview(s *harness.Scenario) backupclient.Overview {
	s.Helper()
	o, err := s.TryOverview()
	s.Must(err)
	return o
}

// pgbackrest runs the tool with the configuration that a member has generated, and returns its output.
func pgbackrest(s *harness.Scenario, m *cluster.Member, args ...string) string {
	s.Helper()
	options := []string{"--config-path=" + config.BackupDir(m.StateDir()), "--stanza=" + s.Options.Scope}
	return pgtest.Run(s.T, "pgbackrest", append(options, args...)...)
}
