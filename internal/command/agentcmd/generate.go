package agentcmd

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/postgres"
)

// entries is a YAML mapping that keeps the order of its keys.
type entries []entry

type entry struct {
	key   string
	value any
}

// MarshalYAML omits empty values.
func (e entries) MarshalYAML() (any, error) {
	m := &yaml.Node{Kind: yaml.MappingNode}
	for _, one := range e {
		var key, value yaml.Node
		key.SetString(one.key)
		if err := value.Encode(one.value); err != nil {
			return nil, err
		}
		if value.Value != "" || len(value.Content) > 0 {
			m.Content = append(m.Content, &key, &value)
		}
	}
	return m, nil
}

// changeMe is the placeholder for values that the operator must fill in.
const changeMe = "change-me"

// generateConfig writes a configuration file that Patroni also accepts (row C-014).
func generateConfig(cmd *cobra.Command, path string, f flags) error {
	r := &postgres.Running{
		Superuser: "postgres", DataDir: "/var/lib/postgresql/data", Port: "5432", ListenAddresses: "*",
		HBAMethod: "scram-sha-256",
		HBA:       []string{"local all all peer", "host all all 127.0.0.1/32 scram-sha-256"},
	}
	if f.generate {
		ctx, cancel := context.WithTimeout(cmd.Context(), 10*time.Second)
		defer cancel()
		var err error
		if r, err = postgres.FindRunning(ctx, f.dsn); err != nil {
			return err
		}
	}
	text, err := configFor(r, f.sample)
	if err != nil {
		return err
	}
	if path == "" {
		_, err = cmd.OutOrStdout().Write(text)
		return err
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600) // the file contains a password
	if err != nil {
		return err
	}
	if _, err = file.Write(text); err != nil {
		_ = file.Close()
		return err
	}
	return file.Close()
}

func configFor(r *postgres.Running, fresh bool) ([]byte, error) {
	host, subnet := localAddress()
	name, _ := os.Hostname()
	name, _, _ = strings.Cut(name, ".")
	replicator := cmp.Or(r.ReplicationRole, "replicator")
	listen := r.ListenAddresses
	if !strings.Contains(listen, "*") && !strings.Contains(listen, "0.0.0.0") && !strings.Contains(listen, host) {
		listen = host + ",localhost" // the other members must be able to connect
	}
	shared, local := r.SplitSettings()
	// A server that already has a certificate keeps it, because its clients may verify it.
	tls, ownCertificate := entries{{"secret", pki.NewSecret()}}, r.Settings["ssl"] == "on"
	if ownCertificate {
		tls = append(tls, entry{"postgresql", false})
	} else {
		for _, name := range []string{"ssl", "ssl_cert_file", "ssl_key_file"} {
			delete(shared, name)
			delete(local, name)
		}
	}
	superuserPassword := cmp.Or(r.Password, changeMe)
	replicationPassword := changeMe
	hbaType := "host"
	if fresh {
		superuserPassword = rand.Text()
		replicationPassword = rand.Text()
		hbaType = "hostssl"
	}
	bootstrap := entries{{"dcs", entries{
		{"ttl", 20},
		{"loop_wait", 5},
		{"retry_timeout", 5},
		{"maximum_lag_on_failover", 1 << 20},
		{"postgresql", entries{{"use_pg_rewind", true}, {"parameters", shared}}},
	}}}
	if fresh {
		bootstrap = append(bootstrap, entry{"initdb", []any{map[string]string{"encoding": "UTF8"}, "data-checksums"}})
	}
	configDir := r.ConfigDir
	if configDir == r.DataDir {
		configDir = ""
	}
	doc := entries{
		{"scope", cmp.Or(r.ClusterName, "main")},
		{"name", cmp.Or(name, "a")},
		{"etcd3", entries{{"hosts", []string{host + ":2379"}}}},
		{"restapi", entries{
			{"listen", host + ":8008"},
			{"connect_address", host + ":8008"},
			{"authentication", entries{{"username", "pgha"}, {"password", rand.Text()}}},
		}},
		{"bootstrap", bootstrap},
		{"postgresql", entries{
			{"listen", listen + ":" + r.Port},
			{"connect_address", net.JoinHostPort(host, r.Port)},
			{"data_dir", r.DataDir},
			{"config_dir", configDir},
			{"bin_dir", r.BinDir},
			{"authentication", entries{
				{"superuser", entries{{"username", r.Superuser}, {"password", superuserPassword}}},
				{"replication", entries{{"username", replicator}, {"password", replicationPassword}}},
			}},
			{"parameters", local},
			{"pg_hba", append(r.HBA,
				fmt.Sprintf("%s replication %s %s %s", hbaType, replicator, subnet, r.HBAMethod),
				fmt.Sprintf("%s all %s %s %s", hbaType, r.Superuser, subnet, r.HBAMethod))},
			{"pg_ident", r.Ident},
		}},
		{"pgha", entries{{"tls", tls}}},
	}
	var b bytes.Buffer
	for _, line := range headerLines(r, replicator, fresh) {
		b.WriteString(strings.TrimRight("# "+line, " ") + "\n")
	}
	enc := yaml.NewEncoder(&b)
	enc.SetIndent(2)
	if err := enc.Encode(doc); err != nil {
		return nil, err
	}
	return b.Bytes(), enc.Close()
}

// headerLines returns the comment at the top of the file, which lists the remaining manual steps.
func headerLines(r *postgres.Running, replicator string, fresh bool) []string {
	lines := []string{
		"This is a sample configuration. Before you start the agent:",
		"- make this file readable only by root and postgres: it contains passwords and the cluster secret",
		"- set the addresses of your etcd servers, and their credentials: whoever can write to etcd controls the cluster",
	}
	if !fresh {
		lines[0] = "This configuration was generated from the server on port " + r.Port +
			". Before you start the agent:"
		lines = append(lines, "- replace "+changeMe)
		if r.ReplicationRole == "" {
			lines = append(lines,
				"- create the replication role: CREATE ROLE "+replicator+" LOGIN REPLICATION PASSWORD '…'")
		}
		lines = append(lines, "- disable the service that starts PostgreSQL; the server can keep running, and the "+
			"agent takes it over")
		if r.Settings["ssl"] == "on" {
			lines = append(lines,
				"- PostgreSQL keeps its certificate, which the members do not verify; to use the cluster's, "+
					"remove pgha.tls.postgresql, ssl_cert_file and ssl_key_file")
		}
	}
	return append(lines, "For the other members, copy this file, change the name and addresses, and start with an "+
		"empty data directory.")
}

// localAddress returns the first non-loopback IPv4 address of this host and its subnet.
func localAddress() (host, subnet string) {
	addrs, _ := net.InterfaceAddrs()
	for _, a := range addrs {
		if n, ok := a.(*net.IPNet); ok && n.IP.To4() != nil && n.IP.IsGlobalUnicast() {
			return n.IP.String(), (&net.IPNet{IP: n.IP.Mask(n.Mask), Mask: n.Mask}).String()
		}
	}
	return "127.0.0.1", "127.0.0.1/32"
}
