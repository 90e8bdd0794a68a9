package admin

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
)

// StoppedSource describes the primary that a standby cluster follows, after its clean shutdown.
type StoppedSource struct {
	SystemID uint64
	Timeline pgstate.Timeline
	// Checkpoint is the start of the shutdown checkpoint, which follows all commits.
	Checkpoint pgstate.LSN
}

// endOfCommits returns the position that a standby must reach. A primary that archives WAL writes its shutdown
// checkpoint to a new segment, which is never archived, so a standby may stop before that segment's header.
func (s StoppedSource) endOfCommits() pgstate.LSN {
	const segmentHeader, smallestSegment = 40, 1 << 20
	if s.Checkpoint%smallestSegment == segmentHeader {
		return s.Checkpoint - segmentHeader
	}
	return s.Checkpoint
}

// CutOver is like PromoteCluster, but first waits until the leader has all commits of the source.
func (c *Client) CutOver(
	ctx context.Context, state *cluster.State, source StoppedSource, timeout time.Duration,
) (PromoteResult, error) {
	if id := strconv.FormatUint(source.SystemID, 10); id != state.Initialize.SystemID {
		return PromoteResult{},
			fmt.Errorf("the source has system identifier %s, but cluster %s has %s; nothing was changed",
				id, state.Scope, state.Initialize.SystemID)
	}
	now, err := c.waitReceived(ctx, source.Timeline, source.endOfCommits(), timeout)
	if err != nil {
		return PromoteResult{},
			errhint.With(fmt.Errorf("cluster %s lacks WAL of the source; nothing was changed: %w", state.Scope, err),
				"start the source again, and check replication and WAL archiving; for details, run: pghactl why %s",
				state.Scope)
	}
	result, err := c.PromoteCluster(ctx, now, timeout)
	if err == nil && result.Primary != now.Leader.Name {
		err = errhint.With(
			fmt.Errorf("%s was promoted instead of %s, and may lack the source's last commits",
				result.Primary, now.Leader.Name),
			"before applications write, check with pghactl history that the timeline ends at %s or later",
			source.endOfCommits(),
		)
	}
	return result, err
}

// waitReceived waits until the leader has received the WAL of a timeline up to end, and returns the state at that time.
func (c *Client) waitReceived(
	ctx context.Context, timeline pgstate.Timeline, end pgstate.LSN, timeout time.Duration,
) (now *cluster.State, err error) {
	var received pgstate.LSN
	err = c.waitAdvancing(ctx, timeout, func(state *cluster.State, advance func()) (string, bool, error) {
		now = state
		leader, _ := now.LeadingMember()
		resp, err := c.send(ctx, leader, http.MethodGet, "/pgha/caught-up?wait=1000&lsn="+end.String(), nil)
		caughtUp := resp.Status == http.StatusOK && leader.Timeline == timeline
		if leader.Received() > received {
			received = leader.Received()
			advance()
		}
		return fmt.Sprintf("%s has not received WAL up to %s on timeline %d", leader.Name, end, timeline), caughtUp, err
	})
	return now, err
}
