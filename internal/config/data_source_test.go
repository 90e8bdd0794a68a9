package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func loadDataSource(t *testing.T, bootstrap string) (*Config, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pgha.yml")
	text := "scope: main\nname: a\nrestapi: {listen: '127.0.0.1:8008', connect_address: '10.0.0.1:8008'}\n" +
		"etcd3: {hosts: ['127.0.0.1:2379']}\nbootstrap: " + bootstrap + "\npostgresql:\n  data_dir: /data/pg\n" +
		"  listen: 0.0.0.0:5432\n  connect_address: 10.0.0.1:5432\n" +
		"  authentication: {superuser: {username: postgres, password: x}, replication: {username: r, password: y}}\n"
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return Load(path, nil)
}

func TestDataSource_Valid(t *testing.T) {
	c, err := loadDataSource(t, `{data_source: {cluster: prod, backup: /backups, to_time: 2026-05-04T12:00:00.5+02:00}}`)
	if err != nil {
		t.Fatal(err)
	}
	s, want := c.Bootstrap.DataSource, time.Date(2026, 5, 4, 10, 0, 0, 5e8, time.UTC)
	if c.Bootstrap.Method != RepositoryMethod || !s.Repository.Archives() || !s.Target().Time().Equal(want) {
		t.Errorf("got method %s and %+v", c.Bootstrap.Method, s)
	}
	// A section without keys must not become initdb.
	for _, empty := range []string{"{data_source: {}}", "{data_source: }"} {
		if c, err = loadDataSource(t, empty); err == nil && c.Bootstrap.Method != RepositoryMethod {
			t.Errorf("%s creates an empty database", empty)
		}
	}
}

func TestDataSource_Invalid(t *testing.T) {
	for bootstrap, want := range map[string]string{
		`{data_source: {to_time: "2026-05-04 12:00:00"}}`:                           "UTC offset",
		`{data_source: {to_lsn: 0/30x}}`:                                            "WAL position",
		`{data_source: {to_xid: last}}`:                                             "transaction ID",
		`{data_source: {to_xid: 900, to_name: x}}`:                                  "at most one",
		`{data_source: {to_tim: "2026-05-04 12:00:00Z"}}`:                           "to_tim",
		`{data_source: {backup: relative}}`:                                         "absolute path",
		`{data_source: {}, method: other}`:                                          "keep one",
		`{dcs: {standby_cluster: {restore_command: pgha.backup}}, data_source: {}}`: "standby_cluster",
	} {
		if _, err := loadDataSource(t, bootstrap); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want an error with %q", bootstrap, err, want)
		}
	}
}

func TestEffective_RepositoryMethods(t *testing.T) {
	c, err := loadDataSource(t, "{}")
	if err != nil {
		t.Fatal(err)
	}
	for more, want := range map[string]string{
		``: "pgha.backup basebackup",
		`, "postgresql": {"create_replica_methods": ["basebackup"]}`:      "basebackup",
		`, "postgresql": {"basebackup": {"tablespace-mapping": "/a=/b"}}`: "basebackup",
	} {
		d, _, err := ParseDynamic([]byte(`{"pgha": {"backup": "/backups"}` + more + `}`))
		var got []string
		for _, m := range Effective(c, d).ReplicaMethods {
			got = append(got, m.Name)
		}
		if err != nil || strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, %v, want %s", more, got, err, want)
		}
	}
}
