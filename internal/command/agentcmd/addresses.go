package agentcmd

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/base/versions"
	"github.com/pgha/pgha/internal/command/logging"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
)

func newAddressesCommand() *cobra.Command {
	var scope, caFile, memberName string
	cmd := &cobra.Command{
		Use:   "addresses URL|CONFIG.yml SOCKET",
		Short: "Keep HAProxy's server addresses in sync with the members",
		Long: `Runs next to HAProxy and updates its server addresses from those that the members publish, so that
a member with a new address is found without DNS. It uses HAProxy's runtime socket
("stats socket PATH level admin") and updates the servers in the backends "primary" and "replicas"
whose names match a member.

With the URL of an agent, it polls GET /cluster there and on the members that it has found. This
needs no credentials, so the proxy's host cannot change the cluster. With a configuration file, it
watches the consensus store instead; use that only with credentials that cannot write.

A server that is disabled in HAProxy's configuration is enabled once its member is known. While
the consensus store is unavailable, the last known addresses remain in use.`,
		Example: `  pgha-agent addresses https://db1:8008 /run/haproxy/admin.sock --scope main --ca-file ca.crt
  pgha-agent addresses /etc/pgha/read-only.yml /run/haproxy/admin.sock`,
		Args:          cobra.ExactArgs(2),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, stop := signal.NotifyContext(cmd.Context(), syscall.SIGTERM, syscall.SIGINT)
			defer stop()
			if strings.Contains(args[0], "://") {
				poller, err := newClusterPoller(args[0], scope, caFile, memberName)
				if err != nil {
					return err
				}
				log := logging.NewStderr(config.Default().Log)
				defer logging.Flush(log)
				newAddressSyncer(args[1], log).poll(ctx, poller)
				return nil
			}
			c, err := config.LoadClient(args[0], os.Environ())
			if err != nil {
				return err
			}
			log := logging.NewStderr(c.Log)
			defer logging.Flush(log)
			identity, err := c.Identity()
			if err != nil {
				return err
			}
			store, err := openStore(c, identity, log, nil)
			if err != nil {
				return err
			}
			defer func() { _ = store.Close() }()
			go refreshIdentity(ctx, identity, log)
			newAddressSyncer(args[1], log).follow(ctx, store)
			return nil
		},
	}
	cmd.Flags().StringVar(&scope, "scope", "", "with a URL: name of the cluster (required)")
	cmd.Flags().StringVar(&caFile, "ca-file", "", "with an https URL: certificate of the cluster's CA (required)")
	cmd.Flags().StringVar(&memberName, "member-name", pki.DerivedMemberName,
		"with your own certificates: pgha.tls.member_name")
	return cmd
}

// newEndSessionsCommand returns the command that the preStop hook of a proxy pod runs.
func newEndSessionsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "end-sessions SOCKET",
		Short: "Close HAProxy's sessions gradually before it stops",
		Long: `When HAProxy stops, it closes all sessions together. If all clients of the primary used this proxy,
writes then pause until the first one has reconnected. This command closes the sessions one by one
over two seconds. Route new clients elsewhere before you run it.`,
		Example:       "  pgha-agent end-sessions /run/haproxy/admin.sock",
		Args:          cobra.ExactArgs(1),
		SilenceErrors: true, SilenceUsage: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			return (&addressSyncer{socket: args[0]}).endSessions(
				cmd.Context(),
				func(total int) { time.Sleep(2 * time.Second / time.Duration(total)) },
			)
		},
	}
}

// endSessions closes the database sessions one by one, and calls pause with their total number after each.
func (a *addressSyncer) endSessions(ctx context.Context, pause func(total int)) error {
	all, err := a.execute(ctx, "show sess")
	if err != nil {
		return err
	}
	var sessions []string
	for line := range strings.Lines(all) {
		if strings.Contains(line, " be=primary ") || strings.Contains(line, " be=replicas ") {
			id, _, _ := strings.Cut(line, ":")
			sessions = append(sessions, id)
		}
	}
	for _, id := range sessions {
		if _, err := a.execute(ctx, "shutdown session "+id); err != nil {
			return err
		}
		pause(len(sessions))
	}
	return nil
}

// proxyCheckInterval is how often HAProxy's servers are checked, because HAProxy may have been restarted.
const proxyCheckInterval = time.Second

// addressSyncer updates HAProxy's servers with the addresses of the members.
type addressSyncer struct {
	socket    string
	log       *zap.Logger
	members   map[string]netip.AddrPort // last known addresses
	lastError string                    // the error that was logged last
	version   string                    // of HAProxy; empty until it has responded, and after it was unreachable
	// keepDisabled leaves it to the caller to enable the servers that are disabled in the configuration.
	keepDisabled bool
}

func newAddressSyncer(socket string, log *zap.Logger) *addressSyncer {
	return &addressSyncer{socket: socket, log: log.Named("addresses"), members: map[string]netip.AddrPort{}}
}

// follow takes the addresses from the store until ctx ends.
func (a *addressSyncer) follow(ctx context.Context, store dcs.Store) {
	updates := store.Watch(ctx)
	tick := time.NewTicker(proxyCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case u := <-updates:
			a.record(u.Snapshot)
		case <-tick.C:
		}
		a.report(a.reconcile(ctx))
	}
}

// report logs an error unless it repeats the previous one.
func (a *addressSyncer) report(err error) {
	message := ""
	if err != nil {
		message = err.Error()
	}
	if message != a.lastError && message != "" {
		a.log.Error("could not update HAProxy's server addresses; clients may be routed to an old address",
			zap.String("error", message))
	}
	a.lastError = message
}

// record saves the members' IP addresses. It skips members that publish no address, or a host name, which HAProxy
// resolves itself.
func (a *addressSyncer) record(s dcs.Snapshot) {
	for _, kv := range s.KVs {
		name, found := strings.CutPrefix(kv.Key, dcs.PrefixMembers)
		if !found {
			continue
		}
		data := dcs.DecodeMemberData(kv)
		address := cmp.Or(data.ProxyURL, data.ConnURL)
		if u, err := url.Parse(address); err == nil {
			a.set(name, u.Host)
		}
	}
}

// set saves a member's address if it is an IP address with a port. An IPv6 zone is refused, because it is arbitrary
// text that would become part of a command to HAProxy.
func (a *addressSyncer) set(name, address string) {
	if at, err := netip.ParseAddrPort(address); err == nil && at.Addr().Zone() == "" {
		a.members[name] = at
	}
}

// disabledInConfig is the bit of srv_admin_state that marks a server as disabled in the configuration.
const disabledInConfig = 4

// outdatedServer is a server of HAProxy whose address differs from that of its member.
type outdatedServer struct {
	want     netip.AddrPort
	disabled bool // in the configuration
}

// outdated returns the servers that need an update, by "backend/server".
func (a *addressSyncer) outdated(ctx context.Context) (map[string]outdatedServer, error) {
	state, err := a.execute(ctx, "show servers state")
	if err != nil {
		a.version = ""
		return nil, err
	}
	lines := strings.Split(strings.TrimSpace(state), "\n")
	if len(lines) < 2 || !strings.HasPrefix(lines[1], "# ") {
		return nil, fmt.Errorf("unexpected response to \"show servers state\": %q", state)
	}
	columns, servers := strings.Fields(lines[1])[1:], map[string]outdatedServer{}
	for _, line := range lines[2:] {
		values := strings.Fields(line)
		field := func(name string) string {
			if i := slices.Index(columns, name); i >= 0 && i < len(values) {
				return values[i]
			}
			return ""
		}
		backend, name := field("be_name"), field("srv_name")
		at, known := a.members[name]
		if !known || backend != "primary" && backend != "replicas" ||
			field("srv_addr") == at.Addr().String() && field("srv_port") == fmt.Sprint(at.Port()) {
			continue
		}
		flags, _ := strconv.Atoi(field("srv_admin_state")) // zero leaves the state as it is
		servers[backend+"/"+name] = outdatedServer{want: at, disabled: flags&disabledInConfig != 0}
	}
	return servers, nil
}

// reconcile updates each server whose address differs from that of its member.
func (a *addressSyncer) reconcile(ctx context.Context) error {
	servers, err := a.outdated(ctx)
	if err == nil && a.version == "" {
		defer a.checkVersion(ctx) // the addresses are more urgent
	}
	if len(servers) == 0 {
		return err
	}
	names, responses := slices.Sorted(maps.Keys(servers)), map[string]string{}
	for _, name := range names {
		s := servers[name]
		command := fmt.Sprintf("set server %s addr %s port %d", name, s.want.Addr(), s.want.Port())
		if s.disabled && !a.keepDisabled {
			command += "; set server " + name + " state ready"
		}
		response, err := a.execute(ctx, command)
		if err != nil {
			response = err.Error()
		}
		responses[name] = command + ": " + strings.TrimSpace(response)
	}
	// HAProxy responds with undocumented text whether or not a command has succeeded, so the state decides. Version 3
	// applies an address after it has responded.
	remaining, err := a.outdated(ctx)
	for until := time.Now().Add(proxyCheckInterval); len(remaining) > 0 && time.Now().Before(until); {
		time.Sleep(proxyCheckInterval / 100)
		remaining, err = a.outdated(ctx)
	}
	if err != nil {
		return err
	}
	var errs []error
	for _, name := range names {
		if _, failed := remaining[name]; failed {
			errs = append(errs, errors.New(responses[name]))
			continue
		}
		a.log.Info("updated server address in HAProxy", zap.String("server", name),
			zap.Stringer("address", servers[name].want))
	}
	return errors.Join(errs...)
}

// checkVersion logs an unsupported version of HAProxy.
func (a *addressSyncer) checkVersion(ctx context.Context) {
	info, err := a.execute(ctx, "show info")
	if err != nil {
		return // the next update tries again
	}
	_, rest, _ := strings.Cut(info, "\nVersion: ")
	line, _, _ := strings.Cut(rest, "\n")
	a.version = cmp.Or(line, "unknown")
	for _, p := range versions.Check(versions.Found{Program: versions.HAProxy, Version: a.version}) {
		logVersion(a.log)(p)
	}
}

// execute sends one command to HAProxy's runtime socket and returns the response.
func (a *addressSyncer) execute(ctx context.Context, command string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, proxyCheckInterval)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", a.socket)
	if err != nil {
		return "", err
	}
	defer func() { _ = conn.Close() }() // the response is already complete
	if deadline, ok := ctx.Deadline(); ok {
		if err := conn.SetDeadline(deadline); err != nil {
			return "", err
		}
	}
	if _, err := io.WriteString(conn, command+"\n"); err != nil {
		return "", err
	}
	response, err := io.ReadAll(conn)
	return string(response), err
}

const (
	// clusterPollTimeout bounds one request for GET /cluster, including the TLS handshake.
	clusterPollTimeout = 2 * time.Second
	maxClusterDocument = 1 << 20
)

// clusterPoller reads the list of members from any agent of a cluster, without credentials.
type clusterPoller struct {
	scheme, seed, scope string
	http                *http.Client
	preferred           string   // the address that responded last
	known               []string // the REST API addresses in its response
}

func newClusterPoller(address, scope, caFile, memberName string) (*clusterPoller, error) {
	u, err := url.Parse(address)
	switch {
	case err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Port() == "":
		return nil, fmt.Errorf("invalid URL %q: use https://HOST:PORT or http://HOST:PORT", address)
	case scope == "":
		return nil, errors.New("--scope is required with a URL, because another cluster may reuse a member's address")
	case (u.Scheme == "https") != (caFile != ""):
		return nil, fmt.Errorf("invalid URL %q: use https together with --ca-file, or http without it", address)
	}
	transport := &http.Transport{IdleConnTimeout: time.Minute, TLSClientConfig: &tls.Config{
		MinVersion: tls.VersionTLS12,
		// Certificates cannot list the changing addresses of pods, so the URL's host is not verified.
		InsecureSkipVerify: true, //nolint:gosec // VerifyConnection verifies the chain
		VerifyConnection: func(s tls.ConnectionState) error {
			return verifyMember(s.PeerCertificates, caFile, memberName)
		},
	}}
	return &clusterPoller{scheme: u.Scheme, seed: u.Host, preferred: u.Host, scope: scope, http: &http.Client{
		Transport: transport, Timeout: clusterPollTimeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}, nil
}

// verifyMember checks the issuer, and the name unless it is empty. It reads caFile each time, to follow a rotation.
func verifyMember(chain []*x509.Certificate, caFile, name string) error {
	text, err := textfile.ReadFile(caFile)
	if err != nil {
		return fmt.Errorf("could not read --ca-file: %w", err)
	}
	options := x509.VerifyOptions{DNSName: name, Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	if !options.Roots.AppendCertsFromPEM(text) {
		return fmt.Errorf("--ca-file %s contains no certificate", caFile)
	}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}
	_, err = chain[0].Verify(options)
	return err
}

// members queries the agent that responded last and, if that fails, the seed and all known agents at once.
func (p *clusterPoller) members(ctx context.Context) ([]api.MemberStatus, error) {
	document, err := p.queryAny(ctx, []string{p.preferred})
	if err != nil && len(p.known) > 0 {
		document, err = p.queryAny(ctx, append([]string{p.seed}, p.known...))
	}
	if err != nil {
		return nil, fmt.Errorf("could not get the members from any agent: %w", err)
	}
	p.known = nil
	for _, m := range document.Members {
		if u, err := url.Parse(m.APIURL); err == nil && u.Host != "" {
			p.known = append(p.known, u.Host)
		}
	}
	if !slices.Contains(p.known, p.preferred) {
		p.preferred = p.seed
	}
	return document.Members, nil
}

// queryAny returns the first valid response, or else the error of the first address.
func (p *clusterPoller) queryAny(ctx context.Context, addresses []string) (*api.ClusterDocument, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		address  string
		document *api.ClusterDocument
		err      error
	}
	results := make(chan result, len(addresses))
	for _, address := range addresses {
		go func() {
			document, err := p.query(ctx, address)
			results <- result{address, document, err}
		}()
	}
	var err error
	for range addresses {
		r := <-results
		if r.err == nil {
			p.preferred = r.address
			return r.document, nil
		}
		if r.address == addresses[0] {
			err = r.err
		}
	}
	return nil, err
}

func (p *clusterPoller) query(ctx context.Context, address string) (*api.ClusterDocument, error) {
	target := p.scheme + "://" + address + "/cluster?" + api.AddressesQuery
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, target, nil)
	if err != nil {
		return nil, err
	}
	resp, err := p.http.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }() // read-only
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s returned the status %d", address, resp.StatusCode)
	}
	var document api.ClusterDocument
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxClusterDocument)).Decode(&document); err != nil {
		return nil, fmt.Errorf("could not parse the response of %s: %w", address, err)
	}
	if document.Scope != p.scope {
		return nil, fmt.Errorf("%s belongs to cluster %.100q, not %q", address, document.Scope, p.scope)
	}
	return &document, nil
}

// poll takes the addresses from the agents until ctx ends.
func (a *addressSyncer) poll(ctx context.Context, p *clusterPoller) {
	tick := time.NewTicker(proxyCheckInterval)
	defer tick.Stop()
	for {
		members, err := p.members(ctx)
		if ctx.Err() != nil {
			return
		}
		for _, m := range members {
			a.set(m.Name, net.JoinHostPort(m.Host, strconv.Itoa(m.Port)))
		}
		a.report(errors.Join(err, a.reconcile(ctx)))
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}
