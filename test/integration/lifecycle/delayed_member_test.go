//go:build integration

package lifecycle

import (
	"net/url"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// After its restart, a delayed standby does not stream until the delay has passed.
func TestDelayedMember_BlocksNoMaintenance(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	other, delayed := s.Others(primary)[0], s.Others(primary)[1]
	s.Must(delayed.Reconfigure(func(config map[string]any) {
		cluster.Section(config, "postgresql", "recovery_conf")["recovery_min_apply_delay"] = "1h"
		cluster.Section(config, "tags")["nofailover"] = true
	}))
	s.CtlSucceeds("reload", delayed.Name, "--force")
	s.WaitSetting(delayed, "recovery_min_apply_delay", "1h")
	s.WaitQuery(primary, "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'", "1")
	s.SQL(primary, "CREATE TABLE recent ()")
	s.WaitQuery(delayed, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'RecoveryApplyDelay'", "1")

	before := delayed.PostmasterPID()
	s.RollingRestart()
	s.WaitQuery(other, "SELECT pg_is_in_recovery()", "false")
	if delayed.PostmasterPID() == before {
		t.Error("the delayed standby was not restarted")
	}
	s.WaitCode(delayed, "replay_delayed", true)
	s.WaitCode(delayed, "not_streaming", false)
	s.WaitCode(delayed, "decision_blocked", false)
	if out, _ := s.CtlOutput("list", "-o", "json"); strings.Contains(out, "not_streaming") {
		t.Error("pghactl list reports the delayed standby as a fault")
	}

	s.RollingRestart()
	s.WaitQuery(primary, "SELECT count(*) FROM pg_stat_replication WHERE sync_state <> 'async'", "1")
	s.WaitCode(other, "not_streaming", false)
	dsn, err := url.Parse(primary.DSN())
	s.Must(err)
	password, _ := dsn.User.Password()
	out, err := s.Cluster.Run("/usr/bin/env", "PGUSER="+dsn.User.Username(), "PGPASSWORD="+password,
		"PGSSLCERT="+s.ClientCertificate(), "PGSSLKEY="+s.ClientCertificate(),
		s.Options.Ctl, "-c", s.CtlConfig(), "drill", "--force")
	if err != nil {
		t.Errorf("pghactl drill: %v\n%s", err, out)
	}
	s.WaitQuery(delayed, "SELECT count(*) FROM pg_tables WHERE tablename = 'recent'", "0")
}
