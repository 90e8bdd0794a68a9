package client

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"net/http"

	"github.com/pgha/pgha/internal/restapi"
	"github.com/pgha/pgha/internal/restapi/memberkey"
)

// Successions returns the consensus stores that a member's cluster has left. It returns an *Error unless the response
// is authenticated, by the cluster's TLS or by a member proof.
func (c *Client) Successions(ctx context.Context, apiURL string) (restapi.Successions, error) {
	target := restapi.SuccessionsPath + "?nonce=" + rand.Text()
	a, err := c.do(ctx, withProof, http.MethodGet, apiURL, target, nil)
	if err == nil {
		err = a.Err()
	}
	if err != nil {
		return restapi.Successions{}, err
	}
	authenticated := c.opts.Identity.Required() ||
		c.ring.Load().Verify(a.Header.Get(memberkey.Header), restapi.ResponseProof, target, a.Body)
	var s restapi.Successions
	if !authenticated || json.Unmarshal(a.Body, &s) != nil {
		return restapi.Successions{}, &Error{URL: a.URL, Kind: KindBadResponse, Text: "the response is not a member's"}
	}
	return s, nil
}
