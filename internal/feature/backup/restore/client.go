package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const (
	storeTimeout = 10 * time.Second
	pollInterval = 200 * time.Millisecond
	// acceptTimeout allows for the old leader's checkpoint and shutdown, which may take a minute each.
	acceptTimeout = 3 * time.Minute
)

// Client requests, accepts and abandons restores for an operator. Its errors have hints (errhint.Of).
type Client struct {
	Admin  *admin.Client
	Store  admin.Store
	Agents *client.Client
	// Progress receives the current step while the client waits. done and total are in bytes, or zero.
	Progress func(step string, done, total int64)
}

// Plan has an agent plan a restore: the leader's, which can archive the newest WAL, or else the chosen member's.
func (c Client) Plan(
	ctx context.Context, state *cluster.State, choice Choice, req PlanRequest,
) (backupclient.RestorePlan, error) {
	m, _ := state.Find(cmp.Or(state.Leader.Name, choice.Member))
	req.InPlace = choice.InPlace && state.Leader.Present
	ctx, cancel := context.WithTimeout(ctx, planTimeout)
	defer cancel()
	plan, err := feature.Call[backupclient.RestorePlan](ctx, c.Agents, http.MethodPost, client.To(m.Member), PlanPath, req)
	if refused, ok := errors.AsType[*feature.RemoteError](err); ok {
		return plan, errhint.With(fmt.Errorf("could not restore to %s: %s", req.Target, refused.Message), "%s",
			cmp.Or(errhint.Of(err), "to see the backups and the recovery window, run: pghactl backup list"))
	} else if err != nil {
		return plan, fmt.Errorf("could not plan the restore on member %s: %w", m.Name, err)
	}
	return plan, nil
}

// Start requests a restore and returns its ID. It fails if the restore key has changed since state was read.
func (c Client) Start(
	ctx context.Context, state *cluster.State, choice Choice, plan backupclient.RestorePlan, accept bool,
) (int64, error) {
	r, err := newRequest(state, choice, plan, accept)
	if err != nil {
		return 0, err
	}
	return r.ID, c.write(ctx, r)
}

func (c Client) write(ctx context.Context, r election.Restore) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	res, err := c.Store.Apply(ctx, dcs.WriteRestore(r))
	if err == nil && !res.Done {
		err = errChanged
	}
	if err != nil {
		return errhint.With(fmt.Errorf("could not update the restore in the consensus store: %w", err),
			"check its state before you retry: pghactl restore status")
	}
	return nil
}

var errChanged = errors.New("it was changed concurrently")

// wait polls the cluster until check returns true or an error, and returns the last state. It keeps polling while the
// store is unavailable.
func (c Client) wait(ctx context.Context, id int64, check func(*cluster.State) (bool, error)) (*cluster.State, error) {
	for {
		state, err := c.Admin.Load(ctx)
		switch {
		case err != nil:
			c.Progress("waiting for the consensus store", 0, 0)
		case state.Restore.ID != id:
			return state, errors.New("the restore was replaced by another one")
		default:
			if done, err := check(state); done || err != nil {
				return state, err
			}
		}
		if err := wait.For(ctx, pollInterval); err != nil {
			return state, errhint.With(fmt.Errorf("stopped waiting: %w", err),
				"the restore continues; see pghactl restore status")
		}
	}
}

// WaitReady waits until the member has paused at the target.
func (c Client) WaitReady(ctx context.Context, id int64) (*cluster.State, error) {
	return c.wait(ctx, id, func(state *cluster.State) (bool, error) {
		if r := state.Restore; r.Phase == election.RestoreRequested || r.Phase == election.RestoreRunning {
			status := c.Status(ctx, state)
			c.Progress("member "+r.Member+": "+status.Step, status.Done, status.Total)
			return false, nil
		}
		return true, ended(state.Restore)
	})
}

// ended returns an error if the restore has failed or was abandoned.
func ended(r election.Restore) error {
	switch r.Phase {
	case election.RestoreFailed:
		hint := "member " + r.Member + " returns to service as a standby"
		if r.InPlace {
			hint = "if the cluster has no leader, restore again; pghactl restore abandon returns to the previous data"
		}
		return errhint.With(fmt.Errorf("the restore failed on member %s: %s", r.Member, r.Error), "%s", hint)
	case election.RestoreAbandoned:
		return errors.New("the restore was abandoned")
	default:
		return nil
	}
}

// CheckAccept returns an error if the current restore cannot be accepted now.
func CheckAccept(state *cluster.State) error {
	r := state.Restore
	m, _ := state.Find(r.Member)
	switch {
	case !r.Active():
		return errhint.With(errors.New("no restore is in progress"),
			"to start one, run: pghactl restore --to-time TIME")
	case r.Phase != election.RestoreReady || m.State != election.StateRestored:
		return errhint.With(fmt.Errorf("member %s is not paused at the recovery target", r.Member),
			"to follow its progress, run: pghactl restore status --wait")
	case m.Member.Tags.NoFailover:
		return errhint.With(fmt.Errorf("member %s is tagged nofailover", r.Member),
			"remove the tag and run pghactl reload, or restore another member")
	}
	return checkCluster(state)
}

// Accept consents to discarding the commits after the target, for the leader epoch in state.
func (c Client) Accept(ctx context.Context, state *cluster.State) error {
	r := state.Restore
	r.Accept, r.AcceptEpoch = true, state.LeaderEpoch.Epoch
	return c.write(ctx, r)
}

// AcceptAndWait is CheckAccept, Accept and WaitAccepted, for a caller that asks for no confirmation in between.
func (c Client) AcceptAndWait(ctx context.Context, state *cluster.State) error {
	if err := CheckAccept(state); err != nil {
		return err
	}
	if err := c.Accept(ctx, state); err != nil {
		return err
	}
	_, err := c.WaitAccepted(ctx, state.Restore.ID)
	return err
}

// WaitAccepted waits until the restored member accepts writes. If it has not acquired the leader key when ctx ends or
// after three minutes, the acceptance is withdrawn, so that it cannot take effect unexpectedly later.
func (c Client) WaitAccepted(ctx context.Context, id int64) (*cluster.State, error) {
	wctx, cancel := context.WithTimeout(ctx, acceptTimeout)
	defer cancel()
	state, err := c.wait(wctx, id, func(state *cluster.State) (bool, error) {
		r := state.Restore
		if r.Active() && !state.AcceptPending() {
			reason := "the leader changed before the restored member could take over"
			if !r.Accept {
				reason = "the acceptance has expired or was withdrawn"
			}
			return true, errhint.With(errors.New(reason),
				"nothing was discarded; to retry, run: pghactl restore accept")
		}
		c.Progress("waiting for member "+r.Member+" to become the primary", 0, 0)
		m, _ := state.Find(state.Leader.Name)
		return r.Phase == election.RestoreAccepted && m.Role == "primary" && m.State == election.StateRunning &&
			m.Timeline >= r.Floor, ended(r)
	})
	switch {
	case err == nil:
		return c.waitCommits(ctx, id)
	case wctx.Err() == nil:
		return state, err
	}
	return state, cmp.Or(c.withdraw(ctx, id), err)
}

// waitCommits waits while strict mode blocks the restored primary's commits, and a member can become its standby.
func (c Client) waitCommits(ctx context.Context, id int64) (*cluster.State, error) {
	return c.wait(ctx, id, func(state *cluster.State) (bool, error) {
		blocked := state.AwaitsFirstStandby() && len(state.Members) > 1
		if blocked {
			c.Progress("commits wait for the first standby; see pghactl allow-unprotected", 0, 0)
		}
		return !blocked, nil
	})
}

// WaitPrimary combines WaitReady and WaitAccepted for a restore that has been accepted. If ctx ends first, the
// acceptance is withdrawn.
func (c Client) WaitPrimary(ctx context.Context, id int64) (*cluster.State, error) {
	state, err := c.WaitReady(ctx, id)
	switch {
	case err == nil:
		return c.WaitAccepted(ctx, id)
	case ctx.Err() != nil:
		return state, cmp.Or(c.withdraw(ctx, id), err)
	}
	return state, err
}

// withdraw removes a pending acceptance, even if ctx has ended. It returns the outcome as an error for the operator,
// or nil if no acceptance was pending.
func (c Client) withdraw(ctx context.Context, id int64) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), storeTimeout)
	defer cancel()
	for {
		state, err := c.Admin.Load(ctx)
		if err == nil {
			r := state.Restore
			if r.ID != id || !state.AcceptPending() {
				return nil
			}
			r.Accept = false
			if err = c.write(ctx, r); err == nil {
				return errhint.With(
					fmt.Errorf("member %s did not take over, so the acceptance was withdrawn", r.Member),
					"nothing was discarded, and the restore continues; see pghactl restore status and pghactl why %s",
					r.Member,
				)
			}
		}
		if !errors.Is(err, errChanged) { // otherwise the member has advanced the phase
			return errhint.With(fmt.Errorf("could not withdraw the acceptance: %w", err),
				"the restore may still discard commits; to prevent that, run: pghactl restore abandon")
		}
	}
}

// OverwrittenInPlace reports whether a restore in place has overwritten the only member's data, and was not accepted.
// Only another restore can then bring the cluster back.
func OverwrittenInPlace(state *cluster.State) bool {
	r := state.Restore
	m, _ := state.Find(r.Member)
	begun := r.Phase == election.RestoreRunning || r.Phase == election.RestoreReady || hasRestoredData(m)
	return r.InPlace && begun && r.Phase != election.RestoreAccepted && !state.Leader.Present
}

// Abandon ends the restore in state, whose member then rejoins as a standby.
func (c Client) Abandon(ctx context.Context, state *cluster.State) error {
	for id := state.Restore.ID; ; {
		r := state.Restore
		if r.ID != id || !r.Active() || OverwrittenInPlace(state) {
			return errhint.With(errors.New("the restore has ended or changed"), "run: pghactl restore status")
		}
		r.Phase, r.Accept = election.RestoreAbandoned, false
		err := c.write(ctx, r)
		if !errors.Is(err, errChanged) {
			return err
		}
		if state, err = c.Admin.Load(ctx); err != nil { // the member has advanced the phase
			return err
		}
	}
}

// Status describes the current or last restore.
type Status struct {
	Cluster string `json:"cluster"`
	// Phase is "none" if the cluster has never been restored. The other fields are then empty.
	Phase   election.RestorePhase     `json:"phase"`
	Member  string                    `json:"member,omitempty"`
	InPlace bool                      `json:"in_place,omitempty"`
	Plan    *backupclient.RestorePlan `json:"plan,omitempty"`
	// Step describes what an unfinished restore is doing or waiting for. Done and Total are in bytes.
	Step  string `json:"step,omitempty"`
	Done  int64  `json:"done,omitempty"`
	Total int64  `json:"total,omitempty"`
	// LSN and LastCommit are where the member paused, and ConnURL is where it serves reads.
	LSN        string `json:"lsn,omitempty"`
	LastCommit string `json:"last_commit,omitempty"`
	ConnURL    string `json:"conn_url,omitempty"`
	// Timeline is the timeline on which an accepted restore continued.
	Timeline pgstate.Timeline `json:"new_timeline,omitempty"`
	Error    string           `json:"error,omitempty"`
}

// Status returns the state of the restore in state, with the progress that its member reports.
func (c Client) Status(ctx context.Context, state *cluster.State) Status {
	r := state.Restore
	s := Status{
		Cluster: state.Scope, Phase: cmp.Or(r.Phase, "none"), Member: r.Member, InPlace: r.InPlace,
		LastCommit: r.LastCommit, Error: r.Error,
	}
	if plan, err := backupclient.RestorePlanOf(r); err == nil {
		s.Plan = &plan
	}
	if r.LSN != 0 {
		s.LSN = r.LSN.String()
	}
	m, registered := state.Find(r.Member)
	switch {
	case r.Phase == election.RestoreAccepted:
		s.Timeline = r.Floor
	case !r.Active():
	case !registered:
		s.Step = "waiting for its agent, which is not running"
	case r.Phase == election.RestoreReady && m.State == election.StateRestored:
		s.ConnURL = m.ConnURL
	default:
		s.Step, s.Done, s.Total = c.step(ctx, state, m)
	}
	return s
}

func (c Client) step(ctx context.Context, state *cluster.State, m cluster.Member) (step string, done, total int64) {
	status, err := c.Admin.MemberStatus(ctx, m)
	switch job := status.Pgha.Job; {
	case err != nil:
		return "its agent is not responding", 0, 0
	case job.Kind == election.JobRestore:
		return cmp.Or(job.Detail, "starting"), job.Done, job.Total
	case state.Config.Pause:
		return "waiting for pghactl resume", 0, 0
	case status.State == election.StateRestored:
		return "paused at the target", 0, 0
	case state.Restore.Phase != election.RestoreRequested:
		return "waiting to continue; see pghactl why " + m.Name, 0, 0
	case state.Restore.InPlace:
		return "shutting down", 0, 0
	case state.InSync(m.Name):
		return "leaving the synchronous set", 0, 0
	case m.ReplicationState == "streaming":
		return "leaving service", 0, 0
	}
	return "waiting until it streams from the leader", 0, 0
}
