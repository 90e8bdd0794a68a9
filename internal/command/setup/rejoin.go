package setup

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcdserver"
	"github.com/pgha/pgha/internal/restapi"
)

// This file brings a host that is already set up in line with the cluster's current members.

// localTimeout limits the request to this host's agent, without which init prints the hosts that were saved last.
const localTimeout = 2 * time.Second

// etcdHosts returns the hosts of etcd's members according to the configuration, and as the agent has seen them last.
func etcdHosts(c *config.Config) (configured, current []string) {
	addresses := c.Pgha.Etcd.Seeds
	if len(addresses) == 0 {
		addresses = c.Etcd3.Hosts
	}
	for _, address := range addresses {
		configured = append(configured, hostOf(address))
	}
	for _, address := range c.KnownEtcdMembers() {
		current = append(current, hostOf(address))
	}
	// While a new cluster forms, etcd has only some of the configured members.
	if !slices.ContainsFunc(current, func(host string) bool { return !slices.Contains(configured, host) }) &&
		(len(current) == len(configured) || !hasFiles(c.PostgreSQL.DataDir) || len(current) == 0) {
		current = configured
	}
	return configured, current
}

// followCluster completes the plan of an existing host with the current members.
func (p *plan) followCluster(ctx context.Context, m machine) error {
	_ = p.withMembers(func(client *http.Client) error { // the strings then name only the etcd members
		ctx, cancel := context.WithTimeout(ctx, localTimeout)
		defer cancel()
		var document restapi.ClusterDocument
		err := getJSON(ctx, client, hostPort(p.Address, restPort), "/cluster", &document)
		p.addMemberHosts(document)
		return err
	})
	if err := p.findWitness(ctx); err != nil || !p.Join {
		return err
	}
	p.EtcdListen = m.listenAddress(p.Address)
	_, given, _ := parseToken(p.Token) // it is optional here
	p.memberHosts = append(p.memberHosts, given.Hosts...)
	if err := p.avoidSuperseded(ctx); err != nil {
		return err
	}
	if err := p.planSeat(ctx); err != nil {
		return err
	}
	c, err := config.Parse(p.Config, p.configuration(), nil)
	if err != nil || c.Pgha.Etcd.Enabled != p.voter || len(c.Pgha.Etcd.Seeds) == 0 {
		return flagError("join", "", "could not update the edited etcd settings in "+p.Config,
			"make them equal to those that pgha-agent init --token - --join --dry-run prints on a new host")
	}
	return nil
}

// withSeat returns an existing configuration with this host's part in etcd, and with the current members as seeds.
func (p *plan) withSeat(text string) string {
	replace := func(pattern, with string) {
		text = regexp.MustCompile(pattern).ReplaceAllLiteralString(text, with)
	}
	if p.voter {
		replace(`(?m)^  etcd:\n    enabled: false\n`, "  etcd:\n    enabled: true\n")
	} else {
		replace(`(?m)^  etcd:\n    enabled: true\n`, "  etcd:\n    enabled: false\n")
	}
	c, err := config.Parse(p.Config, []byte(text), nil)
	if want := endpoints(p.Hosts, etcdClientPort); err != nil || !sameElements(c.Pgha.Etcd.Seeds, want) {
		replace(`(?m)^(    #.*\n)*    seeds: \[.*\]\n`, seedsComment+"    seeds: ["+quoteList(want)+"]\n")
	}
	return text
}

func sameElements(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// seatChanges returns the changes that start or stop the etcd of an existing host. They follow those of its files.
func (p *plan) seatChanges(ctx context.Context) (changes []change) {
	if p.existing == nil || !p.Join {
		return nil
	}
	data := filepath.Join(p.EtcdDir, "etcd")
	marker := etcdserver.RemovedMarker(data)
	readmit := p.voter && !p.seat.seated && (exists(data) || exists(marker))
	active := p.startsUnits() && unitIs(ctx, "pgha-etcd", "active")
	if active && (readmit || !p.voter) {
		changes = append(changes, change{"Stopped pgha-etcd, which is no member.", func() error {
			return errors.Join(systemctl(ctx, "", "disable", "pgha-etcd").apply(), stopEtcdNow(ctx))
		}})
		active = false
	}
	if readmit {
		changes = append(changes, change{"Kept the data of the former etcd member in " + data + ".removed.", func() error {
			const script = `{ [ ! -e "$1" ] || mv -T --backup=numbered "$1" "$1.removed"; } && rm -f "$2"`
			_, err := run(ctx, "runuser", "-u", "postgres", "--", "sh", "-c", script, "sh", data, marker)
			return err
		}})
	}
	if !p.startsUnits() {
		return changes
	}
	if p.voter && (!active || !unitIs(ctx, "pgha-etcd", "enabled")) {
		changes = append(changes, systemctl(ctx, "Enabled and started pgha-etcd.", "enable", "--now", "pgha-etcd"))
	}
	if !p.Witness && string(p.configuration()) != string(p.existing) && unitIs(ctx, "pgha-agent", "active") {
		changes = append(changes, systemctl(ctx, "Restarted pgha-agent. PostgreSQL kept running.", "restart", "pgha-agent"))
	}
	return changes
}
