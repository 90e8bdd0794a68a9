package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"reflect"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/dns"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
)

// Kind classifies a failed request.
type Kind uint8

// Kinds of failure. The first six mean that the recipient did not respond.
const (
	KindUnreachable  Kind = iota // any other failure without a response
	KindRefused                  // connection refused, or only the agent's stand-in is running
	KindTimeout                  // timed out
	KindName                     // the host name does not resolve
	KindTLS                      // the TLS handshake failed
	KindMisdirected              // another agent listens at the address
	KindUnauthorized             // 401
	KindForbidden                // 403
	KindStatus                   // any other unsuccessful status code
	KindBadResponse              // a successful response with an invalid body
)

// Error describes a failed request. It is wrapped with a hint if one applies.
type Error struct {
	URL  string
	Kind Kind
	Code int    // status code, or zero without a response
	Text string // the agent's message
	Err  error  // the cause; may be nil
	// StandIn is set if the agent's stand-in has responded. Kind is then KindRefused.
	StandIn bool
}

func (e *Error) Error() string {
	switch {
	case e.Code != 0:
		return fmt.Sprintf("%s: status code %d: %s", e.URL, e.Code, e.Text)
	case e.Text != "":
		return e.URL + ": " + e.Text
	default:
		return fmt.Sprintf("%s: %v", e.URL, e.Err)
	}
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// classify converts an error from net/http to an *Error.
func classify(address string, err error) error {
	e := &Error{URL: address, Err: err}
	// The wrapper would repeat the method and the URL.
	if wrapped := new(url.Error); errors.As(err, &wrapped) {
		e.Err = wrapped.Err
	}
	var (
		dns       *net.DNSError
		record    tls.RecordHeaderError
		verify    *tls.CertificateVerificationError
		authority x509.UnknownAuthorityError
		timeout   net.Error
		member    *pki.HandshakeError
		hint      string
	)
	switch {
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &timeout) && timeout.Timeout():
		e.Kind, e.Text = KindTimeout, "request timed out"
		hint = "to test the host and its ports, run pghactl list"
	case errors.Is(err, syscall.ECONNREFUSED):
		e.Kind, e.Text = KindRefused, "connection refused"
		hint = "check that pgha-agent is running, and that restapi.connect_address matches restapi.listen"
	case errors.As(err, &dns) && !dns.IsNotFound:
		e.Kind, e.Text = KindName, "DNS lookup of "+dns.Name+" failed: "+dns.Err
		hint = nameServerHint
	case errors.As(err, &dns):
		e.Kind, e.Text = KindName, "unknown host "+dns.Name
		hint = "the name in restapi.connect_address does not resolve on this host"
	case rejectsCertificate(err):
		e.Kind = KindTLS
		hint = "the agent requires a client certificate that it trusts: set ctl.certfile and ctl.keyfile, or use the " +
			"members' pgha.tls"
	case errors.As(err, &member):
		e.Kind = KindTLS // the text contains the remedy
	case errors.Is(err, errPoolerCertificate):
		e.Kind, hint = KindTLS, "check which process listens on that port; the host's pooler or proxy may be compromised"
	case errors.As(err, &authority):
		e.Kind = KindTLS
		hint = "set ctl.cacert to the CA that signed the agent's certificate, or use --insecure"
	case errors.As(err, &verify):
		e.Kind = KindTLS // the text names the date or the name that is wrong
		hint = "check the agent's certificate in restapi.certfile, and the clock of this host"
	case errors.As(err, &record), errors.Is(err, http.ErrSchemeMismatch):
		e.Kind, e.Text = KindTLS, "the agent does not use TLS on this port"
		hint = "its api_url uses https, but restapi.certfile is not set on that agent"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, syscall.ECONNRESET):
		e.Text = "the connection was closed without a response"
	}
	return errhint.With(e, "%s", hint)
}

// rejectsCertificate reports whether err is a TLS alert about this client's certificate. crypto/tls returns an
// AlertError only for QUIC. Over TCP, it wraps the alert's number in an unexported type.
func rejectsCertificate(err error) bool {
	const badCertificate, certificateUnknown, unknownCA, certificateRequired = 42, 46, 48, 116 // RFC 8446, section 6
	op, ok := errors.AsType[*net.OpError](err)
	if !ok || op.Op != "remote error" || !reflect.ValueOf(op.Err).CanUint() {
		return false
	}
	alert := reflect.ValueOf(op.Err).Uint()
	return alert >= badCertificate && alert <= certificateUnknown || alert == unknownCA || alert == certificateRequired
}

const nameServerHint = "check the name servers in /etc/resolv.conf"

func newDialer(timeout time.Duration) *net.Dialer {
	return &net.Dialer{Timeout: timeout, KeepAlive: -1, Resolver: dns.Resolver()}
}

// lookupTrace records the DNS lookup of a request. The error of a request that times out does not show which step was
// slow.
type lookupTrace struct{ started, resolved atomic.Pointer[time.Time] }

func (l *lookupTrace) attach(ctx context.Context) context.Context {
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		DNSStart: func(httptrace.DNSStartInfo) { l.started.Store(new(time.Now())) },
		DNSDone: func(info httptrace.DNSDoneInfo) {
			if info.Err == nil {
				l.resolved.Store(new(time.Now()))
			}
		},
	})
}

// explain names the lookup of host in a timeout, if it was unfinished or slow. It returns other errors unchanged.
func (l *lookupTrace) explain(err error, host string) error {
	e, ok := errors.AsType[*Error](err)
	started, resolved := l.started.Load(), l.resolved.Load()
	switch {
	case !ok || e.Kind != KindTimeout || started == nil:
		return err
	case resolved == nil || resolved.Before(*started):
		e.Text = "DNS lookup of " + host + " timed out"
	case resolved.Sub(*started) >= dns.ServerTimeout:
		e.Text += fmt.Sprintf(" after a slow DNS lookup (%.1f s)", resolved.Sub(*started).Seconds())
	default:
		return err
	}
	return errhint.With(e, nameServerHint)
}
