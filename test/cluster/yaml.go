package cluster

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"

	"go.yaml.in/yaml/v3"
)

// WriteConfig writes the member's configuration file from the current options.
func (m *Member) WriteConfig() error {
	config := m.config()
	if m.c.Options.Config != nil {
		m.c.Options.Config(m.Name, config)
	}
	return m.writeYAML(config)
}

// Reconfigure writes the member's configuration file with a change that lasts until the next WriteConfig.
func (m *Member) Reconfigure(change func(config map[string]any)) error {
	config := m.config()
	if m.c.Options.Config != nil {
		m.c.Options.Config(m.Name, config)
	}
	change(config)
	return m.writeYAML(config)
}

func (m *Member) writeYAML(config map[string]any) error {
	data, err := yaml.Marshal(config)
	if err != nil {
		return fmt.Errorf("configuration of %s: %w", m.Name, err)
	}
	if err := os.WriteFile(m.ConfigFile(), data, 0o600); err != nil {
		return fmt.Errorf("configuration of %s: %w", m.Name, err)
	}
	return m.c.chown(m.ConfigFile())
}

// config returns the member's default configuration.
func (m *Member) config() map[string]any {
	o := m.c.Options
	config := map[string]any{
		"scope":     o.Scope,
		"namespace": "/service/",
		"name":      m.Name,
		"log":       map[string]any{"level": "INFO"},
		"restapi":   map[string]any{"listen": m.API(), "connect_address": m.API()},
		"watchdog":  map[string]any{"mode": "off"},
		"bootstrap": map[string]any{
			"dcs":    m.c.dynamic(),
			"initdb": []any{map[string]any{"encoding": "UTF8"}, map[string]any{"locale": "C"}, "data-checksums"},
		},
		"postgresql": map[string]any{
			"listen":          m.PG(),
			"connect_address": m.PG(),
			"data_dir":        m.DataDir(),
			"bin_dir":         o.PostgresBin,
			"pgpass":          filepath.Join(m.dir, "pgpass"),
			"authentication": map[string]any{
				"superuser":   map[string]any{"username": superuser, "password": superuserPassword},
				"replication": map[string]any{"username": "replicator", "password": replicationPassword},
				"rewind":      map[string]any{"username": "rewinder", "password": rewindPassword},
			},
			"parameters": map[string]any{"unix_socket_directories": m.SocketDir()},
			"pg_hba": []any{
				"local all all scram-sha-256",
				"host all all 127.0.0.0/8 scram-sha-256",
				"host all all 10.77.0.0/24 scram-sha-256",
				"host replication replicator 127.0.0.0/8 scram-sha-256",
				"host replication replicator 10.77.0.0/24 scram-sha-256",
			},
		},
	}
	store, section := o.Etcd.StoreSection(m.c.Etcd.Endpoints())
	if o.ExternalEtcdTLS {
		ca, cert := m.c.etcdCertificate()
		maps.Copy(section, map[string]any{"protocol": "https", "cacert": ca, "cert": cert, "key": cert})
	}
	config[store] = section
	if m.etcd != nil {
		config["pgha"] = map[string]any{"etcd": m.etcd.section()}
	}
	m.addTLS(config)
	m.addPoolers(config)
	return config
}

// dynamic returns bootstrap.dcs, the initial cluster settings.
func (c *Cluster) dynamic() map[string]any {
	parameters := map[string]any{
		// With mmap, a killed server leaves nothing outside its directory.
		"dynamic_shared_memory_type": "mmap",
		"shared_buffers":             "32MB",
		"max_connections":            50,
		"wal_keep_size":              "64MB",
		"max_wal_size":               "256MB",
	}
	maps.Copy(parameters, c.Options.Parameters)
	dynamic := map[string]any{
		"ttl":           int(c.Options.TTL.Seconds()),
		"loop_wait":     int(c.Options.LoopWait.Seconds()),
		"retry_timeout": int(c.Options.RetryTimeout.Seconds()),
		"postgresql": map[string]any{
			"use_pg_rewind": true, "use_slots": true, "parameters": parameters,
		},
	}
	if len(c.Options.Volumes) > 0 { // most tests with small volumes need the primary to fill its own
		dynamic["pgha"] = map[string]any{"low_disk_switchover": false}
	}
	maps.Copy(dynamic, c.Options.DCS)
	// Tests and benchmarks inject independent faults in quick succession.
	own := map[string]any{"failover_backoff": 0}
	configured, _ := dynamic["pgha"].(map[string]any)
	maps.Copy(own, configured)
	dynamic["pgha"] = own
	return dynamic
}
