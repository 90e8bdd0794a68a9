package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/election"
)

// reinitStartTimeout is how long a member may take to show that it has started to reinitialize.
const reinitStartTimeout = 5 * time.Second

// ReinitOptions controls the reinitialization of a standby.
type ReinitOptions struct {
	FromLeader    bool // take the base backup from the leader instead of another standby
	CancelRunning bool // cancel any other operation that is running on the member
}

// CheckReinit returns an error if m cannot be reinitialized.
func CheckReinit(state *cluster.State, m cluster.Member) error {
	switch {
	case state.IsLeader(m) && !state.Config.StandbyCluster:
		return errhint.With(fmt.Errorf("member %s is the leader and cannot be reinitialized", m.Name),
			"switch over first: pghactl switchover %s --leader %s", state.Scope, m.Name)
	case !state.Leader.Present:
		return WithWhyHint(fmt.Errorf("cluster %s has no leader to take a base backup from", state.Scope), state.Scope)
	}
	return nil
}

// Reinit starts to replace a standby's data directory with a new base backup. The outcome is OutcomeInProgress if
// another operation is running on the member; the caller may then retry with CancelRunning. Use WaitReinit to wait
// for completion. Neither function sends an EventResult.
func (c *Client) Reinit(ctx context.Context, state *cluster.State, m cluster.Member, opts ReinitOptions) MemberResult {
	err := CheckReinit(state, m)
	if err == nil { // after a failover, m may have commits that the others lack
		_, err = c.loadWithSameLeader(ctx, state, cluster.Move{})
	}
	if err != nil {
		return newResult(m, ActionReinit, Response{Outcome: api.OutcomeRefused}, err, nil)
	}
	body := api.ReinitializeRequest{Force: opts.CancelRunning, FromLeader: opts.FromLeader, FromRemote: state.IsLeader(m)}
	resp, err := c.sendWithin(ctx, api.ReinitializeTimeout+requestTimeout, m, http.MethodPost, "/reinitialize", body)
	if resp.ambiguous {
		// Patroni responds with 503 if the member is the leader, if there is no leader, or if it is busy.
		if now, err := c.Load(ctx); err == nil && now.Leader.Present && !now.IsLeader(m) {
			resp.Outcome = api.OutcomeInProgress
		}
	}
	return newResult(m, ActionReinit, resp, err,
		successMessages{api.OutcomeDone: "reinitialize for member " + m.Name})
}

// DataID returns the identifier of a member's data directory, which changes with each clone or rewind. It returns ""
// if the member runs Patroni or is unreachable.
func (c *Client) DataID(ctx context.Context, m cluster.Member) string {
	status, err := c.MemberStatus(ctx, m)
	if err != nil {
		return ""
	}
	return status.Pgha.DataIncarnation
}

// WaitReinit reports the progress of a reinitialization until the member runs on a new data directory. oldDataID is
// the result of DataID before Reinit. If the ID stays the same while the member is idle, the member has declined the
// request, for example for lack of disk space. Without IDs, the wait ends when the member is running after it was
// seen busy, or has been idle for reinitStartTimeout.
func (c *Client) WaitReinit(
	ctx context.Context, m cluster.Member, oldDataID string, timeout time.Duration,
) MemberResult {
	watch := reinitWatch{client: c, member: m, oldDataID: oldDataID, idleSince: c.opts.Now()}
	err := c.waitFor(ctx, timeout, func(func()) (string, bool, error) { return watch.check(ctx) })
	c.opts.Progress(Event{Kind: EventStepFinished})
	result := MemberResult{Member: m.Name, Action: ActionWaitReinit, OK: err == nil, Err: err}
	switch {
	case err == nil:
		result.Outcome, result.Message = api.OutcomeDone, "reinitialize is completed on: "+m.Name
	case errors.Is(err, context.Canceled):
		result.Outcome = api.OutcomeUnknown
		result.Message = fmt.Sprintf("stopped waiting for member %s; the reinitialization continues", m.Name)
	case errors.Is(err, ErrTimeout):
		result.Outcome, result.Message = api.OutcomeUnknown, fmt.Sprintf("member %s: %s", m.Name, err)
	default:
		result.Outcome, result.Message = api.OutcomeFailed, fmt.Sprintf("member %s: %s", m.Name, err)
	}
	return result
}

// reinitWatch holds the state of WaitReinit between polls.
type reinitWatch struct {
	client    *Client
	member    cluster.Member
	oldDataID string
	idleSince time.Time
	seenBusy  bool
}

func (w *reinitWatch) check(ctx context.Context) (state string, done bool, err error) {
	progress, name := w.client.opts.Progress, w.member.Name
	status, err := w.client.MemberStatus(ctx, w.member)
	if err != nil {
		progress(Event{Kind: EventProgress, Message: "member " + name + ": the agent is not responding"})
		return "", false, err
	}
	state = string(status.State)
	switch job, dataID := status.Pgha.Job, status.Pgha.DataIncarnation; {
	case status.State == election.StateCreating || job.Kind != "":
		w.seenBusy, w.idleSince = true, w.client.opts.Now()
		job.Kind = cmp.Or(job.Kind, election.JobKind(state))
		label := cluster.JobLabel(w.member, job)
		progress(Event{Kind: EventProgress, Message: label, Done: job.Done, Total: job.Total, Rate: job.Rate})
		return state, false, nil
	case status.State == election.StateRunning:
		idle := w.client.opts.Now().Sub(w.idleSince) > reinitStartTimeout
		if w.oldDataID == "" || dataID == "" {
			return state, w.seenBusy || idle, nil
		}
		if idle && dataID == w.oldDataID {
			err := errors.New("no base backup was taken; PostgreSQL still runs on the old data directory")
			return state, true, WithWhyHint(err, name)
		}
		return state, dataID != w.oldDataID, nil
	case w.seenBusy && (status.State == election.StateStartFailed || status.State == election.StateCrashed):
		return state, true, WithWhyHint(fmt.Errorf("PostgreSQL is not running after reinitialization: %s", state), name)
	default:
		progress(Event{Kind: EventProgress, Message: fmt.Sprintf("member %s: %s", name, state)})
		return state, false, nil
	}
}
