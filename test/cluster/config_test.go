package cluster

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"go.yaml.in/yaml/v3"
)

// flatten returns the values of a configuration by their paths.
func flatten(prefix string, config map[string]any) map[string]string {
	values := map[string]string{}
	for key, value := range config {
		if section, ok := value.(map[string]any); ok {
			maps.Copy(values, flatten(prefix+key+".", section))
		} else {
			values[prefix+key] = fmt.Sprint(value)
		}
	}
	return values
}

func TestConfig_DiffersFromInitOnlyAsDocumented(t *testing.T) {
	options, err := Options{Agent: "/bin/false"}.WithDefaults() // nothing is started
	must(t, err)
	c := &Cluster{Options: options, Dir: t.TempDir(), ports: &ports{}}
	defer c.ports.release()
	must(t, c.runInit(t.Context()))
	must(t, c.makeAddresses())
	must(t, c.layoutEtcd())
	var shipped map[string]any
	must(t, yaml.Unmarshal(c.initFile, &shipped))

	const parameters = "bootstrap.dcs.postgresql.parameters."
	documented := []string{ // see Member.config
		"scope", "name",
		"restapi.listen", "restapi.connect_address", "postgresql.listen", "postgresql.connect_address",
		"pgha.etcd.listen_client", "pgha.etcd.listen_peer", "pgha.etcd.advertise_client", "pgha.etcd.advertise_peer",
		"pgha.etcd.seeds", "pgha.etcd.data_dir", "pgha.tls.secret_file",
		"postgresql.data_dir", "postgresql.bin_dir", "postgresql.pgpass",
		"postgresql.parameters.unix_socket_directories",
		"restapi.authentication.password",
		"postgresql.authentication.superuser.password", "postgresql.authentication.replication.password",
		parameters + "dynamic_shared_memory_type", parameters + "shared_buffers", parameters + "max_connections",
		parameters + "wal_keep_size", parameters + "max_wal_size",
		"watchdog.mode",
	}
	want := flatten("", shipped)
	for _, m := range c.Members {
		config, err := m.config()
		must(t, err)
		got := flatten("", config)
		all := maps.Clone(want)
		maps.Copy(all, got)
		for key := range all {
			if got[key] != want[key] && (got[key] == "" || !slices.Contains(documented, key)) {
				t.Errorf("%s of %s is %q, but init writes %q", key, m.Name, got[key], want[key])
			}
		}
	}
}
