package agentcmd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/restapi"
)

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
	text, err := os.ReadFile(caFile)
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
func (p *clusterPoller) members(ctx context.Context) ([]restapi.ClusterMember, error) {
	members, err := p.queryAny(ctx, []string{p.preferred})
	if err != nil && len(p.known) > 0 {
		members, err = p.queryAny(ctx, append([]string{p.seed}, p.known...))
	}
	if err != nil {
		return nil, fmt.Errorf("could not get the members from any agent: %w", err)
	}
	p.known = nil
	for _, m := range members {
		if m.APIURL == nil {
			continue
		}
		if u, err := url.Parse(*m.APIURL); err == nil && u.Host != "" {
			p.known = append(p.known, u.Host)
		}
	}
	if !slices.Contains(p.known, p.preferred) {
		p.preferred = p.seed
	}
	return members, nil
}

// queryAny returns the first valid response, or else the error of the first address.
func (p *clusterPoller) queryAny(ctx context.Context, addresses []string) ([]restapi.ClusterMember, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		address string
		members []restapi.ClusterMember
		err     error
	}
	results := make(chan result, len(addresses))
	for _, address := range addresses {
		go func() {
			members, err := p.query(ctx, address)
			results <- result{address, members, err}
		}()
	}
	var err error
	for range addresses {
		r := <-results
		if r.err == nil {
			p.preferred = r.address
			return r.members, nil
		}
		if r.address == addresses[0] {
			err = r.err
		}
	}
	return nil, err
}

func (p *clusterPoller) query(ctx context.Context, address string) ([]restapi.ClusterMember, error) {
	target := p.scheme + "://" + address + "/cluster?" + restapi.AddressesQuery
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
	var document restapi.ClusterDocument
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxClusterDocument)).Decode(&document); err != nil {
		return nil, fmt.Errorf("could not parse the response of %s: %w", address, err)
	}
	if document.Scope != p.scope {
		return nil, fmt.Errorf("%s belongs to cluster %.100q, not %q", address, document.Scope, p.scope)
	}
	return document.Members, nil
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
