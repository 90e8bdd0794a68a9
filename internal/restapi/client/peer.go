package client

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/restapi"
)

// Peer queries one member. apiURL is the member's api_url, including its path.
func (c *Client) Peer(ctx context.Context, apiURL string) (restapi.Status, error) {
	if _, err := Base(apiURL); err != nil {
		return restapi.Status{}, err
	}
	if u, err := url.Parse(apiURL); err == nil && (u.Path == "" || u.Path == "/") {
		u.Path = "/patroni"
		apiURL = u.String()
	}
	var with credentials
	if strings.Contains(apiURL, "?"+restapi.DuplicateNameQuery) {
		with = withProof
	}
	a, err := c.send(ctx, with, http.MethodGet, apiURL, nil)
	if err != nil {
		return restapi.Status{}, err
	}
	if err := a.Err(); err != nil {
		return restapi.Status{}, err
	}
	p, ok := ParsePeer(a.Body)
	if !ok {
		return restapi.Status{}, &Error{URL: apiURL, Kind: KindBadResponse, Text: "the response is not a JSON object"}
	}
	return p, nil
}

// Target is a member to query.
type Target struct {
	Name   string
	APIURL string
}

// Probe is the result of querying one member. Status is valid if Err is nil.
type Probe struct {
	Target
	Status restapi.Status
	Err    error
}

// Reachable reports whether both the member and its PostgreSQL responded (row R-040).
func (p Probe) Reachable() bool { return p.Err == nil && p.Status.Xlog.Known }

// ProbeAll queries all targets concurrently and waits at most timeout. The results are in the order of targets.
func (c *Client) ProbeAll(ctx context.Context, targets []Target, timeout time.Duration) []Probe {
	return queryAll(ctx, targets, timeout, func(ctx context.Context, t Target) Probe {
		status, err := c.Peer(ctx, t.APIURL)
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
func ParsePeer(body []byte) (_ restapi.Status, ok bool) {
	var doc struct {
		restapi.Status
		WAL restapi.Position `json:"wal"`
	}
	ok = restapi.DecodeObject(body, &doc)
	if doc.Role == "master" {
		doc.Role = restapi.RolePrimary
	}
	if !doc.Xlog.Known {
		doc.Xlog = doc.WAL
	}
	return doc.Status, ok
}
