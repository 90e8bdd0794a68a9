package admin

import (
	"context"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// AppliedStatus returns the status of a member once its server has loaded the configuration in state, so that its
// pending restart is current. It does not wait for a server that is not running.
func (c *Client) AppliedStatus(ctx context.Context, state *cluster.State, name string) (restapi.Status, error) {
	return c.waitApplied(ctx, name, state.Config.ModRevision, 0)
}

// quietWait is how long WaitCaughtUp waits before it reports progress.
const quietWait = 5 * time.Second

// WaitCaughtUp waits until a standby streams and has received the WAL that the leader has at the time of the call. With
// replayed, it must also have replayed that WAL. The timeout applies only while the standby makes no progress. The
// wait also ends if the standby becomes the leader.
func (c *Client) WaitCaughtUp(ctx context.Context, name string, replayed bool, timeout time.Duration) error {
	var target, reached pgstate.LSN
	began := c.opts.Now()
	defer c.opts.Progress(Event{Kind: EventStepFinished})
	return c.waitAdvancing(ctx, timeout, func(state *cluster.State, advance func()) (status string, done bool, err error) {
		defer func() {
			if status != "" && !done && c.opts.Now().Sub(began) > quietWait {
				c.opts.Progress(Event{Kind: EventProgress, Message: "member " + name + ": " + status})
			}
		}()
		m, registered := state.Find(name)
		leader, led := state.LeadingMember()
		if !registered || !led {
			return "the member or the leader is not registered", false, nil
		}
		if state.IsLeader(m) {
			return "", true, nil
		}
		if target == 0 {
			s, err := c.MemberStatus(ctx, leader)
			target = max(s.Xlog.Location, s.Xlog.Replayed)
			if target == 0 {
				return "the position of the leader is unknown", false, err
			}
		}
		s, err := c.MemberStatus(ctx, m)
		position := s.Xlog.Replayed
		if !replayed {
			position = max(position, s.Xlog.Received)
		}
		if position > reached {
			reached = position
			advance()
		}
		running := s.State == election.StateRunning
		if dcs.DecodeTags(m.Tags).NoStream { // the archive lacks the leader's current segment for a long time
			return string(s.State), running && (!replayed || position >= target), err
		}
		if !running || s.ReplicationState != "streaming" {
			return fmt.Sprintf("%s, not streaming", s.State), false, err
		}
		return fmt.Sprintf("at %s, waiting for %s", position, target), position >= target, nil
	})
}

// WaitUntil loads the cluster repeatedly until check returns no reason to wait, and returns that state. After the
// timeout its error wraps ErrTimeout and contains the last reason.
func (c *Client) WaitUntil(
	ctx context.Context, timeout time.Duration, check func(*cluster.State) (reason string),
) (state *cluster.State, err error) {
	err = c.waitForState(ctx, timeout, func(now *cluster.State) (string, bool, error) {
		state = now
		reason := check(now)
		return reason, reason == "", nil
	})
	return state, err
}
