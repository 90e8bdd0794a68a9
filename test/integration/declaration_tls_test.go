//go:build integration

package integration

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
)

// TestDeclaration_FailoverAndRotation has the leader apply pgha.declaration, and rotates every password.
func TestDeclaration_FailoverAndRotation(t *testing.T) {
	// Not parallel, because it asserts timing.
	o := cluster.Options{Idle: true, Parameters: map[string]any{"log_statement": "all"}}
	var path string
	o.Config = func(_ string, config map[string]any) {
		config["pgha"].(map[string]any)["declaration"] = path
		cluster.Section(config, "pgha")["declared"] = parameters(map[string]any{"work_mem": "16MB"})
		cluster.Section(config, "postgresql", "authentication")["rewind"] = map[string]any{
			"username": "rewinder", "password": "first rewind password",
		}
		delete(cluster.Section(config, "bootstrap"), "post_bootstrap") // log_statement would log the verifier in it
	}
	s := newScenario(t, o)
	path = s.writeDeclaration("members.yaml", "roles: [{name: shop, password: generate}]")
	for _, m := range s.Members {
		s.must(m.WriteConfig())
	}
	s.must(s.StartAll())
	s.step("an interrupted init_sql runs once", func(s *scenario) { s.interruptInitSQL() })
	s.step("the next leader has the password", func(s *scenario) {
		old := s.waitStable()
		password := credential(old, "shop", "password")
		s.execOn(old, "ALTER ROLE shop CREATEDB PASSWORD NULL")
		s.expectCtl(0, []string{"switchover", "--force"})
		next := s.waitStable()
		s.waitQueryAs(func() string { return loginDSN(next, "shop", password, "shop") },
			"SELECT count(*) FROM items, pg_roles WHERE rolname = user AND NOT rolcreatedb", "1")
		s.expectCtl(1, s.applyArgs("roles: [{name: shop, createdb: true}]"), "would revert this one")
	})
	// This step is last, because the harness cannot log in afterwards.
	s.step("rotation causes no role change", func(s *scenario) { s.rotateAll() })
}

// The leader fails when the members have a new replication password and PostgreSQL does not. In strict mode the next
// leader must set it without a standby.
func TestDeclaration_FailoverDuringReplicationRotation(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	old := s.waitStable()
	blocker, err := pgx.Connect(s.ctx, old.DSN())
	s.must(err)
	defer blocker.Close(s.ctx)
	_, err = blocker.Exec(s.ctx, "BEGIN; LOCK pg_authid IN SHARE MODE")
	s.must(err)
	var rotation sync.WaitGroup
	defer rotation.Wait()
	rotation.Go(func() { // a command that names a file of the old leader would be killed with that node
		out, err := s.Cluster.Run(s.Options.Ctl, "-c", s.Others(old)[0].ConfigFile(), "rotate-password", "replicator", "--force")
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 1 {
			t.Errorf("rotate-password: got %v, want exit status 1\n%s", err, out)
		}
	})
	s.waitQuery(old, "SELECT count(*) FROM pg_locks WHERE relation = 'pg_authid'::regclass AND NOT granted", "1")
	s.must(old.Kill9(s.ctx, cluster.Node))

	next := s.waitStable()
	s.execOn(next, "CREATE TABLE after_failover ()")
	log, err := os.ReadFile(next.LogFile())
	s.must(err)
	events := regexp.MustCompile(`.*(promoted to primary|replaced a superseded password).*`).FindAll(log, -1)
	t.Logf("%s", events)
	if !strings.Contains(string(log), "replaced a superseded password") {
		t.Errorf("%s did not complete the rotation", next.Name)
	}
}

func (s *scenario) interruptInitSQL() {
	primary := s.waitStable()
	s.waitSetting(primary, "work_mem", "16MB")
	s.execOn(primary, "CREATE ROLE gate")
	path := s.writeDeclaration("members.yaml", `roles: [{name: shop, password: generate}]
databases:
  - name: shop
    owner: shop
    init_sql: |
      CREATE TABLE IF NOT EXISTS items ();
      INSERT INTO items DEFAULT VALUES;
      DO $$ BEGIN WHILE EXISTS (SELECT FROM pg_roles WHERE rolname = 'gate') LOOP PERFORM pg_sleep(0.1); END LOOP; END $$;
`)
	s.expectCtl(0, []string{"reload", s.Options.Scope, primary.Name, "--force"})
	s.waitOutput("have different declarations", "list")
	s.waitQuery(primary, "SELECT count(*) FROM pg_database WHERE datname = 'shop'", "0")
	s.expectCtl(0, []string{"reload", "--force"})
	s.waitQuery(primary, "SELECT count(*) FROM pg_stat_activity WHERE datname = 'shop' AND wait_event = 'PgSleep'", "1")
	s.must(primary.Kill9(s.ctx, cluster.Agent))
	s.must(primary.Start())
	s.execOn(primary, "DROP ROLE gate")
	for _, m := range s.Members {
		s.waitQueryAs(func() string { return credential(m, "shop", "uri") }, "SELECT current_database()", "shop")
	}
	s.waitQueryAs(func() string { return credential(primary, "shop", "uri") }, "SELECT count(*) FROM items", "1")
	s.expectCtl(0, []string{"apply", "-f", path, "--dry-run"}, "Nothing to do")
}

func (s *scenario) restLogin(m *cluster.Member, password string) int {
	s.Helper()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	r, err := http.NewRequestWithContext(s.ctx, http.MethodPost, "https://"+m.API()+"/pgha/apply", strings.NewReader("{}"))
	s.must(err)
	r.SetBasicAuth(cluster.APIUser, password)
	response, err := client.Do(r)
	s.must(err)
	defer response.Body.Close()
	return response.StatusCode
}

func (s *scenario) rotateAll() {
	primary := s.waitStable()
	standby, absent := s.Others(primary)[0], s.Others(primary)[1]
	s.must(absent.Stop(s.ctx))
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the member to leave", func(ctx context.Context) (bool, string) {
		members, err := s.List(ctx)
		return len(members) == 2, fmt.Sprint(members, err)
	}))
	pid, oldShop := primary.PostmasterPID(), credential(primary, "shop", "uri")
	w := s.startWriter(cluster.WriterOptions{})
	secrets := []string{credential(primary, "shop", "password")}
	s.must(standby.WritePrivate(standby.ConfigFile(), []byte("{")))
	output := s.expectCtl(1, []string{"-c", primary.ConfigFile(), "rotate-password", "postgres", "--force"},
		"nothing was changed: member "+standby.Name)
	s.must(standby.WriteConfig())
	var intruders []*pgx.Conn
	for _, m := range []*cluster.Member{primary, standby} {
		conn, err := pgx.Connect(s.ctx, m.DSN())
		s.must(err)
		defer conn.Close(s.ctx)
		intruders = append(intruders, conn)
	}
	for _, name := range []string{"shop", "replicator", "rewinder", "--restapi", "postgres"} {
		if name == "postgres" { // the writer is a superuser
			s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
			s.checkNoFailedWrites(w)
			w.Stop()
			s.must(intruders[0].Ping(s.ctx))
		}
		output += s.expectCtl(0, []string{"rotate-password", name, "--force"}, "on each member")
		secrets = append(secrets, credential(standby, strings.Replace(name, "--", "_", 1), "password"))
	}
	for i, conn := range intruders {
		if conn.Ping(s.ctx) == nil {
			s.Errorf("session %d of the superuser has outlived its password", i)
		}
	}
	for _, dsn := range []string{oldShop, primary.DSN()} {
		if _, err := queryAs(s.ctx, dsn, "SELECT 1"); err == nil || !strings.Contains(err.Error(), "28P01") {
			s.Errorf("login with a replaced password: %v", err)
		}
	}
	s.waitQueryAs(func() string { return credential(standby, "shop", "uri") }, "SELECT count(*) FROM items", "1")

	// One standby must reconnect, and the other starts with the old passwords in its file and in its data.
	superuser := func() string {
		return loginDSN(primary, "postgres", credential(primary, "postgres", "password"), "postgres?"+s.SSLParameters())
	}
	sender, err := queryAs(s.ctx, superuser(), "SELECT CASE WHEN pg_terminate_backend(pid) THEN pid END FROM pg_stat_replication")
	s.must(err)
	s.must(absent.Start())
	s.waitQueryAs(superuser, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND pid <> "+sender, "2")
	s.must(s.WaitRole(s.ctx, absent, "replica", recoveryTimeout))
	for _, m := range s.Members {
		s.must(s.WaitFor(s.ctx, shortTimeout, "the REST password on "+m.Name, func(context.Context) (bool, string) {
			code := s.restLogin(m, credential(primary, "_restapi", "password"))
			return code == http.StatusBadRequest, fmt.Sprint(code)
		}))
		if code := s.restLogin(m, cluster.APIPassword); code != http.StatusUnauthorized {
			s.Errorf("%s: got status %d for the replaced REST password", m.Name, code)
		}
	}

	// After a restore or an interrupted rotation, PostgreSQL has the old password and the agent the new one.
	conn, err := pgx.Connect(s.ctx, superuser())
	s.must(err)
	defer conn.Close(s.ctx)
	first, err := pgx.ParseConfig(primary.DSN())
	s.must(err)
	_, err = conn.Exec(s.ctx, "ALTER ROLE postgres PASSWORD '"+first.Password+"'")
	s.must(err)
	s.must(primary.Kill9(s.ctx, cluster.Agent))
	s.must(primary.Start())
	s.waitQueryAs(superuser, "SELECT pg_is_in_recovery()", "false")
	if now := primary.PostmasterPID(); now != pid {
		s.Errorf("the primary was restarted: postmaster %d → %d", pid, now)
	}
	s.checkNotDisclosed(secrets, output)
}

// checkNotDisclosed searches output, the logs and the consensus store for secrets.
func (s *scenario) checkNotDisclosed(secrets []string, output string) {
	s.Helper()
	places := map[string]string{"the output of pghactl": output}
	for _, m := range s.Members {
		for _, path := range []string{m.LogFile(), filepath.Join(m.StateDir(), "postgres.log")} {
			text, err := os.ReadFile(path)
			s.must(err)
			places[path] = string(text)
		}
	}
	keys, err := s.Etcd.Client().Get(s.ctx, "/", clientv3.WithPrefix())
	s.must(err)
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
