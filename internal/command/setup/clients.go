package setup

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
)

// The ports of the proxy.
const (
	primaryPort = 5000
	replicaPort = 5001
	healthPort  = 5002
	// These are on loopback.
	pooledPrimaryPort = 5003
	pooledReplicaPort = 5004
	proxyMetricsPort  = 7000
)

func proxyPorts() []int {
	return []int{primaryPort, replicaPort, healthPort, pooledPrimaryPort, pooledReplicaPort, proxyMetricsPort}
}

// clients returns the settings that the cluster has after this run.
func (p *plan) clients() config.Clients {
	return config.Clients{Proxy: p.storedClients.Proxy, VIP: p.VIP, DNSName: p.DNSName}
}

// clients returns the valid ones of the stored settings. The agents report the others.
func (s clusterSettings) clients() config.Clients {
	c := config.Clients{Proxy: s.Pgha.Proxy == true}
	if vip, _ := s.Pgha.VIP.(string); config.ValidVIP(vip) {
		c.VIP = vip
	}
	if name, _ := s.Pgha.DNSName.(string); config.ValidDNSName(name) {
		c.DNSName = name
	}
	return c
}

// changesClients reports whether a flag requests an address for clients.
func (o Options) changesClients() bool { return o.VIP != "" || o.DNSName != "" }

func (o Options) validateClients() error {
	switch {
	case o.VIP != "" && !config.ValidVIP(o.VIP):
		return flagError("vip", o.VIP, "not a unicast IP address in its shortest form, without a prefix length",
			"use a free address in the hosts' subnet, such as --vip 10.0.0.10")
	case o.DNSName != "" && !config.ValidDNSName(o.DNSName):
		return flagError("dns-name", o.DNSName, "not a host name",
			"use the name of the load balancer, such as --dns-name db.example.com")
	}
	return nil
}

// adoptClients takes the addresses for clients from the cluster's settings. The flags in o can add to them, but not
// contradict them.
func (p *plan) adoptClients(o Options) error {
	stored := p.storedClients
	p.VIP, p.DNSName = cmp.Or(stored.VIP, o.VIP), cmp.Or(stored.DNSName, o.DNSName)
	const hint = "to change it, first run pghactl edit-config --set pgha."
	return cmp.Or(
		conflict("vip", o.VIP, p.VIP, "the cluster", hint+"vip="+o.VIP),
		conflict("dns-name", o.DNSName, p.DNSName, "the cluster", hint+"dns_name="+o.DNSName),
	)
}

// joinClients is adoptClients for a host that joins a running cluster, which it cannot change yet.
func (p *plan) joinClients() error {
	stored := p.storedClients
	const hint = "to add it, run pgha-agent init with this flag on each member, and on this host after it has joined"
	err := cmp.Or(conflict("vip", p.VIP, stored.VIP, "the cluster", hint),
		conflict("dns-name", p.DNSName, stored.DNSName, "the cluster", hint))
	return cmp.Or(err, p.adoptClients(Options{}))
}

// clientSettings returns the lines of the section pgha in bootstrap.dcs.
func (p *plan) clientSettings() string {
	text := "\n      proxy: true"
	if p.VIP != "" {
		text += fmt.Sprintf("\n      vip: %q", p.VIP)
	}
	if p.DNSName != "" {
		text += fmt.Sprintf("\n      dns_name: %q", p.DNSName)
	}
	return text
}

// storeClients returns the change that adds the addresses for clients to the settings of the running cluster.
func (p *plan) storeClients(ctx context.Context) []change {
	if p.existing == nil || p.clients() == p.storedClients {
		return nil
	}
	args, keys := []string{"--config-file", p.Config, "edit-config", "--force"}, []string(nil)
	for _, s := range [][3]string{
		{"pgha.vip", p.VIP, p.storedClients.VIP},
		{"pgha.dns_name", p.DNSName, p.storedClients.DNSName},
	} {
		if s[1] != s[2] {
			args, keys = append(args, "--set", s[0]+"="+s[1]), append(keys, s[0])
		}
	}
	return []change{{"Set " + strings.Join(keys, ", ") + " in the cluster's settings.", func() error {
		if _, err := run(ctx, "pghactl", args...); err != nil {
			return errhint.With(fmt.Errorf("could not change the cluster's settings: %w", err),
				"the cluster must be running; check it with pghactl list")
		}
		return nil
	}}}
}

// clientUnits returns the units through which clients reach the cluster.
func (p *plan) clientUnits() []string {
	units := []string{"pgha-proxy"}
	if p.VIP != "" {
		units = append(units, "pgha-vip")
	}
	return append(units, p.poolerUnits()...)
}

// clientFiles returns the files of the proxy and of the virtual IP address.
func (p *plan) clientFiles() ([]file, error) {
	// Without that user, the units are not installed either. systemd reads the file as root.
	group, err := lookupGroup("pgha-pooler", "")
	if err != nil {
		group = -1
	}
	environment := file{path: p.poolerEnvFile(), text: p.poolerEnvironment(), group: group}
	vip, err := p.vipFiles()
	return append(vip, environment), err
}

// clientRestarts returns the restarts of units that run with an outdated configuration. It inspects the running
// units, so that a repeated run also completes this step.
func (p *plan) clientRestarts(ctx context.Context) (changes []change) {
	if !p.startsUnits() {
		return nil
	}
	if p.VIP != "" && unitIs(ctx, "pgha-vip", "active") && !fileContains(runningVIPConfig, p.vipEntry()) {
		changes = append(changes, systemctl(ctx, "Restarted pgha-vip.", "try-restart", "pgha-vip"))
	}
	return changes
}

func fileContains(path, text string) bool {
	content, _ := os.ReadFile(path) // a missing file contains nothing
	return strings.Contains(string(content), text)
}
