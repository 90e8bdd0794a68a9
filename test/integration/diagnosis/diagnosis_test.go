//go:build integration

package diagnosis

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
	"github.com/pgha/pgha/test/integration/harness"
)

func TestConfig_RefusesLockout(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	// The members' files are those of an earlier init, with a complete pg_hba.
	s := harness.New(t, cluster.Options{Config: func(_ string, config map[string]any) {
		cluster.UseLocalHBA(config, "local all all peer", "hostssl all all all scram-sha-256",
			"hostssl replication replicator all scram-sha-256 clientcert=verify-ca")
	}})
	const rule = "host all app all scram-sha-256"
	s.CtlFails("no line admits the agent", "edit-config", "--force", "-s", "postgresql.pg_hba_replica=["+rule+"]")
	r, err := s.Members[0].HTTP(s.Ctx, http.MethodPatch, "/config",
		map[string]any{"postgresql": map[string]any{"pg_hba_primary": []string{"local all all peer", rule}}})
	if err != nil || r.Code != http.StatusBadRequest || !strings.Contains(r.Body, "no line admits replication") {
		t.Errorf("PATCH /config: got %+v, %v", r, err)
	}
	if stored, err := s.Get(s.Ctx, "config"); err != nil || strings.Contains(stored, rule) {
		t.Errorf("stored %s, %v", stored, err)
	}
	// The members' files replace this list, so it excludes no connection.
	s.CtlSucceeds("edit-config", "--force", "-s", "postgresql.pg_hba=["+rule+"]")
	s.WaitOutput("postgresql.pg_hba is hidden", "list")
	s.WaitOutput("pgha.member_hba", "list")
	for _, m := range s.Members { // the remedy
		s.Must(m.Reconfigure(func(config map[string]any) {
			delete(cluster.Section(config, "postgresql"), "pg_hba")
			cluster.Section(config, "pgha")["member_hba"] = true
		}))
		s.CtlSucceeds("reload", "--force", m.Name)
		if file, err := os.ReadFile(filepath.Join(m.DataDir(), "pg_hba.conf")); !strings.Contains(string(file), rule) {
			t.Errorf("pg_hba.conf of %s lacks the cluster's rule: %s, %v", m.Name, file, err)
		}
	}
	s.CtlSucceeds("switchover", "--force") // the members need new connections to each other
	s.WaitStable()
}

// The cluster has one member, because pg_resetwal is only for the last copy of the data.
func TestResetWAL_AdviceStartsOnlyMember(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{Names: []string{"a"}})
	a := s.Members[0]
	s.SQL(a, "CREATE TABLE kept AS SELECT 7")
	s.Must(a.Stop(s.Ctx))
	pgtest.Run(t, filepath.Join(s.Options.PostgresBin, "pg_resetwal"), a.DataDir())
	s.Must(a.Start())
	s.WaitOutput(`remove standby.signal, run "postgres --single -D DATA_DIR postgres </dev/null"`, "list")
	if out := s.CtlSucceeds("list"); strings.Contains(out, "reinit") {
		t.Error("list advises reinit for the only copy of the data")
	}
	s.Must(a.Stop(s.Ctx))
	s.Must(os.Remove(filepath.Join(a.DataDir(), "standby.signal")))
	pgtest.Run(t, filepath.Join(s.Options.PostgresBin, "postgres"), "--single", "-D", a.DataDir(), "postgres")
	s.Must(a.Start())
	s.WaitStable()
	s.WaitQuery(a, "TABLE kept", "7")
}

// The members share one library. The test changes the recorded version instead, which a member checks after a reload.
func TestCollationMismatch_LeavesReadsToSoundStandby(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	primary := s.WaitStable()
	if s.SQL(primary, pgtest.HasICU+" AND current_setting('server_version_num')::int >= 150000") != "t" {
		t.Skip("needs ICU and PostgreSQL 15")
	}
	first, second := s.Others(primary)[0], s.Others(primary)[1]
	// The agents cause reloads too, so only a standby that has not replayed the change is certain to remain sound.
	s.SQL(second, "SELECT pg_wal_replay_pause()")
	s.WaitQuery(second, "SELECT pg_get_wal_replay_pause_state()", "paused")
	s.SQL(primary, "CREATE DATABASE shop TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en'")
	s.SQL(primary, "UPDATE pg_database SET datcollversion = '1.0' WHERE datname = 'shop'")
	detect := func(m *cluster.Member, want string) {
		s.WaitQuery(m, "SELECT datcollversion FROM pg_database WHERE datname = 'shop'", "1.0")
		s.SQL(m, "SELECT pg_reload_conf()")
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "/replica to return "+want, func(ctx context.Context) (bool, string) {
			key, _ := s.Get(ctx, "members/"+m.Name)
			got := fmt.Sprint(first.Code(ctx, "/replica"), second.Code(ctx, "/replica"))
			return strings.Contains(key, "collation_mismatch") && got == want, got + " " + key
		}))
	}
	detect(first, "503 200")
	s.SQL(second, "SELECT pg_wal_replay_resume()")
	detect(second, "200 200")
}
