package setup

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres"
)

func testServer(listen string, settings map[string]string, hba ...string) *server {
	return &server{
		postmaster: postmaster{socketDir: "/run/postgresql"},
		Running:    &postgres.Running{ListenAddresses: listen, Settings: settings, HBA: hba, HBAMethod: "scram-sha-256"},
	}
}

func TestCheckServer(t *testing.T) {
	t.Parallel()
	onHost := testServer("*", nil)
	onHost.Clients = append(onHost.Clients, struct{ Role, Address string }{"shop", "10.0.0.2"})
	for name, c := range map[string]struct {
		server *server
		want   string
	}{
		"trust on loopback": {server: testServer("localhost", nil,
			"local all all trust", "host all all 127.0.0.1 255.255.255.255 trust", "host all all ::1/128 trust")},
		"trust in effect":      {server: testServer("localhost,10.0.0.1", nil, "host all all 10.0.0.0/8 trust")},
		"trust without listen": {testServer("localhost", nil, "host all all 10.0.0.0/8 trust"), "needs no password"},
		"trust on one network": {testServer("10.0.0.1", nil, "host all all 0.0.0.0/0 trust"), "needs no password"},
		"file of users":        {testServer("*", nil, "host all a,@admins all md5"), "refers to a file"},
		"include":              {testServer("*", nil, "include_dir rules"), "refers to a file"},
		"client certificates":  {testServer("*", nil, "hostssl all all all cert"), "--generate-config"},
		"certificate":          {testServer("*", map[string]string{"ssl": "on"}), "--replace-certificate"},
		"archive":              {testServer("*", map[string]string{"archive_mode": "on", "archive_command": "x"}), "omit --backup"},
		"unused archive":       {server: testServer("*", map[string]string{"archive_command": "x"})},
		"client on a host":     {onHost, `GRANT pgha_clients TO "shop"`},
	} {
		p := &hostfile.Host{Choices: defaults().Choices, ConfigFile: hostfile.DefaultConfig}
		p.Backup = "/mnt/backups"
		err := checkServer(p, Options{}, c.server)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(errhint.Text(err), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

func TestCheckProxyAccess(t *testing.T) {
	t.Parallel()
	hba := testServer("*", nil, "local all all trust", "host all all 127.0.0.1/32 trust",
		"host replication all 10.0.0.0 255.255.255.0 trust").hba([]string{"10.0.0.1"})
	for address, admitted := range map[string]bool{"10.0.0.1": true, "10.0.0.4": false, "10.0.1.4": true} {
		if err := checkProxyAccess(hba, address); (err == nil) != admitted {
			t.Errorf("%s: got %v, want admitted = %t", address, err, admitted)
		}
	}
}

func TestAdoptedConfiguration(t *testing.T) {
	t.Parallel()
	o := defaults()
	o.Adopted = "7001"
	first, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "17"))
	s := testServer("*", map[string]string{
		"work_mem": "7MB", "shop.mode": "on", "wal_level": "minimal", "max_wal_senders": "0", "wal_log_hints": "off",
		"ssl_key_file": "/etc/key", "log_directory": "/var/log/db", "archive_mode": "on", "archive_command": "/bin/push %p",
	}, "host all all 10.0.0.0/8 trust")
	s.patroni = map[string]any{"pause": true, "ttl": 20, "maximum_lag_on_failover": 7}
	if err := setAdoptedSettings(first.host, s); err != nil {
		t.Fatal(err)
	}
	c, err := config.Parse("pgha.yml", configuration(t, first), nil)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := c.InitialDynamic()
	if err != nil {
		t.Fatal(err)
	}
	d, _, _ := config.ParseDynamic(raw)
	e := config.Effective(c, d)
	for name, want := range map[string]string{
		"work_mem": "7MB", "shop.mode": "on", "wal_level": "replica", "max_wal_senders": "10", "wal_log_hints": "on",
		"log_directory": "/var/log/db", "archive_command": "/bin/push %p",
	} {
		if e.Parameters[name] != want {
			t.Errorf("%s = %q, want %q", name, e.Parameters[name], want)
		}
	}
	if local := slices.Sorted(maps.Keys(c.PostgreSQL.Parameters)); strings.Join(local, " ") != "log_directory unix_socket_directories" {
		t.Errorf("local parameters: %q", local)
	}
	if text := string(raw); strings.Contains(text, "pause") || !strings.Contains(text, `"maximum_lag_on_failover":7`) {
		t.Errorf("Patroni's settings were not filtered: %s", text)
	}
	reject := slices.Index(e.PgHBA, "host all,replication all 10.0.0.3/32 reject")
	if reject < 0 || reject > slices.Index(e.PgHBA, "host all all 10.0.0.0/8 trust") ||
		strings.Contains(strings.Join(e.PgHBA, "\n"), `"postgres"`) {
		t.Errorf("pg_hba exposes the trust rule, or overrides the rules for postgres: %q", e.PgHBA)
	}

	_, second := load(t, Options{Token: first.Token(), Config: hostfile.DefaultConfig},
		testMachine(t, "db2", "10.0.0.2", "17"))
	if !second.Bootstrap.Adopted || second.PostgreSQL.Authentication.Rewind.Username != hostfile.AdoptedRewindRole ||
		second.PostgreSQL.Authentication.Superuser.Password.IsSet() {
		t.Errorf("the second host may run initdb, or has the roles of a new cluster: %+v", second.PostgreSQL.Authentication)
	}
}
