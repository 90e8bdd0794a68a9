package pki

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"time"
)

// probeTimeout bounds a handshake in permissive mode. A server without TLS may wait for more input instead of failing.
const probeTimeout = time.Second

// ServerConfig returns the configuration for one incoming connection. A client certificate is optional.
func (i *Identity) ServerConfig() *tls.Config {
	m := i.current.Load()
	return &tls.Config{
		MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{m.cert},
		ClientCAs: m.roots, ClientAuth: tls.VerifyClientCertIfGiven,
		SessionTicketsDisabled: true, // a resumed session would skip the verification against the current CAs
	}
}

// ClientConfig returns the configuration for one connection to a member.
func (i *Identity) ClientConfig() *tls.Config {
	m := i.current.Load()
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{m.cert}, RootCAs: m.roots,
		ServerName: i.MemberName(),
	}
}

// IsMember reports whether the other end of a connection has presented a member's certificate, whose CA is still
// trusted. It is false if i or state is nil.
func (i *Identity) IsMember(state *tls.ConnectionState) bool {
	if i == nil || state == nil {
		return false
	}
	authorities := i.current.Load().authorities
	return slices.ContainsFunc(state.VerifiedChains, func(chain []*x509.Certificate) bool {
		return slices.ContainsFunc(authorities, chain[len(chain)-1].Equal) &&
			chain[0].VerifyHostname(i.MemberName()) == nil
	})
}

// DialFunc opens a connection to a host:port address.
type DialFunc func(ctx context.Context, address string) (net.Conn, error)

// Dial connects to a member with TLS and the given application protocol. A failed handshake results in a
// *HandshakeError. In permissive mode Dial then opens another connection with fallback instead.
func (i *Identity) Dial(ctx context.Context, address, protocol string, dial, fallback DialFunc) (net.Conn, error) {
	raw, err := dial(ctx, address)
	if err != nil {
		return nil, err
	}
	config := i.ClientConfig()
	config.NextProtos = []string{protocol}
	conn, handshake := tls.Client(raw, config), ctx
	if !i.Required() {
		var cancel context.CancelFunc
		handshake, cancel = context.WithTimeout(ctx, probeTimeout)
		defer cancel()
	}
	if err = conn.HandshakeContext(handshake); err == nil {
		return conn, nil
	}
	_ = raw.Close() // report the failed handshake
	if !i.Required() {
		return fallback(ctx, address)
	}
	return nil, &HandshakeError{err}
}

// HandshakeError is a failed handshake with a member. Nothing else was sent.
type HandshakeError struct{ Err error }

// Error returns the cause and, if there is one, the remedy. The remedy is part of the text because gRPC keeps only
// that.
func (e *HandshakeError) Error() string { return HandshakeFailed + e.cause() }

// HandshakeFailed begins the text of every HandshakeError.
const HandshakeFailed = "TLS handshake failed: "

func (e *HandshakeError) cause() string {
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](e.Err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](e.Err)
	_, plain := errors.AsType[tls.RecordHeaderError](e.Err)
	switch {
	case isInvalid && invalid.Reason == x509.Expired:
		return "the server's certificate is expired or not yet valid: renew it, and compare the clocks of both hosts"
	case untrusted:
		return "the server's certificate is not from this cluster: use the same cluster secret or CA in pgha.tls on " +
			"all members"
	case plain:
		return "the server does not use TLS: set pgha.tls on all members, at first with mode: permissive"
	}
	return e.Err.Error()
}

// Unwrap returns the cause.
func (e *HandshakeError) Unwrap() error { return e.Err }
