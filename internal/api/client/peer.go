package client

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

// Peer queries one member. t.APIURL is the member's api_url, including its path.
func (c *Client) Peer(ctx context.Context, t Target) (api.Status, error) {
	apiURL := t.APIURL
	if _, err := Base(apiURL); err != nil {
		return api.Status{}, err
	}
	if u, err := url.Parse(apiURL); err == nil && (u.Path == "" || u.Path == "/") {
		u.Path = "/patroni"
		apiURL = u.String()
	}
	var with credentials
	if strings.Contains(apiURL, "?"+api.DuplicateNameQuery) {
		with = withProof
	}
	a, err := c.send(ctx, with, http.MethodGet, t, apiURL, nil)
	if err != nil {
		return api.Status{}, err
	}
	if err := a.Err(); err != nil {
		return api.Status{}, err
	}
	p, ok := ParsePeer(a.Body)
	if !ok {
		return api.Status{}, &Error{URL: apiURL, Kind: KindBadResponse, Text: "the response is not a JSON object"}
	}
	if err := c.CheckResponder(t, p); err != nil {
		return api.Status{}, err
	}
	return p, nil
}

// Probe is the result of querying one member. Status is valid if Err is nil.
type Probe struct {
	Target
	Status api.Status
	Err    error
}

// Reachable reports whether both the member and its PostgreSQL responded (row R-040).
func (p Probe) Reachable() bool { return p.Err == nil && p.Status.Xlog.Known }

// ProbeAll queries all targets concurrently and waits at most timeout. The results are in the order of targets.
func (c *Client) ProbeAll(ctx context.Context, targets []Target, timeout time.Duration) []Probe {
	return queryAll(ctx, targets, timeout, func(ctx context.Context, t Target) Probe {
		status, err := c.Peer(ctx, t)
		return Probe{t, status, err}
	})
}

func queryAll[T any](
	ctx context.Context, targets []Target, timeout time.Duration, query func(context.Context, Target) T,
) []T {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return parallel.Map(targets, func(t Target) T { return query(ctx, t) })
}

// ParsePeer parses the body of GET /patroni (row R-040), and translates the names that older versions of Patroni use.
// ok is false if it is not a JSON object.
func ParsePeer(body []byte) (_ api.Status, ok bool) {
	var doc struct {
		api.Status
		WAL api.Position `json:"wal"`
	}
	ok = api.DecodeObject(body, &doc)
	if doc.Role == "master" {
		doc.Role = api.RolePrimary
	}
	if !doc.Xlog.Known {
		doc.Xlog = doc.WAL
	}
	return doc.Status, ok
}

// FailsafeResult is the result of one call. Anything other than Accepted is a refusal.
type FailsafeResult struct {
	Target
	Accepted bool
	LSN      pgstate.LSN // the member's WAL position, or zero
	Text     string      // the response text
	Err      error       // set if there was no response
}

// Failsafe requests a promise from one member. A call without a response is retried once if time remains (row R-110).
func (c *Client) Failsafe(ctx context.Context, t Target, call api.FailsafeRequest) FailsafeResult {
	result := FailsafeResult{Target: t}
	if call.Slots == nil {
		call.Slots = map[string]pgstate.LSN{}
	}
	call.Extra.To = t.Name
	for range 2 {
		a, err := c.Do(ctx, http.MethodPost, t, "/failsafe", call)
		result.Err = err
		if err == nil {
			result.Text = a.Text
			result.Accepted = a.Code == http.StatusOK && string(a.Body) == "Accepted"
			if lsn, err := strconv.ParseUint(a.Header.Get("lsn"), 10, 64); err == nil {
				result.LSN = pgstate.LSN(lsn)
			}
			return result
		}
		if ctx.Err() != nil {
			break
		}
	}
	return result
}

// FailsafeAll calls all targets concurrently and waits at most timeout. The results are in the order of targets.
func (c *Client) FailsafeAll(
	ctx context.Context, targets []Target, call api.FailsafeRequest, timeout time.Duration,
) []FailsafeResult {
	return queryAll(ctx, targets, timeout, func(ctx context.Context,
		t Target,
	) FailsafeResult {
		return c.Failsafe(ctx, t, call)
	})
}

// CaughtUp waits at most wait for the member to receive WAL up to lsn, and returns its position. The member responds as
// soon as it reaches lsn, or immediately if it does not accept the member credentials.
func (c *Client) CaughtUp(
	ctx context.Context,
	t Target,
	lsn pgstate.LSN,
	wait time.Duration,
) (received pgstate.LSN, ok bool, err error) {
	path := "/pgha/caught-up?lsn=" + strconv.FormatUint(uint64(lsn), 10) +
		"&wait=" + strconv.FormatInt(max(0, wait.Milliseconds()), 10)
	// Allow extra time for the response to arrive.
	ctx, cancel := context.WithTimeout(ctx, wait+c.opts.Timeout)
	defer cancel()
	a, err := c.do(ctx, withProof, http.MethodGet, t, path, nil)
	if err != nil {
		return 0, false, err
	}
	if err := a.Err(); err != nil {
		return 0, false, err
	}
	var body api.CaughtUp
	if !api.DecodeObject(a.Body, &body) {
		return 0, false, &Error{URL: a.URL, Kind: KindBadResponse, Text: "the response is not a JSON object"}
	}
	return body.Received, a.Code == http.StatusOK && body.CaughtUp, nil
}

// Heartbeats sends heartbeat requests to leaders over persistent connections. It is safe for concurrent use.
type Heartbeats struct {
	http   *http.Client
	client *Client
}

// ErrNotLeading is returned for a heartbeat if the agent reports that its voters should replace it.
var ErrNotLeading = errors.New("the member has given up its leadership")

const (
	maxHeartbeatResponse = 4 << 10
	heartbeatIdle        = 30 * time.Second // less than the server's idle timeout
	// maxIdleHeartbeatConns lets the overlapping requests to a slow leader reuse their connections.
	maxIdleHeartbeatConns = 8
)

// Heartbeats returns a heartbeat sender with the TLS settings of c. It sends the member proof, but never
// the password. connectTimeout limits each connection attempt and each TLS handshake.
func (c *Client) Heartbeats(connectTimeout time.Duration) *Heartbeats {
	return &Heartbeats{client: c, http: c.useClusterTLS(&http.Client{
		Transport: &http.Transport{
			Proxy: nil,
			// A connection attempt can outlive its request. The dialer's timeout keeps attempts to an unreachable host
			// from piling up.
			DialContext:         newDialer(connectTimeout).DialContext,
			TLSHandshakeTimeout: connectTimeout,
			TLSClientConfig:     c.tls.Clone(),
			DisableCompression:  true,
			MaxIdleConnsPerHost: maxIdleHeartbeatConns,
			IdleConnTimeout:     heartbeatIdle,
			WriteBufferSize:     1 << 10,
			ReadBufferSize:      1 << 10,
		},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}, dialTimeout)}
}

// Close closes idle connections.
func (p *Heartbeats) Close() { p.http.CloseIdleConnections() }

// Send sends a heartbeat request to the agent of t, and returns the timestamp in its response. An *Error of
// KindStatus or KindBadResponse means that the responder is not a pgha agent, or does not accept the member
// credentials.
func (p *Heartbeats) Send(ctx context.Context, t Target, q api.HeartbeatQuery) (election.Instant, error) {
	base, err := Base(t.APIURL)
	if err != nil {
		return 0, err
	}
	address := base + api.HeartbeatPath
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address+"?"+q.Encode(), nil)
	if err != nil {
		return 0, fmt.Errorf("could not create the heartbeat request: %w", err)
	}
	p.client.sign(req, nil)
	resp, err := p.client.roundTrip(p.http, t, req, address)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close() //nolint:errcheck // read-only
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxHeartbeatResponse))
	if err != nil {
		return 0, classify(address, err)
	}
	var result struct {
		At election.Instant `json:"at"`
	}
	fromAgent := json.Unmarshal(body, &result) == nil && result.At > 0
	switch {
	case fromAgent && resp.StatusCode == http.StatusServiceUnavailable: // a proxy's 503 is no evidence
		return 0, ErrNotLeading
	case resp.StatusCode != http.StatusOK:
		return 0, &Error{URL: address, Kind: KindStatus, Code: resp.StatusCode, Text: resp.Status}
	case !fromAgent:
		return 0, &Error{URL: address, Kind: KindBadResponse, Text: "the response is not a heartbeat"}
	}
	return result.At, nil
}

// Successions returns the consensus stores that a member's cluster has left. It returns an *Error unless the response
// is authenticated, by the cluster's TLS or by a member proof.
func (c *Client) Successions(ctx context.Context, apiURL string) (api.Successions, error) {
	target := api.SuccessionsPath + "?nonce=" + rand.Text()
	a, err := c.do(ctx, withProof, http.MethodGet, AnyMemberAt(apiURL), target, nil)
	if err == nil {
		err = a.Err()
	}
	if err != nil {
		return api.Successions{}, err
	}
	authenticated := c.opts.Identity.Required() ||
		c.ring.Load().Verify(a.Header.Get(memberkey.Header), api.ResponseProof, target, a.Body)
	var s api.Successions
	if !authenticated || json.Unmarshal(a.Body, &s) != nil {
		return api.Successions{}, &Error{URL: a.URL, Kind: KindBadResponse, Text: "the response is not a member's"}
	}
	return s, nil
}
