package client

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/restapi"
)

// FailsafeResult is the result of one call. Anything other than Accepted is a refusal.
type FailsafeResult struct {
	Target
	Accepted bool
	LSN      pgstate.LSN // the member's WAL position, or zero
	Text     string      // the response text
	Err      error       // set if there was no response
}

// Failsafe requests a promise from one member. A call without a response is retried once if time remains (row R-110).
func (c *Client) Failsafe(ctx context.Context, t Target, call restapi.FailsafeRequest) FailsafeResult {
	result := FailsafeResult{Target: t}
	if call.Slots == nil {
		call.Slots = map[string]pgstate.LSN{}
	}
	call.Extra.To = t.Name
	for range 2 {
		a, err := c.Do(ctx, http.MethodPost, t.APIURL, "/failsafe", call)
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
	ctx context.Context, targets []Target, call restapi.FailsafeRequest, timeout time.Duration,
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
	apiURL string,
	lsn pgstate.LSN,
	wait time.Duration,
) (received pgstate.LSN, ok bool, err error) {
	path := "/pgha/caught-up?lsn=" + strconv.FormatUint(uint64(lsn), 10) +
		"&wait=" + strconv.FormatInt(max(0, wait.Milliseconds()), 10)
	// Allow extra time for the response to arrive.
	ctx, cancel := context.WithTimeout(ctx, wait+c.opts.Timeout)
	defer cancel()
	a, err := c.do(ctx, withProof, http.MethodGet, apiURL, path, nil)
	if err != nil {
		return 0, false, err
	}
	if err := a.Err(); err != nil {
		return 0, false, err
	}
	var body restapi.CaughtUp
	if !restapi.DecodeObject(a.Body, &body) {
		return 0, false, &Error{URL: a.URL, Kind: KindBadResponse, Text: "the response is not a JSON object"}
	}
	return body.Received, a.Code == http.StatusOK && body.CaughtUp, nil
}
