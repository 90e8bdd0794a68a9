package cluster

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/command/setup"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/profile"
)

// Section returns the mapping at a path of a configuration, and creates it if necessary. Use it in Options.Config, so
// that the settings from init remain.
func Section(config map[string]any, path ...string) map[string]any {
	for _, key := range path {
		next, ok := config[key].(map[string]any)
		if !ok {
			next = map[string]any{}
			config[key] = next
		}
		config = next
	}
	return config
}

// runInit stores the output of `pgha-agent init --dry-run`, and takes the default mode and timeouts from it.
func (c *Cluster) runInit(ctx context.Context) error {
	o := &c.Options
	mode, err := o.Mode.initFlag()
	if err != nil {
		return err
	}
	var hosts []string // init refuses loopback addresses, so Member.config replaces these
	for i := range o.Names {
		hosts = append(hosts, fmt.Sprintf("192.0.2.%d", i+1))
	}
	var file bytes.Buffer
	err = setup.Run(ctx, setup.Options{
		Choices: hostfile.Choices{Hosts: hosts, SynchronousMode: mode},
		Address: hosts[0], Name: "first", BinDir: o.PostgresBin, Config: filepath.Join(c.Dir, "pgha.yml"),
		Format: "text", DryRun: true,
	}, setup.Console{In: strings.NewReader(""), Out: &file, Err: io.Discard})
	if err != nil {
		return fmt.Errorf("pgha-agent init: %w", err)
	}
	c.initFile = file.Bytes()
	var config map[string]any
	if err := yaml.Unmarshal(c.initFile, &config); err != nil {
		return fmt.Errorf("output of pgha-agent init: %w", err)
	}
	dcs := Section(config, "bootstrap", "dcs")
	shipped := func(key string) time.Duration {
		seconds, _ := dcs[key].(int)
		return time.Duration(seconds) * time.Second
	}
	setDuration(&o.TTL, shipped("ttl"))
	if o.TTL < shipped("ttl") {
		setDuration(&o.LoopWait, time.Second)
		setDuration(&o.RetryTimeout, time.Second)
	}
	setDuration(&o.LoopWait, shipped("loop_wait"))
	setDuration(&o.RetryTimeout, shipped("retry_timeout"))
	if o.Mode == "" {
		o.Mode = map[any]Mode{false: Asynchronous, true: Synchronous, "quorum": Quorum}[dcs["synchronous_mode"]]
	}
	return nil
}

// deviations lists how the options, before defaults are applied, depart from the layout, protection and timeouts that
// init gives three hosts. It does not inspect DCS, Parameters and Config, which mostly enable the feature under test.
func (o Options) deviations() []string {
	var list []string
	add := func(deviates bool, format string, args ...any) {
		if deviates {
			list = append(list, fmt.Sprintf(format, args...))
		}
	}
	add(o.PatroniConfig, "Patroni's configuration")
	add(len(o.Names) != 0 && len(o.Names) != len(defaultNames()), "members %d", len(o.Names))
	add(o.Etcd != EtcdEmbedded || os.Getenv(StoreVariable) != "", "external store")
	add(o.NoTLS, "no TLS")
	add(o.Mode != "" && o.Mode != Quorum, "mode %s", o.Mode)
	add(o.NoFailsafe, "no failsafe mode")
	add(o.NoFailoverBackoff, "no failover backoff")
	add(o.TTL != 0, "ttl %s", o.TTL)
	add(o.LoopWait != 0, "loop_wait %s", o.LoopWait)
	add(o.RetryTimeout != 0, "retry_timeout %s", o.RetryTimeout)
	return list
}

// WriteConfig writes the member's configuration file from the current options.
func (m *Member) WriteConfig() error { return m.Reconfigure(func(map[string]any) {}) }

// Reconfigure writes the member's configuration file with a change that lasts until the next WriteConfig.
func (m *Member) Reconfigure(change func(config map[string]any)) error {
	config, err := m.config()
	if err != nil {
		return fmt.Errorf("configuration of %s: %w", m.Name, err)
	}
	if m.c.Options.Config != nil {
		m.c.Options.Config(m.Name, config)
	}
	change(config)
	data, err := yaml.Marshal(config)
	if err != nil {
		return fmt.Errorf("configuration of %s: %w", m.Name, err)
	}
	return m.WritePrivate(m.ConfigFile(), data)
}

// config returns the file from init with the changes that the options ask for. So that many clusters fit onto one
// machine, it always replaces the names, addresses, paths and passwords, limits PostgreSQL's memory and WAL, and turns
// the watchdog off.
func (m *Member) config() (map[string]any, error) {
	var config map[string]any
	if err := yaml.Unmarshal(m.c.initFile, &config); err != nil {
		return nil, err
	}
	m.relocate(config)
	m.configureStore(config)
	m.configureTLS(config)
	dcs := Section(config, "bootstrap", "dcs")
	if m.c.Options.PatroniConfig { // Patroni has no such defaults
		delete(Section(dcs, "pgha"), "tune")
		delete(Section(dcs, "pgha"), "keep_slots")
		delete(Section(dcs, "postgresql", "parameters"), "wal_level")
	}
	m.c.configureDynamic(dcs)
	if m.c.Options.PatroniConfig {
		convertForPatroni(config)
	}
	m.addPoolers(config)
	return config, nil
}

func (m *Member) relocate(config map[string]any) {
	config["scope"] = m.c.Options.Scope
	config["name"] = m.Name
	Section(config, "watchdog")["mode"] = "off" // it would reset this machine

	api := Section(config, "restapi")
	api["connect_address"] = m.API()
	Section(api, "authentication")["password"] = APIPassword

	server := Section(config, "postgresql")
	server["connect_address"] = m.PG()
	server["data_dir"] = m.DataDir()
	server["bin_dir"] = m.c.Options.PostgresBin
	server["pgpass"] = filepath.Join(m.dir, "pgpass")
	Section(server, "parameters")["unix_socket_directories"] = m.SocketDir()
	Section(server, "authentication", "superuser")["password"] = superuserPassword
	Section(server, "authentication", "replication")["password"] = replicationPassword

	if m.host == nil || m.c.Options.PatroniConfig { // init listens on all addresses, which needs a namespace
		api["listen"] = m.API()
		server["listen"] = m.PG()
	}
}

func (m *Member) configureStore(config map[string]any) {
	if m.etcd != nil {
		maps.Copy(Section(config, "pgha", "etcd"), m.etcd.section())
		return
	}
	o := m.c.Options
	delete(Section(config, "pgha"), "etcd")
	Section(config, "pgha", "tls")["etcd"] = o.Etcd == EtcdEmbedded || o.Etcd == EtcdSeparate
	store, section := o.Etcd.StoreSection(m.c.Etcd.Endpoints())
	if o.ExternalEtcdTLS {
		ca, cert := m.c.etcdCertificate()
		maps.Copy(section, map[string]any{"protocol": "https", "cacert": ca, "cert": cert, "key": cert})
	}
	config[store] = section
}

func (m *Member) configureTLS(config map[string]any) {
	if !m.c.Options.NoTLS {
		Section(config, "pgha", "tls")["secret_file"] = m.SecretFile()
		return
	}
	delete(Section(config, "pgha"), "tls")
	UseLocalHBA(config, "local all all peer", "local replication all peer",
		"host replication replicator all scram-sha-256", "host all all all scram-sha-256")
}

// UseLocalHBA replaces the rules from init, which are a cluster setting, with lines in the member's file.
func UseLocalHBA(config map[string]any, lines ...any) {
	own, _ := config["pgha"].(map[string]any)
	delete(own, "member_hba")
	delete(Section(config, "bootstrap", "dcs", "postgresql"), "pg_hba")
	Section(config, "postgresql")["pg_hba"] = lines
}

// configureDynamic applies the options to bootstrap.dcs.
func (c *Cluster) configureDynamic(dcs map[string]any) {
	o := c.Options
	dcs["ttl"] = int(o.TTL.Seconds())
	dcs["loop_wait"] = int(o.LoopWait.Seconds())
	dcs["retry_timeout"] = int(o.RetryTimeout.Seconds())
	if o.NoFailsafe {
		dcs["failsafe_mode"] = false // the bootstrap would turn it on if it were missing
	}
	parameters := Section(dcs, "postgresql", "parameters")
	maps.Copy(parameters, map[string]any{
		// With mmap, a killed server leaves nothing outside its directory.
		"dynamic_shared_memory_type": "mmap",
		"shared_buffers":             "32MB",
		"max_connections":            50,
		"wal_keep_size":              "64MB",
		"max_wal_size":               "256MB",
	})
	if o.Mode == AnyOne {
		parameters["synchronous_standby_names"] = "ANY 1 (" + strings.Join(o.Names, ", ") + ")"
	}
	maps.Copy(parameters, o.Parameters)
	own := Section(dcs, "pgha") // what init has put there must stay
	if o.NoFailoverBackoff {
		own["failover_backoff"] = 0
	}
	maps.Copy(dcs, o.DCS)
	maps.Copy(own, Section(dcs, "pgha"))
	dcs["pgha"] = own
}

// RemoveLimits lets init's settings size PostgreSQL's memory and WAL. It returns the parameters of the cluster.
func RemoveLimits(config map[string]any) map[string]any {
	parameters := Section(config, "bootstrap", "dcs", "postgresql", "parameters")
	delete(parameters, "shared_buffers")
	delete(parameters, "max_wal_size")
	parameters["max_connections"] = profile.MaxConnections
	return parameters
}

// convertForPatroni completes Options.PatroniConfig.
func convertForPatroni(config map[string]any) {
	config["namespace"] = "/service/"
	delete(config, "pgha")
	delete(Section(config, "bootstrap", "dcs"), "synchronous_mode_strict")
	delete(Section(config, "bootstrap", "dcs", "pgha"), "servers") // Patroni would not be strict either
	UsePasswordLogins(config)
}

// UsePasswordLogins replaces the logins from init with those of Options.PatroniConfig, which require neither TLS nor a
// client certificate, and opens the REST API.
func UsePasswordLogins(config map[string]any) {
	delete(Section(config, "restapi"), "authentication")
	delete(Section(config, "bootstrap"), "roles")
	server := Section(config, "postgresql")
	delete(server, "use_unix_socket")
	Section(server, "authentication")["rewind"] = map[string]any{"username": "rewinder", "password": rewindPassword}
	UseLocalHBA(config,
		"local all all scram-sha-256",
		"host all all 127.0.0.0/8 scram-sha-256",
		"host all all 10.77.0.0/24 scram-sha-256",
		"host replication replicator 127.0.0.0/8 scram-sha-256",
		"host replication replicator 10.77.0.0/24 scram-sha-256",
	)
}
