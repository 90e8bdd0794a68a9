package client

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"
)

// useClusterTLS makes h authenticate with Options.Identity and verify the agents against it. If the identity is
// required, that also applies to http URLs, so that whoever can write a member key cannot turn TLS off. timeout bounds
// the connection and the handshake, which can outlive their request.
func (c *Client) useClusterTLS(h *http.Client, timeout time.Duration) *http.Client {
	identity := c.opts.Identity
	t, ok := h.Transport.(*http.Transport)
	if identity == nil || !ok {
		return h
	}
	dialTCP := t.DialContext
	dial := func(ctx context.Context, address string) (net.Conn, error) { return dialTCP(ctx, "tcp", address) }
	// In permissive mode, an https URL may belong to a member that has only restapi.certfile.
	fallback := func(ctx context.Context, address string) (net.Conn, error) {
		return (&tls.Dialer{Config: c.tls}).DialContext(ctx, "tcp", address)
	}
	t.DialTLSContext = func(ctx context.Context, _, address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		return identity.Dial(ctx, address, "http/1.1", dial, fallback)
	}
	if identity.Required() {
		t.DialContext = t.DialTLSContext
	}
	return h
}
