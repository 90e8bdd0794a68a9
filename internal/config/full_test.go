package config

import (
	"os"
	"reflect"
	"strings"
	"testing"
)

// testdata/good/full.yml also serves as an example for users, so it must be complete.
func TestFullExample_HasEverySetting(t *testing.T) {
	data, err := os.ReadFile("testdata/good/full.yml")
	if err != nil {
		t.Fatal(err)
	}
	tree, err := parseFile("full.yml", data)
	if err != nil {
		t.Fatal(err)
	}
	text := string(data)
	for _, s := range bind("", &Config{}).all() {
		// One of several similar users or methods is enough.
		shown := tree.lookup(s.path) != nil || strings.Contains(text, s.key+":") ||
			(s.section() == "etcd3" && strings.Contains(text, "# or one of: host, url, proxy, srv with srv_suffix"))
		if !shown && tree.lookup(s.section()) != nil && s.key != "use_slots" {
			t.Errorf("%s is not shown", s.path)
		}
	}
	for _, key := range dynamicKeys() {
		old := strings.HasPrefix(key, "master_") || strings.HasPrefix(key, "permanent_") || key == "pause" || key == "standby_cluster"
		if !old && tree.get("bootstrap").get("dcs").get(key) == nil {
			t.Errorf("bootstrap.dcs.%s is not shown", key)
		}
	}
}

func TestFullExample_Values(t *testing.T) {
	c := mustLoad(t, "testdata/good/full.yml")
	checks := map[string]bool{
		"initdb": reflect.DeepEqual(c.Bootstrap.InitDB,
			CommandOptions{{Name: "encoding", Value: "UTF8"}, {Name: "locale", Value: "C.UTF-8"}, {Name: "data-checksums"}}),
		"parameters": c.PostgreSQL.Parameters["archive_mode"] == "on" && c.PostgreSQL.Parameters["pg_stat_statements.max"] == "10000",
		"log level":  c.Log.Level == "info" && c.Log.Type == "json",
		"tls":        c.RestAPI.TLS(),
		"watchdog":   c.Watchdog.Mode == WatchdogAutomatic,
		"config dir": c.PostgreSQL.ConfigDir == "/etc/postgresql/17/main",
		"no notes":   len(c.Warnings) == 0 && len(c.Ignored) == 0,
	}
	for name, ok := range checks {
		if !ok {
			t.Errorf("%s is wrong", name)
		}
	}
	if hosts, port := c.PostgreSQL.ListenAddresses(); strings.Join(hosts, " ") != "0.0.0.0 ::1" || port != 5432 {
		t.Errorf("listen: got %v, %d", hosts, port)
	}
}

func TestLoad_ResultsAreIndependent(t *testing.T) {
	first := mustLoad(t, "testdata/good/minimal.yml")
	first.PostgreSQL.BinName.Postgres = "changed"
	if second := mustLoad(t, "testdata/good/minimal.yml"); second.PostgreSQL.BinName.Postgres != "postgres" {
		t.Error("two loads share memory")
	}
}
