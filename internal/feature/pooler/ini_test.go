package pooler

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func minimalConfig(t *testing.T) Config {
	t.Helper()
	return Config{
		Dir: filepath.Join(t.TempDir(), "run"), Server: "[::1]:5000", Listen: ":6432", PoolMode: "transaction",
		Password: testPassword, MaxClients: 1000, MaxServers: 66,
	}
}

// generate returns the text of pgbouncer.ini and of the list of users.
func generate(t *testing.T, c Config) (ini, users string) {
	t.Helper()
	settings, err := c.settings()
	must(t, err)
	must(t, c.writeFiles(settings))
	read := func(name string) string {
		text, err := os.ReadFile(filepath.Join(c.Dir, name))
		must(t, err)
		return string(text)
	}
	return read(iniFile), read(usersFile)
}

func TestWriteFiles_Access(t *testing.T) {
	for name, tc := range map[string]struct {
		change  func(*Config)
		lines   []string
		omitted []string
	}{
		"defaults": {
			change: func(*Config) {},
			lines: []string{
				"* = host=::1 port=5000", // without user=, which would run all clients as that role
				"auth_type = scram-sha-256", "auth_user = pgha_pooler", "admin_users = pgha_pooler", "listen_addr = *",
				"auth_query = " + authQuery,
			},
			omitted: []string{"stats_users", "client_tls", "so_reuseport", testPassword},
		},
		"one address": {change: func(c *Config) { c.Listen = "127.0.0.1:6432" }, lines: []string{"listen_addr = 127.0.0.1"}},
		"TLS": {
			change: func(c *Config) { c.CertFile, c.KeyFile, c.CAFile = "/tls.crt", "/tls.key", "/ca.crt" },
			lines: []string{
				"client_tls_sslmode = require", "client_tls_cert_file = /tls.crt", "client_tls_key_file = /tls.key",
				"server_tls_sslmode = verify-ca", "server_tls_ca_file = /ca.crt",
			},
		},
		"further settings": {
			change: func(c *Config) { c.Settings = []string{" max_client_conn = 50 ", "ignore_startup_parameters=options"} },
			lines:  []string{"max_client_conn = 50", "ignore_startup_parameters = options,pgha_supervised"},
		},
		"without the reset": {
			change: func(c *Config) { c.Settings = []string{"server_reset_query_always=0"} },
			lines:  []string{"server_reset_query_always = 0"},
		},
		"a value cannot add a line": {
			change:  func(c *Config) { c.Settings = []string{"application_name_add_host=\nstats_users=x"} },
			omitted: []string{"\nstats_users"},
		},
	} {
		c := minimalConfig(t)
		tc.change(&c)
		ini, _ := generate(t, c)
		for _, line := range tc.lines {
			if !strings.Contains(ini, "\n"+line+"\n") {
				t.Errorf("%s: %q is missing from:\n%s", name, line, ini)
			}
		}
		for _, text := range tc.omitted {
			if strings.Contains(ini, text) {
				t.Errorf("%s: %q is in:\n%s", name, text, ini)
			}
		}
	}
}

func TestWriteFiles_ListsOnlyOwnUserInPrivateFile(t *testing.T) {
	c := minimalConfig(t)
	c.Password = `x" "postgres" "y`
	if _, users := generate(t, c); users != `"pgha_pooler" "x"" ""postgres"" ""y"`+"\n" {
		t.Errorf("got %s", users)
	}
	for _, name := range []string{".", iniFile, usersFile} {
		info, err := os.Stat(filepath.Join(c.Dir, name))
		if must(t, err); info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %s", name, info.Mode())
		}
	}
}

func TestSettings_RefusesToOverrideLogins(t *testing.T) {
	for _, setting := range []string{
		"auth_file=/x", "auth_user=postgres", "auth_query=SELECT 1", "admin_users=x", "ADMIN_USERS=x", "user=root",
		"listen_addr=*", "unix_socket_dir=/tmp", "server_tls_ca_file=/x", "so_reuseport=1", "%include /x",
	} {
		c := minimalConfig(t)
		c.Settings = []string{setting}
		if _, err := c.settings(); err == nil {
			t.Errorf("%s was accepted", setting)
		}
	}
}

// The chart refuses these settings before a pooler would exit because of them.
func TestFixedSettings_AreKnownToTheChart(t *testing.T) {
	chart, err := os.ReadFile("../../../deploy/helm/pgha/templates/_pooler.tpl")
	if err != nil {
		t.Fatal(err)
	}
	for name := range (Config{}).fixedSettings() {
		if !strings.Contains(string(chart), `"`+name+`"`) {
			t.Errorf("pgha.checkPooler does not list %s", name)
		}
	}
}

func TestSettings_ResetFitsVersion(t *testing.T) {
	const limit = 506 // PgBouncer closes the connection instead of sending a longer query
	for _, tt := range []struct {
		version, mode, set      string
		deallocates, searchPath bool
	}{
		{version: "1.18.0", deallocates: true},
		{version: "1.21.0"},
		{version: "1.25.2", set: preparedSetting + "=0", deallocates: true},
		{version: "1.25.2", mode: sessionMode, deallocates: true},
		{version: "1.26.0", searchPath: true},
		{version: "unknown", deallocates: true, searchPath: true},
	} {
		c := minimalConfig(t)
		c.Version, c.PoolMode, c.Settings = "PgBouncer "+tt.version, cmp.Or(tt.mode, c.PoolMode), strings.Fields(tt.set)
		settings, err := c.settings()
		must(t, err)
		query := settings[resetSetting]
		if settings[resetAlwaysSetting] != "1" || len(query) > limit ||
			strings.Contains(query, "DEALLOCATE ALL") != tt.deallocates ||
			strings.Contains(query, "search_path") != tt.searchPath {
			t.Errorf("%+v: got %s (%d bytes)", tt, query, len(query))
		}
	}
}
