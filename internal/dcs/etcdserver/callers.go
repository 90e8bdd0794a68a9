package etcdserver

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"
)

// The first host of a cluster that has grown has only itself as a seed. After the loss of its files, nothing on it names
// the others. They still dial its peer port ten times per second, so it listens there before it creates a cluster.

const callerWait = 2 * time.Second

// followCallers sets c.Known to the members of a cluster that expects this member, if one of them calls within
// callerWait.
func (c *Config) followCallers(ctx context.Context) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", c.ListenPeer)
	if err != nil {
		return fmt.Errorf("could not listen on the peer port: %w", err)
	}
	defer func() { _ = l.Close() }() // the server may not have taken it over yet
	if c.Identity.Required() {
		config := c.Identity.ServerConfig()
		config.ClientAuth = tls.RequireAndVerifyClientCert
		l = tls.NewListener(l, config)
	}
	callers := make(chan string, 1)
	record := func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusNotFound) // etcd's response while it does not know a peer yet
		if caller, _, _ := strings.Cut(r.Header.Get("X-PeerURLs"), ","); caller != "" {
			select {
			case callers <- caller:
			default:
			}
		}
	}
	server := &http.Server{Handler: http.HandlerFunc(record), ReadHeaderTimeout: callerWait}
	go func() { _ = server.Serve(l) }() // until it is closed
	defer func() { _ = server.Close() }()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(callerWait):
		return nil
	case caller := <-callers:
		return c.followCaller(ctx, caller)
	}
}

func (c *Config) followCaller(ctx context.Context, peerURL string) error {
	ctx, cancel := context.WithTimeout(ctx, aliveTimeout)
	defer cancel()
	var known []string
	for _, m := range queryPeer(ctx, c.peerTransport(), peerURL) {
		known = append(known, hostPorts(m.ClientURLs)...)
	}
	if len(c.others(known...)) == 0 {
		return fmt.Errorf("%w: %s expects this member in its cluster, but does not list the others", errAgain, peerURL)
	}
	slices.Sort(known)
	c.Known = func() []string { return known }
	return nil
}
