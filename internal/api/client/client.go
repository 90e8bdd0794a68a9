// Package client is a client for the HTTP API of pgha and Patroni agents. Agents use it to query their peers, and
// pghactl uses it to request operations. Except for heartbeats, it does not reuse connections, because a connection
// from before a network failure would stall the first request after it.
package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/pki/keyfile"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/textfile"
)

// Options configure the connection to agents (rows C-119 to C-124).
type Options struct {
	// Scope is the name of the cluster. The agents of any other cluster refuse the requests.
	Scope string

	Username, Password string          // sent with requests that need authorization, if Username is set
	MemberKeys         *memberkey.Ring // proves membership to pgha's own routes; may be nil
	CertFile, KeyFile  string          // client certificate
	KeyFilePassword    string
	CAFile             string // default: the system's CAs
	// Insecure accepts any server certificate. Agents use it for their peers (row C-120).
	Insecure bool
	// Identity is the certificate of pgha.tls, or nil. It takes precedence over the other TLS options.
	Identity *pki.Identity
	// Timeout bounds a request whose context has no deadline. The default is 10 s.
	Timeout time.Duration
	// UserAgent is the User-Agent header. The default is "pgha".
	UserAgent string
	// ReuseConnections lets GET requests that follow each other within a second share a connection.
	ReuseConnections bool
}

// Client sends requests to agents. It is safe for concurrent use.
type Client struct {
	opts Options
	user atomic.Pointer[url.Userinfo]
	keys atomic.Pointer[keyPair] // nil without a certificate
	ring atomic.Pointer[memberkey.Ring]
	// loginRequired is set once an agent has required credentials for a public route.
	loginRequired atomic.Bool
	tls           *tls.Config
	http          *http.Client
	// pooled is like http, but keeps a connection for reuseTime.
	pooled *http.Client
}

// Authenticate sets the credentials and the client certificate for all later requests. An empty username disables basic
// authentication. If the certificate cannot be loaded, the previous one is kept.
func (c *Client) Authenticate(o Options) error {
	c.user.Store(url.UserPassword(o.Username, o.Password))
	c.ring.Store(o.MemberKeys)
	var keys *keyPair
	if o.CertFile != "" {
		keys = &keyPair{opts: o}
		if _, err := keys.get(nil); err != nil {
			return fmt.Errorf("could not load the REST API client certificate: %w", err)
		}
	}
	c.keys.Store(keys)
	c.Close() // open connections are authenticated by the previous certificate
	return nil
}

func (c *Client) certificate(i *tls.CertificateRequestInfo) (*tls.Certificate, error) {
	none, keys := new(tls.Certificate), c.keys.Load()
	if keys == nil {
		return none, nil
	}
	cert, err := keys.get(i)
	if err == nil && (i.SupportsCertificate(cert) != nil || !forClients(cert.Leaf)) {
		cert = none // a server that does not require one would still reject a wrong one
	}
	return cert, err
}

// maxResponse limits the size of a response body.
const maxResponse = 4 << 20

const caFileHint = "set ctl.cacert, which defaults to restapi.cafile, to a PEM file of the agents' CA that this user " +
	"can read"

// New returns a client and loads the configured certificates. The client certificate is reloaded when its file changes,
// but the CAs are not.
func New(o Options) (*Client, error) {
	if o.Timeout <= 0 {
		o.Timeout = 10 * time.Second
	}
	o.UserAgent = cmp.Or(o.UserAgent, "pgha")
	t := &tls.Config{
		MinVersion:         tls.VersionTLS12,
		InsecureSkipVerify: o.Insecure, //nolint:gosec // configured by the operator, or for peers by row C-120
	}
	if o.CAFile != "" {
		pem, err := textfile.ReadFile(o.CAFile)
		if err != nil {
			return nil, errhint.With(fmt.Errorf("could not read the REST API CA file: %w", err), caFileHint)
		}
		t.RootCAs = x509.NewCertPool()
		if !t.RootCAs.AppendCertsFromPEM(pem) {
			return nil, errhint.With(fmt.Errorf("REST API CA file %s contains no certificate", o.CAFile), caFileHint)
		}
	}
	if !o.Insecure {
		t.VerifyConnection = refusePoolers
	}
	c := &Client{opts: o, tls: t}
	t.GetClientCertificate = c.certificate
	c.http, c.pooled = c.newHTTP(false), c.newHTTP(true)
	if err := c.Authenticate(o); err != nil {
		return nil, err
	}
	return c, nil
}

var errPoolerCertificate = errors.New("the server has the certificate of a pooler, not of an agent")

// refusePoolers keeps the user of a pooler from posing as the agent on its host. The cluster's ca.crt has both CAs.
func refusePoolers(s tls.ConnectionState) error {
	if strings.HasPrefix(s.PeerCertificates[0].Issuer.CommonName, pki.PoolerIssuerPrefix) {
		return errPoolerCertificate
	}
	return nil
}

func (c *Client) newHTTP(reuse bool) *http.Client {
	return c.useClusterTLS(&http.Client{
		Transport: &http.Transport{
			// Never use a proxy, which would respond in place of a dead peer.
			Proxy:                 nil,
			DialContext:           newDialer(dialTimeout).DialContext,
			TLSClientConfig:       c.tls,
			DisableKeepAlives:     !reuse,
			IdleConnTimeout:       reuseTime,
			DisableCompression:    true,
			ResponseHeaderTimeout: 0, // contexts bound every request
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}, dialTimeout)
}

// reuseTime is how long an idle connection is kept. That spares the requests of one role change their TLS handshakes,
// and is too short for a firewall to forget the connection. If the agent has closed it, the request is repeated on a
// new one, so a stopped agent still refuses the connection.
const reuseTime = time.Second

// dialTimeout bounds the wait for an unreachable host, independently of the request's timeout.
const dialTimeout = 3 * time.Second

// Close closes idle connections.
func (c *Client) Close() { c.pooled.CloseIdleConnections() }

// keyPair is a client certificate that is reloaded when its file changes.
type keyPair struct {
	opts Options

	mu    sync.Mutex
	stamp time.Time
	cert  *tls.Certificate
}

// forClients reports whether a certificate may be used for client authentication.
func forClients(c *x509.Certificate) bool {
	return c == nil || len(c.ExtKeyUsage)+len(c.UnknownExtKeyUsage) == 0 ||
		slices.ContainsFunc(c.ExtKeyUsage, func(u x509.ExtKeyUsage) bool {
			return u == x509.ExtKeyUsageAny ||
				u == x509.ExtKeyUsageClientAuth
		})
}

func (k *keyPair) get(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	fi, err := os.Stat(k.opts.CertFile)
	if err == nil && k.cert != nil && fi.ModTime().Equal(k.stamp) {
		return k.cert, nil
	}
	var cert tls.Certificate
	if err == nil {
		cert, err = keyfile.LoadKeyPair(k.opts.CertFile, k.opts.KeyFile, k.opts.KeyFilePassword)
	}
	if err != nil {
		if k.cert != nil {
			return k.cert, nil // the files may be partly written; keep the old pair
		}
		return nil, err
	}
	k.cert, k.stamp = &cert, fi.ModTime()
	return k.cert, nil
}

// Response is an agent's response, with any status code.
type Response struct {
	Code   int
	Text   string // the body, without the markup of an error page
	Body   []byte
	Header http.Header
	URL    string
}

// OK reports whether the status code is 2xx.
func (a Response) OK() bool { return a.Code >= 200 && a.Code < 300 }

// Err returns nil on success, and otherwise an *Error with a hint if one applies.
func (a Response) Err() error {
	if a.OK() {
		return nil
	}
	e := &Error{URL: a.URL, Kind: KindStatus, Code: a.Code, Text: a.Text}
	switch a.Code {
	case http.StatusUnauthorized:
		e.Kind = KindUnauthorized
	case http.StatusForbidden:
		e.Kind = KindForbidden
	}
	return errhint.With(e, "%s", api.RefusalHint(a.Code, a.Header, a.Text))
}

// Base converts an api_url such as http://host:8008/patroni to http://host:8008.
func Base(apiURL string) (string, error) {
	u, err := url.Parse(apiURL)
	if err != nil {
		return "", fmt.Errorf("invalid api_url: %w", err)
	}
	if u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return "", fmt.Errorf("invalid api_url %q: expected http://host:port or https://host:port", apiURL)
	}
	return u.Scheme + "://" + u.Host, nil
}

// credentials selects what a request reveals to its recipient, whose address comes from the consensus store.
type credentials uint8

const (
	withProof credentials = 1 << iota
	withPassword
)

// Do sends a request to an agent. path must begin with a slash, and body may be nil. A GET request carries
// credentials only if the agent requires a login. Do returns an *Error if there is no response. A response with any
// status code is not an error.
func (c *Client) Do(ctx context.Context, method string, t Target, path string, body any) (Response, error) {
	if method == http.MethodGet {
		return c.do(ctx, 0, method, t, path, body)
	}
	return c.DoAuthorized(ctx, method, t, path, body)
}

// DoAuthorized is like Do, but sends credentials with GET too.
func (c *Client) DoAuthorized(ctx context.Context, method string, t Target, path string, body any) (Response, error) {
	if strings.HasPrefix(path, "/pgha/") || path == "/failsafe" {
		return c.do(ctx, withPassword|withProof, method, t, path, body)
	}
	return c.do(ctx, withPassword, method, t, path, body)
}

// RejectsMember reports whether the agent of t rejects this client's member credentials. It returns an *Error if
// there is no response.
func (c *Client) RejectsMember(ctx context.Context, t Target) (bool, error) {
	a, err := c.do(ctx, withProof, http.MethodGet, t, api.MemberPath, nil)
	return a.Code == http.StatusForbidden, err
}

func (c *Client) do(
	ctx context.Context, with credentials, method string, t Target, path string, body any,
) (Response, error) {
	address, data, err := encodeRequest(t.APIURL, path, body)
	if err != nil {
		return Response{}, err
	}
	return c.send(ctx, with, method, t, address, data)
}

// encodeRequest returns the URL of path, and body as JSON unless it is nil.
func encodeRequest(apiURL, path string, body any) (address string, data []byte, err error) {
	base, err := Base(apiURL)
	if err != nil || body == nil {
		return base + path, nil, err
	}
	if data, err = json.Marshal(body); err != nil {
		return "", nil, fmt.Errorf("could not encode the request: %w", err)
	}
	return base + path, data, nil
}

// sign adds the member proof to a request, if the client has a key.
func (c *Client) sign(req *http.Request, body []byte) {
	if proof := c.ring.Load().Sign(req.Method, req.URL.RequestURI(), body); proof != "" {
		req.Header.Set(memberkey.Header, proof)
	}
}

func (c *Client) open(
	ctx context.Context, with credentials, method string, t Target, address string, body []byte,
) (*http.Response, error) {
	var lookup lookupTrace
	req, err := http.NewRequestWithContext(lookup.attach(ctx), method, address, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("could not create the request: %w", err)
	}
	actor, hasActor := account.ActorOf(ctx)
	if hasActor && method != http.MethodGet {
		req.Header.Set(api.ActorHeader, api.FormatActor(actor))
	}
	if c.loginRequired.Load() && c.ring.Load() == nil {
		with |= withPassword
	}
	if with&withProof != 0 || c.loginRequired.Load() || actor.Account != "" {
		c.sign(req, body)
	}
	req.Header.Set("User-Agent", c.opts.UserAgent)
	if body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if u := c.user.Load(); with&withPassword != 0 && u.Username() != "" {
		password, _ := u.Password()
		req.SetBasicAuth(u.Username(), password)
	}
	via := c.http
	if method == http.MethodGet && c.opts.ReuseConnections { // other requests cannot be repeated safely
		via = c.pooled
	}
	resp, err := c.roundTrip(via, t, req, address)
	if err != nil {
		return nil, lookup.explain(err, req.URL.Hostname())
	}
	return resp, nil
}

// send repeats a request with credentials if the agent requires a login for it.
func (c *Client) send(
	ctx context.Context, with credentials, method string, t Target, address string, body []byte,
) (Response, error) {
	known := c.loginRequired.Load()
	a, err := c.sendOnce(ctx, with, method, t, address, body)
	if known || a.Code != http.StatusUnauthorized || a.Header.Get(api.LoginHeader) == "" {
		return a, err
	}
	c.loginRequired.Store(true)
	return c.sendOnce(ctx, with, method, t, address, body)
}

func (c *Client) sendOnce(
	ctx context.Context, with credentials, method string, t Target, address string, body []byte,
) (Response, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.opts.Timeout)
		defer cancel()
	}
	resp, err := c.open(ctx, with, method, t, address, body)
	if err != nil {
		return Response{}, err
	}
	defer resp.Body.Close() //nolint:errcheck // read-only
	if resp.Header.Get(api.StandInHeader) != "" {
		return Response{}, errhint.With(
			&Error{URL: address, Kind: KindRefused, Text: "the agent is not running", StandIn: true},
			"it may be restarting; if this persists, start pgha-agent")
	}
	data, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse+1))
	if err != nil {
		return Response{}, classify(address, err)
	}
	if len(data) > maxResponse {
		return Response{}, &Error{URL: address, Kind: KindBadResponse, Text: "the response is too large"}
	}
	if safetext.TooDeep(data, safetext.MaxResponseDepth) {
		return Response{}, &Error{URL: address, Kind: KindBadResponse, Text: "the response is nested too deeply"}
	}
	return Response{
		Code: resp.StatusCode, Text: safetext.Truncate(plainText(data), maxText), Body: data, Header: resp.Header,
		URL: address,
	}, nil
}

// maxText limits Response.Text, in bytes, because errors and logs quote it.
const maxText = 64 << 10

// plainText extracts the message from an HTML error page and returns other bodies unchanged.
func plainText(body []byte) string {
	s := strings.TrimSpace(string(body))
	if !strings.HasPrefix(strings.ToLower(s), "<!doctype") && !strings.HasPrefix(strings.ToLower(s), "<html") {
		return s
	}
	// A pgha page has a single <p> with the message. A Patroni page has several, one of which begins with "Message:".
	var best string
	for _, part := range strings.Split(s, "<p>")[1:] {
		text, _, _ := strings.Cut(part, "</p>")
		text = strings.TrimSpace(html.UnescapeString(text))
		if best == "" || strings.HasPrefix(text, "Message:") {
			best = strings.TrimSpace(strings.TrimPrefix(text, "Message:"))
		}
	}
	if best == "" {
		return s
	}
	return best
}

// Stream sends a POST request with member credentials, and returns the body of a successful response, which the caller
// must close. Only ctx limits its duration.
func (c *Client) Stream(ctx context.Context, t Target, path string, body any) (io.ReadCloser, error) {
	address, data, err := encodeRequest(t.APIURL, path, body)
	if err != nil {
		return nil, err
	}
	resp, err := c.open(ctx, withProof, http.MethodPost, t, address, data)
	if err != nil {
		return nil, err
	}
	head := Response{Code: resp.StatusCode, Text: http.StatusText(resp.StatusCode), Header: resp.Header, URL: address}
	if err := head.Err(); err != nil {
		_ = resp.Body.Close() // read-only
		return nil, err
	}
	return resp.Body, nil
}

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
