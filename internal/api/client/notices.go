package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

// noticeProof takes the place of the method in the proof of a notice, so that no request can serve as one.
const noticeProof = "NOTICE"

// noticeMessage returns the signed form of n. It must never change, because another version verifies it.
func noticeMessage(n election.Notice) []byte {
	from, to := n.Succession.From, n.Succession.To
	return fmt.Appendf(nil, "notice from %d %d %q to %d %d %q leader %q member %q at %d recipients %q",
		from.ClusterID, from.Revision, from.SystemID, to.ClusterID, to.Revision, to.SystemID,
		n.Succession.Leader, n.Member, n.SignedAt, n.Recipients)
}

// SignNotice returns n with the signatures of this member's credentials. It fails if there are none.
func (c *Client) SignNotice(n election.Notice) (_ election.Notice, err error) {
	if !c.opts.Identity.Required() {
		n.Proof = c.ring.Load().Sign(noticeProof, api.NoticesPath, noticeMessage(n))
	}
	switch {
	case c.opts.Identity != nil:
		n.Chain, n.Signature, err = c.opts.Identity.Sign(noticeMessage(n))
	case n.Proof == "":
		err = errors.New("the members share neither pgha.tls nor a password")
	}
	return n, err
}

// VerifyNotice reports whether n was signed with credentials that this member accepts.
func (c *Client) VerifyNotice(n election.Notice) bool {
	message := noticeMessage(n)
	return c.opts.Identity.SignedByMember(message, n.Chain, n.Signature, time.Unix(n.SignedAt, 0)) ||
		!c.opts.Identity.Required() && c.ring.Load().Verify(n.Proof, noticeProof, api.NoticesPath, message)
}

// ExchangeNotices sends request to the agent at apiURL, and returns the notice in its response, which the caller must
// verify. The address may belong to anybody by now, so the request has no password, proof or cluster certificate.
func (c *Client) ExchangeNotices(
	ctx context.Context, apiURL string, request api.NoticeExchange,
) (none election.Notice, _ error) {
	address, data, err := encodeRequest(apiURL, api.NoticesPath, request)
	if err != nil {
		return none, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(data))
	if err != nil {
		return none, fmt.Errorf("could not create the request: %w", err)
	}
	req.Header.Set("User-Agent", c.opts.UserAgent)
	req.Header.Set("Content-Type", "application/json")
	config := c.tls.Clone() // restapi.verify_client may require the certificate of ctl
	config.InsecureSkipVerify, config.VerifyConnection = true, nil
	transport := &http.Transport{
		DialContext: newDialer(dialTimeout).DialContext, TLSClientConfig: config, TLSHandshakeTimeout: dialTimeout,
		DisableKeepAlives: true, DisableCompression: true,
	}
	resp, err := transport.RoundTrip(req) // it follows no redirect
	if err != nil {
		return none, classify(address, err)
	}
	defer resp.Body.Close() //nolint:errcheck // read-only
	var response api.NoticeExchange
	err = json.NewDecoder(io.LimitReader(resp.Body, api.MaxNoticeSize)).Decode(&response)
	if err != nil || resp.StatusCode != http.StatusOK {
		return none, &Error{URL: address, Kind: KindBadResponse, Text: "the response is not a notice"}
	}
	return response.Notice, nil
}
