package client

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
)

// useClusterTLS makes h authenticate with Options.Identity and verify the agents against it. That also applies to http
// URLs: whoever can write a member key must not be able to turn TLS off, and an agent that has just begun to require
// TLS has not yet published its https URL. timeout bounds the connection and the handshake, which can outlive their
// request.
func (c *Client) useClusterTLS(h *http.Client, timeout time.Duration) *http.Client {
	identity := c.opts.Identity
	t, ok := h.Transport.(*http.Transport)
	if identity == nil || !ok {
		return h
	}
	dialTCP := t.DialContext
	dial := func(ctx context.Context, address string) (net.Conn, error) { return dialTCP(ctx, "tcp", address) }
	withFallback := func(fallback pki.DialFunc) func(context.Context, string, string) (net.Conn, error) {
		return func(ctx context.Context, _, address string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return identity.Dial(ctx, address, "http/1.1", dial, fallback)
		}
	}
	// In permissive mode, a member may have no TLS at all, or only restapi.certfile.
	t.DialContext = withFallback(dial)
	t.DialTLSContext = withFallback(func(ctx context.Context, address string) (net.Conn, error) {
		return (&tls.Dialer{NetDialer: newDialer(timeout), Config: c.tls}).DialContext(ctx, "tcp", address)
	})
	return h
}
