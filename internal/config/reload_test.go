package config

import (
	"slices"
	"testing"
	"time"
)

func TestConfig_EverySettingDeclaresReload(t *testing.T) {
	for _, s := range bind("", &Config{}).all() {
		var tags []string
		for level := &s; level != nil; level = level.parent {
			tags = append(tags, level.list("reload")...)
		}
		valid := slices.Equal(tags, []string{"live"}) || slices.Equal(tags, []string{"restart"})
		if s.children() == nil && !valid {
			t.Errorf(`%s or one of its sections needs one tag reload:"live" or reload:"restart"; got %q`, s.path, tags)
		}
	}
}

func TestWaitForRestart_NamesChangedSettings(t *testing.T) {
	for _, tt := range []struct {
		change func(*Config)
		want   []string
	}{
		{func(*Config) {}, nil},
		{func(c *Config) { c.Scope, c.Name = "other", "b" }, []string{"name", "scope"}},
		{func(c *Config) { c.Etcd3.Username, c.Etcd3.Password = "u", NewSecret("p") }, nil},
		{func(c *Config) { c.Etcd3.Hosts = []string{"h"} }, []string{"etcd3.hosts"}},
		{func(c *Config) { c.ZooKeeper = &ZooKeeper{} }, []string{"zookeeper"}},
		{func(c *Config) { c.Watchdog.SafetyMargin = time.Minute }, []string{"watchdog"}},
		{func(c *Config) { c.PostgreSQL.DataDir = "/d" }, []string{"postgresql.data_dir"}},
		{func(c *Config) { c.PostgreSQL.Listen, c.PostgreSQL.PgHBA = "*:1", []string{"line"} }, nil},
		{func(c *Config) { c.Pgha.TLS.Secret = NewSecret("s") }, []string{"pgha.tls"}},
		{func(c *Config) { c.Pgha.Kubernetes.Proxy = "p" }, []string{"pgha.kubernetes.proxy"}},
		{func(c *Config) { c.Pgha.Kubernetes.StatefulSets, c.Pgha.DeclaredID = []string{"s"}, "id" }, nil},
	} {
		next := Default()
		tt.change(next)
		if got := WaitForRestart(Default(), next); !slices.Equal(got, tt.want) {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}

// Without bin_dir in the file, the directory is detected. A failed detection at a reload, for example during a package
// upgrade, is not a configuration change.
func TestWaitForRestart_IgnoresUndetectedBinDir(t *testing.T) {
	started, read := Default(), Default()
	started.PostgreSQL.BinDir = "/usr/lib/postgresql/15/bin"
	read.Log.Level = "debug" // takes effect immediately
	if got := WaitForRestart(started, read); len(got) != 0 {
		t.Errorf("unexpected pending restart: %q", got)
	}
	read.PostgreSQL.BinDir = "/opt/bin"
	if got := WaitForRestart(started, read); len(got) != 1 {
		t.Errorf("with a different bin_dir, pending restart = %q", got)
	}
}
