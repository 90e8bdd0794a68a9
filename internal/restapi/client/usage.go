package client

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/pgha/pgha/internal/restapi"
)

// Usage returns a member's disk space, retained WAL and lag. The result is nil if the agent has not measured them yet.
func (c *Client) Usage(ctx context.Context, apiURL string) (*restapi.Usage, error) {
	response, err := c.Do(ctx, http.MethodGet, apiURL, "/pgha/status", nil)
	if err != nil {
		return nil, err
	}
	if err := response.Err(); err != nil {
		return nil, err
	}
	var status struct {
		Usage *restapi.Usage `json:"usage"`
	}
	if err := json.Unmarshal(response.Body, &status); err != nil {
		return nil, &Error{URL: response.URL, Kind: KindBadResponse, Text: "the response is not a member's status"}
	}
	return status.Usage, nil
}
