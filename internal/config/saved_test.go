package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestLoad_InvalidClusterSettingsStopOnlyANewMember(t *testing.T) {
	const (
		member = "scope: s\nname: a\netcd3: {host: 'e:2379'}\nrestapi: {listen: '10.0.0.1:8008'}\n" +
			"postgresql: {listen: '10.0.0.1:5432', data_dir: %s/data,\n" +
			"  authentication: {superuser: {username: p}, replication: {username: r}}}\n"
		version, saved = "data/PG_VERSION", "data.pgha/" + SavedDynamicFile
		typo           = "bootstrap: {dcs: {ttl: 30s}}\npgha: {declared: {ttl: 30s}}"
	)
	existing := map[string]string{version: "17", saved: `{"ttl":20,"synchronous_mode":"quorum"}`}
	for name, tt := range map[string]struct {
		settings, problem string
		files             map[string]string
		starts            bool
	}{
		"as the chart writes it": {typo, `pgha.declared.ttl: "30s"`, existing, true},
		"backup":                 {"bootstrap: {}\npgha: {declared: {pgha: {backup: 'ftp://host'}}}", "pgha.backup", existing, true},
		"a ttl that is too short for the store": {
			"zookeeper: {hosts: [z]}\nbootstrap: {dcs: {ttl: 3}}\npgha: {declared: {ttl: 3}}", "bootstrap.dcs.ttl", existing, true,
		},
		"no data":                {typo, "pgha.declared.ttl", map[string]string{saved: existing[saved]}, false},
		"nothing saved":          {typo, "pgha.declared.ttl", map[string]string{version: "17"}, false},
		"damaged file":           {typo, "pgha.declared.ttl", map[string]string{version: "17", saved: "{"}, false},
		"a member's own setting": {"pgha: {declared: {ttl: 30s}, ui: on-demand}", "pgha.ui", existing, false},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			write := func(name, text string) {
				path := filepath.Join(dir, name)
				if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			text := fmt.Sprintf(member, dir) + tt.settings
			if strings.Contains(text, "zookeeper") {
				text = strings.Replace(text, "etcd3: {host: 'e:2379'}\n", "", 1)
			}
			write("pgha.yml", text)
			for name, text := range tt.files {
				write(name, text)
			}
			c, err := Load(filepath.Join(dir, "pgha.yml"), nil)
			if (err == nil) != tt.starts {
				t.Fatalf("got the error %v", err)
			}
			if tt.starts {
				if _, err := LoadClient(filepath.Join(dir, "pgha.yml"), nil); err != nil {
					t.Errorf("pghactl could not use the file: %v", err)
				}
				err = c.Mistakes
				if c.Pgha.Declared != nil || c.Pgha.DeclaredID != "" || !c.Pgha.DeclaredInvalid {
					t.Errorf("the member declares %v", c.Pgha.Declared)
				}
				if raw, err := c.InitialDynamic(); err != nil || !strings.Contains(string(raw), "quorum") {
					t.Errorf("the initial settings are %s, %v", raw, err)
				}
			}
			if !strings.Contains(err.Error(), tt.problem) {
				t.Errorf("got %v, want %s", err, tt.problem)
			}
		})
	}
}
