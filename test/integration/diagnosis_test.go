//go:build integration

package integration

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

func TestConfig_RefusesLockout(t *testing.T) {
	t.Parallel()
	// The members' files are those of an earlier init, with a complete pg_hba.
	s := newScenario(t, cluster.Options{Config: func(_ string, config map[string]any) {
		cluster.UseLocalHBA(config, "local all all peer", "hostssl all all all scram-sha-256",
			"hostssl replication replicator all scram-sha-256 clientcert=verify-ca")
	}})
	const rule = "host all app all scram-sha-256"
	s.ctlFails("no line admits the agent", "edit-config", "--force", "-s", "postgresql.pg_hba_replica=["+rule+"]")
	r, err := s.Members[0].HTTP(s.ctx, http.MethodPatch, "/config",
		map[string]any{"postgresql": map[string]any{"pg_hba_primary": []string{"local all all peer", rule}}})
	if err != nil || r.Code != http.StatusBadRequest || !strings.Contains(r.Body, "no line admits replication") {
		t.Errorf("PATCH /config: got %+v, %v", r, err)
	}
	if stored, err := s.Get(s.ctx, "config"); err != nil || strings.Contains(stored, rule) {
		t.Errorf("stored %s, %v", stored, err)
	}
	// The members' files replace this list, so it excludes no connection.
	s.ctlSucceeds("edit-config", "--force", "-s", "postgresql.pg_hba=["+rule+"]")
	s.waitOutput("postgresql.pg_hba is hidden", "list")
	s.waitOutput("pgha.member_hba", "list")
	for _, m := range s.Members { // the remedy
		s.must(m.Reconfigure(func(config map[string]any) {
			delete(cluster.Section(config, "postgresql"), "pg_hba")
			cluster.Section(config, "pgha")["member_hba"] = true
		}))
		s.ctlSucceeds("reload", "--force", m.Name)
		if file, err := os.ReadFile(filepath.Join(m.DataDir(), "pg_hba.conf")); !strings.Contains(string(file), rule) {
			t.Errorf("pg_hba.conf of %s lacks the cluster's rule: %s, %v", m.Name, file, err)
		}
	}
	s.ctlSucceeds("switchover", "--force") // the members need new connections to each other
	s.waitStable()
}

// The cluster has one member, because pg_resetwal is only for the last copy of the data.
func TestResetWAL_AdviceStartsOnlyMember(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{Names: []string{"a"}})
	a := s.Members[0]
	s.sql(a, "CREATE TABLE kept AS SELECT 7")
	s.must(a.Stop(s.ctx))
	pgtest.Run(t, filepath.Join(s.Options.PostgresBin, "pg_resetwal"), a.DataDir())
	s.must(a.Start())
	s.waitOutput(`remove standby.signal, run "postgres --single -D DATA_DIR postgres </dev/null"`, "list")
	if out := s.ctlSucceeds("list"); strings.Contains(out, "reinit") {
		t.Error("list advises reinit for the only copy of the data")
	}
	s.must(a.Stop(s.ctx))
	s.must(os.Remove(filepath.Join(a.DataDir(), "standby.signal")))
	pgtest.Run(t, filepath.Join(s.Options.PostgresBin, "postgres"), "--single", "-D", a.DataDir(), "postgres")
	s.must(a.Start())
	s.waitStable()
	s.waitQuery(a, "TABLE kept", "7")
}

// The members share one library. The test changes the recorded version instead, which a member checks after a reload.
func TestCollationMismatch_LeavesReadsToSoundStandby(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	primary := s.waitStable()
	if s.sql(primary, pgtest.HasICU+" AND current_setting('server_version_num')::int >= 150000") != "t" {
		t.Skip("needs ICU and PostgreSQL 15")
	}
	first, second := s.Others(primary)[0], s.Others(primary)[1]
	// The agents cause reloads too, so only a standby that has not replayed the change is certain to remain sound.
	s.sql(second, "SELECT pg_wal_replay_pause()")
	s.waitQuery(second, "SELECT pg_get_wal_replay_pause_state()", "paused")
	s.sql(primary, "CREATE DATABASE shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en'")
	s.sql(primary, "UPDATE pg_database SET datcollversion = '1.0' WHERE datname = 'shop'")
	detect := func(m *cluster.Member, want string) {
		s.waitQuery(m, "SELECT datcollversion FROM pg_database WHERE datname = 'shop'", "1.0")
		s.sql(m, "SELECT pg_reload_conf()")
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "/replica to return "+want, func(ctx context.Context) (bool, string) {
			key, _ := s.Get(ctx, "members/"+m.Name)
			got := fmt.Sprint(first.Code(ctx, "/replica"), second.Code(ctx, "/replica"))
			return strings.Contains(key, "collation_mismatch") && got == want, got + " " + key
		}))
	}
	detect(first, "503 200")
	s.sql(second, "SELECT pg_wal_replay_resume()")
	detect(second, "200 200")
}
