package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
)

// PostmasterStart returns the time at which a member's PostgreSQL was started, as pg_postmaster_start_time() does. It
// returns an error if the agent or its server does not respond.
func (c *Client) PostmasterStart(ctx context.Context, m cluster.Member) (time.Time, error) {
	status, err := c.MemberStatus(ctx, m)
	if err != nil {
		return time.Time{}, fmt.Errorf("could not query member %s: %w", m.Name, err)
	}
	start, err := time.Parse(time.RFC3339Nano, strings.Replace(status.PostmasterStartTime, " ", "T", 1))
	if err != nil {
		return time.Time{}, fmt.Errorf("member %s reports no running PostgreSQL", m.Name)
	}
	return start, nil
}
