package lockstep

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
)

const (
	requestTimeout = time.Second
	maxStatusSize  = 1 << 20
)

// Peers exchanges a status of type S between hosts that have the same cluster secret. The only request reads the status.
type Peers[S any] struct {
	identity *pki.Identity
	port     string
	client   *http.Client
}

// NewPeers returns the Peers that use a TCP port on each host.
func NewPeers[S any](identity *pki.Identity, port int) *Peers[S] {
	transport := &http.Transport{TLSClientConfig: identity.ClientConfig()}
	return &Peers[S]{identity, strconv.Itoa(port), &http.Client{Transport: transport, Timeout: requestTimeout}}
}

// Serve responds with the result of status on an address of this host, until stop is called.
func (p *Peers[S]) Serve(ctx context.Context, address string, status func() S) (stop func(), _ error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(address, p.port))
	if err != nil {
		return nil, fmt.Errorf("could not listen for the other hosts: %w", err)
	}
	config := p.identity.ServerConfig()
	config.ClientAuth = tls.RequireAndVerifyClientCert
	server := &http.Server{
		ReadTimeout: 10 * time.Second,
		ErrorLog:    log.New(io.Discard, "", 0), // a host with another token reports that itself
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !p.identity.IsMember(r.TLS) {
				w.WriteHeader(http.StatusForbidden)
				return
			}
			_ = json.NewEncoder(w).Encode(status()) //nolint:errchkjson // the peer repeats its request
		}),
	}
	go func() { _ = server.Serve(tls.NewListener(listener, config)) }() // it ends with Close
	return func() { _ = errors.Join(server.Close(), listener.Close()) }, nil
}

// Get returns the status of the host at an address.
func (p *Peers[S]) Get(ctx context.Context, address string) (status S, _ error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+net.JoinHostPort(address, p.port), nil)
	if err != nil {
		return status, err
	}
	response, err := p.client.Do(request)
	if err != nil {
		return status, errors.Unwrap(err) // without the URL
	}
	defer func() { _ = response.Body.Close() }() // it was only read
	if response.StatusCode != http.StatusOK {
		return status, errors.New(response.Status)
	}
	return status, json.NewDecoder(io.LimitReader(response.Body, maxStatusSize)).Decode(&status)
}
