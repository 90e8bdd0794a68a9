package client

import (
	"cmp"
	"io"
	"net/http"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/election"
)

// Target is the recipient of a request. Any other agent at its address refuses the request.
type Target struct {
	Name   string
	APIURL string
}

// To returns the Target for a member.
func To(m election.Member) Target { return Target{Name: m.Name, APIURL: m.APIURL} }

// AnyMemberAt returns the Target for whichever member of the cluster listens at apiURL. It is for addresses that do not
// come with a name, such as those on a command line.
func AnyMemberAt(apiURL string) Target { return Target{APIURL: apiURL} }

func (c *Client) recipient(t Target) api.Recipient {
	return api.Recipient{Cluster: c.opts.Scope, Member: t.Name}
}

// roundTrip sends req to t. All requests pass through it, so each names its recipient, and no caller sees the response
// of another agent.
func (c *Client) roundTrip(via *http.Client, t Target, req *http.Request, address string) (*http.Response, error) {
	req.Header.Set(api.RecipientHeader, c.recipient(t).Encode())
	resp, err := via.Do(req)
	if err != nil {
		return nil, classify(address, err)
	}
	if resp.StatusCode != http.StatusMisdirectedRequest {
		return resp, nil
	}
	defer resp.Body.Close()                                                //nolint:errcheck // read-only
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxHeartbeatResponse)) // the status is enough
	return nil, misdirected(address, t, cmp.Or(api.ParseFailure(body).Message, resp.Status))
}

// CheckResponder returns an *Error if status is not that of t. Patroni does not refuse a request for another member,
// but its status has its name.
func (c *Client) CheckResponder(t Target, status api.Status) error {
	responder := api.Recipient{Cluster: status.Patroni.Scope, Member: status.Patroni.Name}
	if why := c.recipient(t).Mismatch(responder); why != "" {
		return misdirected(t.APIURL, t, why)
	}
	return nil
}

func misdirected(address string, t Target, why string) error {
	e := &Error{URL: address, Kind: KindMisdirected, Text: why}
	if t.Name == "" {
		return errhint.With(e, "check the address and the cluster name")
	}
	return errhint.With(e, "set restapi.connect_address on %s to an address at which the other hosts reach it, and "+
		"restart its agent", t.Name)
}
