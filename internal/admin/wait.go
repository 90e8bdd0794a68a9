package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// probeTimeout limits one status request of a wait.
const probeTimeout = 2 * time.Second

// AcceptsWrites reports whether m, the holder of the leader key, has completed its promotion and passes the health
// check of a load balancer. In a standby cluster it checks for a running standby leader. If the agent cannot be reached
// from here, the member key decides.
func AcceptsWrites(ctx context.Context, agents *client.Client, m election.Member, standbyCluster bool) bool {
	path, promoted := "/primary", cluster.IsPrimaryRole(m.Role)
	if standbyCluster {
		path, promoted = "/standby-leader", m.Role == api.RoleStandbyLeader
	}
	if !promoted || m.State != election.StateRunning {
		return false
	}
	pctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	resp, err := agents.Do(pctx, http.MethodGet, client.To(m), path, nil)
	return resp.OK() || notDelivered(err) && ctx.Err() == nil
}

// waitForLeader is like waitForState, but shows what the leader is working on, and timeout applies only while that work
// makes no progress.
func (c *Client) waitForLeader(
	ctx context.Context, timeout time.Duration, check func(*cluster.State) (status string, done bool, err error),
) error {
	defer c.opts.Progress(Event{Kind: EventStepFinished})
	var last activity
	return c.waitAdvancing(ctx, timeout, func(state *cluster.State, advance func()) (string, bool, error) {
		status, done, err := check(state)
		if done {
			return status, done, err
		}
		leader, _ := state.LeadingMember()
		now := c.showActivity(ctx, leader)
		// Only new highs count, so that a job that fails and starts over does not prolong the wait forever.
		if now.done > last.done || now.replayed > last.replayed {
			advance()
			last.done, last.replayed = max(last.done, now.done), max(last.replayed, now.replayed)
		}
		return cmp.Or(now.text, status), false, err
	})
}

// activity describes the running job of a member. It is zero if there is none.
type activity struct {
	text     string
	done     int64       // bytes
	replayed pgstate.LSN // during a promotion
}

// showActivity queries the running job of m and reports it as progress.
func (c *Client) showActivity(ctx context.Context, m cluster.Member) activity {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	status, err := c.MemberStatus(ctx, m)
	job := status.Pgha.Job
	if err != nil || job.Kind == "" {
		return activity{}
	}
	a := activity{text: cluster.JobLabel(m, job), done: job.Done}
	switch kind := job.Kind; {
	case job.Step != "":
		a.text, job.Done = job.Step, 0 // the text has the amount that is left
	case kind == election.JobPromote:
		a.text, a.replayed = fmt.Sprintf("waiting for the promotion of %s", m.Name), status.Xlog.Replayed
	case kind != election.JobHandOver && kind != election.JobRestart && kind != election.JobStop:
	case status.State == election.StateRunning:
		a.text = fmt.Sprintf("waiting for a checkpoint on %s, which still serves clients", m.Name)
	case status.State == election.StateStarting:
		a.text = fmt.Sprintf("waiting for PostgreSQL on %s to start", m.Name)
	default:
		a.text = fmt.Sprintf("waiting for PostgreSQL on %s to shut down", m.Name)
	}
	c.opts.Progress(Event{Kind: EventProgress, Message: a.text, Done: job.Done, Total: job.Total})
	return a
}

// slowRequest is the time after which, and the interval at which, sendLong shows the member's activity.
const slowRequest = 2 * time.Second

// sendLong sends a POST request to which the agent responds when its work is done. Meanwhile it shows the elapsed time
// of step, and then the member's activity.
func (c *Client) sendLong(
	ctx context.Context, timeout time.Duration, step string, m cluster.Member, path string, body any,
) (resp Response, err error) {
	responded := make(chan struct{})
	go func() {
		defer close(responded)
		resp, err = c.sendWithin(ctx, timeout, m, http.MethodPost, path, body)
	}()
	finish := c.startStep(step)
	defer finish()
	for slow := false; ; slow = true {
		select {
		case <-responded:
			return resp, err
		case <-time.After(slowRequest):
		}
		if !slow {
			finish()
		}
		c.showActivity(ctx, m)
	}
}

// applyTimeout is how long a running member may take to apply a change of its configuration.
const applyTimeout = 30 * time.Second

// waitApplied waits until the server of the named member has loaded the dynamic configuration of the given revision and
// the member's configuration file, and has replayed the WAL up to replayed. It returns the member's status at that
// time. It does not wait for a member that runs Patroni, has left the cluster, or whose server is not running.
func (c *Client) waitApplied(
	ctx context.Context, name string, revision int64, replayed pgstate.LSN,
) (status api.Status, err error) {
	err = c.waitForState(ctx, applyTimeout, func(now *cluster.State) (string, bool, error) {
		m, ok := now.Find(name)
		status = api.Status{PendingRestart: m.PendingRestart}
		if !ok || !m.IsPgha() || m.CannotStart != "" {
			return "", true, nil
		}
		var err error
		status, err = c.MemberStatus(ctx, m)
		switch {
		case err != nil:
			return "", false, err
		case status.State != election.StateRunning:
			return "", true, nil
		case !now.IsLeader(m) && !now.Trails(m) && status.Xlog.Replayed < replayed:
			return "it has not replayed the leader's restart yet", false, nil
		}
		return "PostgreSQL has not loaded it yet", status.Pgha.ConfigRevision >= revision, nil
	})
	if err != nil {
		err = WithWhyHint(fmt.Errorf("member %s has not applied the current configuration: %w", name, err), name)
	}
	return status, err
}

// AppliedStatus returns the status of a member once its server has loaded the configuration in state, so that its
// pending restart is current. It does not wait for a server that is not running.
func (c *Client) AppliedStatus(ctx context.Context, state *cluster.State, name string) (api.Status, error) {
	return c.waitApplied(ctx, name, state.Config.ModRevision, 0)
}

// quietWait is how long WaitCaughtUp waits before it reports progress.
const quietWait = 5 * time.Second

// WaitCaughtUp waits until a standby streams and has received the WAL that the leader has at the time of the call. With
// replayed, it must also have replayed that WAL. The timeout applies only while the standby makes no progress. The
// wait also ends if the standby becomes the leader. An auxiliary member that trails only has to be running.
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
		status, done = caughtUp(state, m, s, replayed, position, target)
		return status, done, err
	})
}

// caughtUp reports whether WaitCaughtUp may end for a standby with the status s, and otherwise what it waits for.
func caughtUp(
	state *cluster.State, m cluster.Member, s api.Status, replayed bool, position, target pgstate.LSN,
) (status string, done bool) {
	running := s.State == election.StateRunning
	m = m.WithStatus(s)
	switch {
	case state.Trails(m):
		return string(s.State), running
	case dcs.DecodeTags(m.Tags).NoStream: // the archive lacks the leader's current segment for a long time
		return string(s.State), running && (!replayed || position >= target)
	case !running || s.ReplicationState != "streaming":
		return fmt.Sprintf("%s, not streaming", s.State), false
	}
	return fmt.Sprintf("at %s, waiting for %s", position, target), position >= target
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
