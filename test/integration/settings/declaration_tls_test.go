//go:build integration

package settings

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// TestDeclaration_FailoverAndRotation has the leader apply pgha.declaration, and rotates every password.
func TestDeclaration_FailoverAndRotation(t *testing.T) {
	harness.Long(t)
	// Not parallel, because it asserts timing.
	o := cluster.Options{Idle: true, Parameters: map[string]any{"log_statement": "all"}}
	var path string
	o.Config = func(_ string, config map[string]any) {
		config["pgha"].(map[string]any)["declaration"] = path
		cluster.Section(config, "pgha")["declared"] = harness.Parameters(map[string]any{"work_mem": "16MB"})
		cluster.Section(config, "postgresql", "authentication")["rewind"] = map[string]any{
			"username": "rewinder", "password": "first rewind password",
		}
		delete(cluster.Section(config, "bootstrap"), "roles") // the database postgres stays open to all roles
	}
	s := harness.New(t, o)
	path = s.WriteDeclaration("members.yaml", "roles: [{name: shop, password: generate}]")
	for _, m := range s.Members {
		s.Must(m.WriteConfig())
	}
	s.Must(s.StartAll())
	s.Step("an interrupted init_sql runs once", func(s *harness.Scenario) { interruptInitSQL(s) })
	s.Step("the next leader has the password", func(s *harness.Scenario) {
		old := s.WaitStable()
		password := harness.Credential(old, "shop", "password")
		s.ExecOn(old, "ALTER ROLE shop CREATEDB PASSWORD NULL")
		s.ExpectCtl(0, []string{"switchover", "--force"})
		next := s.WaitStable()
		s.WaitQueryAs(func() string { return loginDSN(next, "shop", password, "shop") },
			"SELECT count(*) FROM items, pg_roles WHERE rolname = user AND NOT rolcreatedb", "1")
		s.ExpectCtl(1, s.ApplyArgs("roles: [{name: shop, createdb: true}]"), "would revert this one")
	})
	// This step is last, because the harness cannot log in afterwards.
	s.Step("rotation causes no role change", func(s *harness.Scenario) { rotateAll(s) })
}

// The leader fails when the members have a new replication password and PostgreSQL does not. In strict mode the next
// leader must set it without a standby.
func TestDeclaration_FailoverDuringReplicationRotation(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	old := s.WaitStable()
	blocker, err := pgx.Connect(s.Ctx, old.DSN())
	s.Must(err)
	defer blocker.Close(s.Ctx)
	_, err = blocker.Exec(s.Ctx, "BEGIN; LOCK pg_authid IN SHARE MODE")
	s.Must(err)
	var rotation sync.WaitGroup
	defer rotation.Wait()
	rotation.Go(func() { // a command that names a file of the old leader would be killed with that node
		out, err := s.Cluster.Run(s.Options.Ctl, "-c", s.Others(old)[0].ConfigFile(), "rotate-password", "replicator", "--force")
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 1 {
			t.Errorf("rotate-password: got %v, want exit status 1\n%s", err, out)
		}
	})
	s.WaitQuery(old, "SELECT count(*) FROM pg_locks WHERE relation = 'pg_authid'::regclass AND NOT granted", "1")
	s.Must(old.Kill9(s.Ctx, cluster.Node))

	next := s.WaitStable()
	s.ExecOn(next, "CREATE TABLE after_failover ()")
	log, err := os.ReadFile(next.LogFile())
	s.Must(err)
	events := regexp.MustCompile(`.*(promoted to primary|replaced a superseded password).*`).FindAll(log, -1)
	t.Logf("%s", events)
	if !strings.Contains(string(log), "replaced a superseded password") {
		t.Errorf("%s did not complete the rotation", next.Name)
	}
}

func interruptInitSQL(s *harness.Scenario) {
	primary := s.WaitStable()
	s.WaitSetting(primary, "work_mem", "16MB")
	s.ExecOn(primary, "CREATE ROLE gate")
	path := s.WriteDeclaration("members.yaml", `roles: [{name: shop, password: generate}]
databases:
  - name: shop
    owner: shop
    init_sql: |
      CREATE TABLE IF NOT EXISTS items ();
      INSERT INTO items DEFAULT VALUES;
      DO $$ BEGIN WHILE EXISTS (SELECT FROM pg_roles WHERE rolname = 'gate') LOOP PERFORM pg_sleep(0.1); END LOOP; END $$;
`)
	s.ExpectCtl(0, []string{"reload", s.Options.Scope, primary.Name, "--force"})
	s.WaitOutput("have different declarations", "list")
	s.WaitQuery(primary, "SELECT count(*) FROM pg_database WHERE datname = 'shop'", "0")
	s.ExpectCtl(0, []string{"reload", "--force"})
	s.WaitQuery(primary, "SELECT count(*) FROM pg_stat_activity WHERE datname = 'shop' AND wait_event = 'PgSleep'", "1")
	s.Must(primary.Kill9(s.Ctx, cluster.Agent))
	s.Must(primary.Start())
	s.ExecOn(primary, "DROP ROLE gate")
	for _, m := range s.Members {
		s.WaitQueryAs(func() string { return harness.Credential(m, "shop", "uri") }, "SELECT current_database()", "shop")
	}
	s.WaitQueryAs(func() string { return harness.Credential(primary, "shop", "uri") }, "SELECT count(*) FROM items", "1")
	s.ExpectCtl(0, []string{"apply", "-f", path, "--dry-run"}, "Nothing to do")
}

func restLogin(s *harness.Scenario, m *cluster.Member, password string) int {
	s.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	r, err := http.NewRequestWithContext(s.Ctx, http.MethodPost, "https://"+m.API()+"/pgha/apply", strings.NewReader("{}"))
	s.Must(err)
	r.SetBasicAuth(cluster.APIUser, password)
	response, err := client.Do(r)
	s.Must(err)
	defer response.Body.Close()
	return response.StatusCode
}

func rotateAll(s *harness.Scenario) {
	primary := s.WaitStable()
	standby, absent := s.Others(primary)[0], s.Others(primary)[1]
	s.Must(absent.Stop(s.Ctx))
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the member to leave", func(ctx context.Context) (bool, string) {
		members, err := s.List(ctx)
		return len(members) == 2, fmt.Sprint(members, err)
	}))
	pid, oldShop := primary.PostmasterPID(), harness.Credential(primary, "shop", "uri")
	w := s.NewWriter(cluster.WriterOptions{})
	secrets := []string{harness.Credential(primary, "shop", "password")}
	s.Must(standby.WritePrivate(standby.ConfigFile(), []byte("{")))
	output := s.ExpectCtl(1, []string{"-c", primary.ConfigFile(), "rotate-password", "postgres", "--force"},
		"nothing was changed: member "+standby.Name)
	s.Must(standby.WriteConfig())
	var intruders []*pgx.Conn
	for _, m := range []*cluster.Member{primary, standby} {
		conn, err := pgx.Connect(s.Ctx, m.DSN())
		s.Must(err)
		defer conn.Close(s.Ctx)
		intruders = append(intruders, conn)
	}
	for _, name := range []string{"shop", "replicator", "rewinder", "--restapi", "postgres"} {
		if name == "postgres" { // the writer is a superuser
			s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
			s.CheckNoFailedWrites(w)
			w.Stop()
			s.Must(intruders[0].Ping(s.Ctx))
		}
		output += s.ExpectCtl(0, []string{"rotate-password", name, "--force"}, "on each member")
		secrets = append(secrets, harness.Credential(standby, strings.Replace(name, "--", "_", 1), "password"))
	}
	for i, conn := range intruders {
		if conn.Ping(s.Ctx) == nil {
			s.Errorf("session %d of the superuser has outlived its password", i)
		}
	}
	for _, dsn := range []string{oldShop, primary.DSN()} {
		if _, err := harness.QueryAs(s.Ctx, dsn, "SELECT 1"); err == nil || !strings.Contains(err.Error(), "28P01") {
			s.Errorf("login with a replaced password: %v", err)
		}
	}
	s.WaitQueryAs(func() string { return harness.Credential(standby, "shop", "uri") }, "SELECT count(*) FROM items", "1")

	// One standby must reconnect, and the other starts with the old passwords in its file and in its data.
	superuser := func() string {
		return loginDSN(primary, "postgres", harness.Credential(primary, "postgres", "password"), "postgres?"+s.SSLParameters())
	}
	sender, err := harness.QueryAs(s.Ctx, superuser(), "SELECT CASE WHEN pg_terminate_backend(pid) THEN pid END FROM pg_stat_replication")
	s.Must(err)
	s.Must(absent.Start())
	s.WaitQueryAs(superuser, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND pid <> "+sender, "2")
	s.Must(s.WaitRole(s.Ctx, absent, "replica", harness.RecoveryTimeout))
	for _, m := range s.Members {
		s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the REST password on "+m.Name, func(context.Context) (bool, string) {
			code := restLogin(s, m, harness.Credential(primary, "_restapi", "password"))
			return code == http.StatusBadRequest, fmt.Sprint(code)
		}))
		if code := restLogin(s, m, cluster.APIPassword); code != http.StatusUnauthorized {
			s.Errorf("%s: got status %d for the replaced REST password", m.Name, code)
		}
	}

	// After a restore or an interrupted rotation, PostgreSQL has the old password and the agent the new one.
	conn, err := pgx.Connect(s.Ctx, superuser())
	s.Must(err)
	defer conn.Close(s.Ctx)
	first, err := pgx.ParseConfig(primary.DSN())
	s.Must(err)
	_, err = conn.Exec(s.Ctx, "ALTER ROLE postgres PASSWORD '"+first.Password+"'")
	s.Must(err)
	s.Must(primary.Kill9(s.Ctx, cluster.Agent))
	s.Must(primary.Start())
	s.WaitQueryAs(superuser, "SELECT pg_is_in_recovery()", "false")
	if now := primary.PostmasterPID(); now != pid {
		s.Errorf("the primary was restarted: postmaster %d → %d", pid, now)
	}
	checkNotDisclosed(s, secrets, output)
}

// checkNotDisclosed searches output, the logs and the consensus store for secrets.
func checkNotDisclosed(s *harness.Scenario, secrets []string, output string) {
	s.Helper()
	places := map[string]string{"the output of pghactl": output}
	for _, m := range s.Members {
		for _, path := range []string{m.LogFile(), filepath.Join(m.StateDir(), "postgres.log")} {
			text, err := os.ReadFile(path)
			s.Must(err)
			places[path] = string(text)
		}
	}
	keys, err := s.Etcd.Client().Get(s.Ctx, "/", clientv3.WithPrefix())
	s.Must(err)
	for _, kv := range keys.Kvs {
		places[string(kv.Key)] = string(kv.Value)
	}
	for place, text := range places {
		for i, secret := range append(secrets, "SCRAM-SHA-256$") {
			if strings.Contains(text, secret) { // also true for a password that could not be read
				s.Errorf("%s contains secret %d", place, i)
			}
		}
	}
}
