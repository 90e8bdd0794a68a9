package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	joinHint       = "to add this host to a running cluster, use --join"
	requestTimeout = 8 * time.Second
	anyAddress     = "0.0.0.0"
)

// listenAddress returns the IP address to bind to for an advertised address, which may be a name or behind NAT.
func (m machine) listenAddress(address string) string {
	if ip, err := netip.ParseAddr(address); err == nil && slices.Contains(m.addresses, ip) {
		return address
	}
	return anyAddress
}

// newMemberAddress returns the address of a host that is not in o.Hosts: --address, or else the source address of its
// route to the cluster.
func newMemberAddress(ctx context.Context, o Options) (string, error) {
	const hint = "set --address to the name or IP address at which the other members reach this host"
	if o.Address != "" {
		if validateHosts([]string{o.Address, o.Hosts[0]}) != nil {
			return "", flagError("address", o.Address, "the other members cannot connect to this address", hint)
		}
		return o.Address, nil
	}
	var conn net.Conn
	var err error
	for _, host := range o.Hosts {
		if conn, err = new(net.Dialer).DialContext(ctx, "udp", hostPort(host, restPort)); err == nil { // sends no packet
			break
		}
	}
	if err != nil {
		return "", flagError("address", "", "could not detect it: "+err.Error(), hint)
	}
	host, _, err := net.SplitHostPort(conn.LocalAddr().String())
	return host, errors.Join(err, conn.Close())
}

// identity returns the cluster secret and its CAs. The file takes precedence over the token, because the secret may
// have been rotated.
func (p *plan) identity() (secret string, _ *pki.Identity, _ error) {
	data, err := os.ReadFile(p.SecretFile)
	if errors.Is(err, fs.ErrNotExist) || p.newSecret {
		data = []byte(p.token.String())
	} else if err != nil {
		return "", nil, fmt.Errorf("could not read the cluster secret: %w", err)
	}
	identity, err := pki.Load(pki.Options{Secret: string(data)})
	return string(data), identity, err
}

// runningCluster holds the responses of one member.
type runningCluster struct {
	document restapi.ClusterDocument
	poolers  []pooler.Status
	status   struct {
		ServerVersion int `json:"server_version"`
	}
	settings clusterSettings
}

// clusterSettings holds the cluster settings in which the choices of init are stored.
type clusterSettings struct {
	SynchronousMode any `json:"synchronous_mode"`
	PostgreSQL      struct {
		HBA []string `json:"pg_hba"`
	} `json:"postgresql"`
	Pgha struct {
		Adopted any `json:"adopted"`

		Backup any `json:"backup"`

		Proxy   any `json:"proxy"`
		VIP     any `json:"vip"`
		DNSName any `json:"dns_name"`
	} `json:"pgha"`
}

// takeSettings replaces the choices that are stored in the cluster's settings. A host that joins and a host that prints
// the token both use it.
func (c *Choices) takeSettings(s clusterSettings) {
	c.Adopted, _ = s.Pgha.Adopted.(string)
	switch mode := strings.ToLower(fmt.Sprint(s.SynchronousMode)); mode {
	case "quorum":
		c.SynchronousMode = mode
	case "true", "on", "yes", "1":
		c.SynchronousMode = "on"
	default:
		c.SynchronousMode = "off"
	}
	backup, _ := config.ParseBackup("pgha.backup", s.Pgha.Backup) // the agents report an invalid section
	c.Backup = backup.To
	c.storedClients = s.clients()
}

// inspectCluster verifies that this host can join the running cluster. It takes the version of PostgreSQL, the pooler
// and the backup settings from there, because those in the token may be out of date.
func (p *plan) inspectCluster(ctx context.Context) error {
	if err := p.avoidSuperseded(ctx); err != nil {
		return err
	}
	var newest runningCluster // a standby can keep the old version after a major upgrade
	var errs []error
	var mu sync.Mutex
	queryAll := func(client *http.Client, hosts []string) {
		var wg sync.WaitGroup
		for _, address := range endpoints(hosts, restPort) {
			wg.Go(func() {
				c, err := queryMember(ctx, client, address)
				mu.Lock()
				defer mu.Unlock()
				p.addMemberHosts(c.document)
				p.Pooler = p.Pooler || slices.ContainsFunc(c.poolers, func(s pooler.Status) bool { return s.OnMember })
				if errs = append(errs, err); err == nil && c.status.ServerVersion > newest.status.ServerVersion {
					newest = c
				}
			})
		}
		wg.Wait()
	}
	err := p.withMembers(func(client *http.Client) error {
		queryAll(client, p.Hosts)
		queryAll(client, slices.DeleteFunc(slices.Clone(p.memberHosts),
			func(host string) bool { return slices.Contains(p.Hosts, host) }))
		return nil
	})
	if err != nil {
		return err
	}
	if newest.status.ServerVersion == 0 {
		return errhint.With(
			fmt.Errorf("--join: could not find a running member of cluster %s:\n%w", p.Cluster, errors.Join(errs...)),
			"check pghactl list on a member, and that this host can reach its port %d\n"+
				"for the current token, which has the current hosts, run pgha-agent init on a member\n"+
				"if the cluster secret was changed by hand, copy %s from a member first", restPort, p.SecretFile,
		)
	}
	if err := p.planSeat(ctx); err != nil {
		return err
	}
	major := newest.status.ServerVersion / 10000
	if err := conflict("pg-version", p.PGVersion, major, "the cluster", ""); err != nil {
		return err
	}
	p.PGVersion, p.clusterHBA = major, newest.settings.PostgreSQL.HBA
	p.takeSettings(newest.settings)
	if err := p.joinClients(); err != nil {
		return err
	}
	p.backup, err = config.ParseBackup("pgha.backup", newest.settings.Pgha.Backup)
	return err
}

func queryMember(ctx context.Context, client *http.Client, address string) (c runningCluster, _ error) {
	for path, into := range map[string]any{
		"/cluster": &c.document, "/patroni": &c.status, "/config": &c.settings, pooler.StatusPath: &c.poolers,
	} {
		if err := getJSON(ctx, client, address, path, into); err != nil {
			return c, err
		}
	}
	if c.status.ServerVersion == 0 {
		return c, fmt.Errorf("%s: PostgreSQL is not running", address)
	}
	return c, nil
}

func getJSON(ctx context.Context, client *http.Client, address, path string, into any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+address+path, nil)
	if err != nil {
		return err
	}
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("%s: %w", address, errors.Unwrap(err))
	}
	err = errors.Join(json.NewDecoder(resp.Body).Decode(into), resp.Body.Close())
	if err != nil || resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: could not read %s (status %d)", address, path, resp.StatusCode)
	}
	return nil
}

// withMembers calls use with a client for the members' REST API.
func (p *plan) withMembers(use func(*http.Client) error) error {
	_, identity, err := p.identity()
	if err != nil {
		return err
	}
	client := &http.Client{Timeout: requestTimeout, Transport: &http.Transport{TLSClientConfig: identity.ClientConfig()}}
	defer client.CloseIdleConnections()
	return use(client)
}

func (p *plan) addMemberHosts(document restapi.ClusterDocument) {
	for _, m := range document.Members {
		if validateHosts([]string{m.Host}) == nil && !slices.Contains(p.memberHosts, m.Host) {
			p.memberHosts = append(p.memberHosts, m.Host)
		}
	}
}
