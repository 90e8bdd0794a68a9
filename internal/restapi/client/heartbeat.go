package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// Heartbeats sends heartbeat requests to leaders over persistent connections. It is safe for concurrent use.
type Heartbeats struct {
	http *http.Client
	sign func(*http.Request, []byte)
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
	return &Heartbeats{sign: c.sign, http: c.useClusterTLS(&http.Client{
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

// Send sends a heartbeat request to the agent at apiURL, and returns the timestamp in its response. An *Error of
// KindStatus or KindBadResponse means that the responder is not a pgha agent, or does not accept the member
// credentials.
func (p *Heartbeats) Send(ctx context.Context, apiURL string, q restapi.HeartbeatQuery) (election.Instant, error) {
	base, err := Base(apiURL)
	if err != nil {
		return 0, err
	}
	address := base + restapi.HeartbeatPath
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address+"?"+q.Encode(), nil)
	if err != nil {
		return 0, fmt.Errorf("could not create the heartbeat request: %w", err)
	}
	p.sign(req, nil)
	resp, err := p.http.Do(req)
	if err != nil {
		return 0, classify(address, err)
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
