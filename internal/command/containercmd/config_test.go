package containercmd

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

// The configuration file in the image is complete only together with the variables that the entrypoint sets.
func TestImageConfig_IsCompletedByEntrypoint(t *testing.T) {
	stdout, stderr, status := runEntrypointWith(t, []string{imageConfig},
		"PATRONI_NAME=a", "POSTGRES_USER=admin", strongPassword, "PATRONI_REPLICATION_PASSWORD=y",
		"PATRONI_RESTAPI_USERNAME=pgha", "PATRONI_RESTAPI_PASSWORD_FILE="+secretFile(t, "z"))
	if status != 0 || strings.Contains(stderr, " WARNING: ") {
		t.Fatalf("exit status %d: %s", status, stderr)
	}
	got, err := config.Load(imageConfig, strings.Split(stdout, "\n"))
	if err != nil {
		t.Fatal(err)
	}
	if len(got.Warnings)+len(got.Mistakes)+len(got.Ignored) > 0 {
		t.Errorf("the agent reports: %v %v %v", got.Warnings, got.Mistakes, got.Ignored)
	}
	if mode := got.Bootstrap.DCS["synchronous_mode"]; mode != "quorum" {
		t.Errorf("a new cluster has synchronous_mode %v", mode)
	}
	if !got.Pgha.TLS.Required() {
		t.Error("TLS is not required")
	}
	for _, line := range got.PostgreSQL.PgHBA {
		if !strings.HasPrefix(line, "local ") && !strings.HasPrefix(line, "hostssl ") {
			t.Errorf("pg_hba.conf allows connections without TLS: %s", line)
		}
	}
	if got.PostgreSQL.ConnectAddress != "a:5432" || got.RestAPI.ConnectAddress != "a:8008" {
		t.Errorf("addresses %q, %q", got.PostgreSQL.ConnectAddress, got.RestAPI.ConnectAddress)
	}
	if auth := got.RestAPI.Authentication; auth.Username != "pgha" || auth.Password.Reveal() != "z" {
		t.Errorf("REST API user = %q, credentials set = %t", auth.Username, auth.IsSet())
	}
	if user := got.PostgreSQL.Authentication.Superuser.Username; user != "admin" {
		t.Errorf("superuser %q", user)
	}
}

func TestComposeEtcdConfig_IsValid(t *testing.T) {
	for _, name := range []string{"etcd1", "etcd2", "etcd3"} {
		stdout, _, _ := runEntrypointWith(t, []string{"etcd", deploy + "compose/" + name + ".yml"}, strongPassword)
		got, err := config.LoadClient(deploy+"compose/"+name+".yml", strings.Split(stdout, "\n"))
		if err != nil {
			t.Errorf("%s.yml: %v", name, err)
			continue
		}
		etcd := got.Pgha.Etcd
		if !etcd.Enabled || !got.Pgha.TLS.Required() || etcd.AdvertiseClient != name+":2379" || etcd.DataDir != "/var/lib/postgresql/data/etcd" {
			t.Errorf("%s.yml: %+v", name, etcd)
		}
	}
}

// loadWith returns the agent's configuration for a mounted file.
func loadWith(t *testing.T, text string, environment ...string) *config.Config {
	t.Helper()
	const required = "scope: s\netcd3: {host: 'e:2379'}\n"
	path := writeFile(t, t.TempDir()+"/own.yml", required+text)
	defaults := []string{strongPassword, "PATRONI_RESTAPI_LISTEN=0.0.0.0:8008"}
	if !strings.Contains(text, "listen") {
		defaults = append(defaults, "PATRONI_POSTGRESQL_LISTEN=0.0.0.0:5432")
	}
	stdout, stderr, status := runEntrypointWith(t, []string{path}, append(defaults, environment...)...)
	c, err := config.Load(path, strings.Split(stdout, "\n"))
	if status != 0 || err != nil {
		t.Fatalf("%s: %s %v", text, stderr, err)
	}
	return c
}

// A key counts at its own path, however the file spells it.
func TestEntrypoint_ParsesTheFile(t *testing.T) {
	data := t.TempDir() + "/own"
	for text, holds := range map[string]func(c *config.Config) bool{
		"postgresql:\n  authentication:\n    rewind: {username: r, password: p}": func(c *config.Config) bool {
			return c.RestAPI.Authentication.Username == "pgha" && c.RestAPI.Authentication.Password.IsSet()
		},
		"postgresql:\n  authentication:\n    superuser: {username: root}": func(c *config.Config) bool {
			user := c.PostgreSQL.Authentication.Superuser
			return user.Username == "root" && user.Password.Reveal() == password
		},
		"postgresql: {data_dir: " + data + "}": func(c *config.Config) bool {
			return c.PostgreSQL.DataDir == data && readFile(t, data+".pgha/name") == "box\n"
		},
		"postgresql: {authentication: {replication: {username: r, sslcert: /c, sslkey: /k}}}": func(c *config.Config) bool {
			user := c.PostgreSQL.Authentication.Replication
			return user.Username == "r" && !user.Password.IsSet()
		},
		"postgresql: {superuser: {password: own}, replication: {username: r, password: p}}": func(c *config.Config) bool {
			return c.PostgreSQL.Authentication.Superuser.Password.Reveal() == "own" && !c.RestAPI.Authentication.IsSet()
		},
		"postgresql: {superuser: {username: root}}": func(c *config.Config) bool {
			user := c.PostgreSQL.Authentication.Superuser
			return user.Username == "root" && user.Password.Reveal() == password
		},
		"restapi: {connect_address: 'api:1'}": func(c *config.Config) bool {
			return c.RestAPI.ConnectAddress == "api:1" && c.PostgreSQL.ConnectAddress == "box:5432"
		},
		"postgresql: {listen: '127.0.0.1,10.0.0.1:5433'}": func(c *config.Config) bool {
			return c.PostgreSQL.ConnectAddress == "box:5433"
		},
		"postgresql: {listen: '10.0.0.1:5433'}": func(c *config.Config) bool {
			return c.PostgreSQL.ConnectAddress == "10.0.0.1:5433"
		},
		"pgha:\n  etcd:\n    name: e": func(c *config.Config) bool { return c.Name == "box" },
	} {
		if c := loadWith(t, text); !holds(c) {
			t.Errorf("%s: got %+v", text, c)
		}
	}
}

// Released images overlooked these keys in flow style, so the data is at the default path.
func TestEntrypoint_RefusesToAbandonData(t *testing.T) {
	volume := t.TempDir()
	writeFile(t, volume+"/pgdata/PG_VERSION", "17\n")
	writeFile(t, volume+"/etcd/member/db", "")
	for setting, text := range map[string]string{
		"postgresql.data_dir": "postgresql: {data_dir: " + t.TempDir() + "}",
		"pgha.etcd.data_dir":  "pgha: {etcd: {data_dir: " + t.TempDir() + "}}",
	} {
		file := writeFile(t, t.TempDir()+"/own.yml", text)
		_, stderr, status := runEntrypointWith(t, []string{file}, strongPassword, "PGDATA="+volume+"/pgdata")
		if status != 1 || !strings.HasPrefix(stderr, setting+"=") {
			t.Errorf("%s: status %d: %s", text, status, stderr)
		}
	}
}

func TestEntrypoint_PassesRolesToTheAgent(t *testing.T) {
	passwords := []string{"POSTGRES_ADMIN_PASSWORD=0123", "POSTGRES_MONITOR_PASSWORD=on", "POSTGRES_DB=yes"}
	c := loadWith(t, "bootstrap: {}", passwords...)
	roles := c.Bootstrap.Roles
	if roles.AdminPassword.Reveal() != "0123" || roles.Database != "yes" || c.Pgha.MonitorPassword.Reveal() != "on" {
		t.Errorf("got %+v", c)
	}
	if c := loadWith(t, "", passwords...); c.Bootstrap != nil {
		t.Error("a member without the section bootstrap could create a cluster")
	}

	data := t.TempDir() + "/pgdata"
	writeFile(t, data+"/PG_VERSION", "17\n")
	first, second := loadWith(t, "", "PGDATA="+data), loadWith(t, "", "PGDATA="+data)
	if !first.Pgha.CreateReplicationRole || second.Pgha.CreateReplicationRole || c.Pgha.CreateReplicationRole {
		t.Error("only the first start on data of another image must create the replication role")
	}
}

func TestEntrypoint_RunsDataWithItsOwnVersion(t *testing.T) {
	programs, data := t.TempDir(), t.TempDir()+"/pgdata"
	writeFile(t, programs+"/16/bin/postgres", "")
	for version, want := range map[string]string{"16": programs + "/16/bin", "15": programs + "/17/bin"} {
		writeFile(t, data+"/PG_VERSION", version+"\n")
		c := loadWith(t, "postgresql: {bin_dir: "+programs+"/17/bin}", "PGDATA="+data, "PROGRAMS="+programs)
		if c.PostgreSQL.BinDir != want {
			t.Errorf("version %s: got %s", version, c.PostgreSQL.BinDir)
		}
	}
}
