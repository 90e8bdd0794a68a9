package majorupgrade

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/pooler"
)

// RevertKind is the kind of the operation that reverts an upgrade. It runs on the kept standby, so that it needs no
// member of the new version. Its parameters are a Reference.
const RevertKind = "revert"

// revertTimeout limits the start of the old version, and again the shutdown of the new one.
const revertTimeout = 5 * time.Minute

// RevertResult is the result of a revert. Its JSON form is documented output of pghactl.
type RevertResult struct {
	From     int    `json:"from"`
	To       int    `json:"to"`
	Member   string `json:"member"`
	Reverted bool   `json:"reverted"`
	// Discarded is final after a revert, unless the primary of the new version has failed.
	Discarded Commits `json:"discarded"`
	// DiscardedOn names the last leader of the new version, which preserves its data.
	DiscardedOn string `json:"discarded_on,omitempty"`
	// DiscardedEnd is the end of the new version's WAL. It is empty unless its primary shut down cleanly.
	DiscardedEnd string `json:"discarded_end_lsn,omitempty"`
	// Unprotected is true if a synchronous cluster commits without a standby until another member is cloned.
	Unprotected bool `json:"unprotected,omitempty"`
}

// PlanRevert describes the revert of the last upgrade, or returns the reason why it is refused.
func PlanRevert(c *cluster.State) (RevertResult, error) {
	u := c.Upgrade
	r := RevertResult{
		From:        u.To,
		To:          u.From,
		Member:      u.Kept,
		Discarded:   CommitsSince(u),
		DiscardedOn: c.LeaderEpoch.Holder,
	}
	r.Unprotected = c.Config.SyncMode != ""
	if err := RequireRevertible(&c.Cluster); err != nil {
		return r, err
	}
	// A revert repairs a cluster, so it needs no healthy one.
	const tolerated = cluster.StandbyKept | cluster.NoLeader | cluster.MemberMissing | cluster.MemberNotRunning |
		cluster.NotStreaming | cluster.NoStreamTag | cluster.ParameterRejected | cluster.PendingRestart
	if err := c.CheckDisturbance(cluster.Disturbance{Tolerates: tolerated, Members: []string{u.Kept}}); err != nil {
		return r, err
	}
	if m, _ := c.Find(u.Kept); m.State != election.StateKept {
		return r, errhint.With(
			fmt.Errorf("member %s does not report the PostgreSQL %d data (%s)", m.Name, u.From, m.State),
			"retry if its agent is starting; if the data is lost, run pghactl upgrade finish",
		)
	}
	return r, nil
}

func (u *Upgrader) validateRevert(raw json.RawMessage) error {
	var ref Reference
	if err := json.Unmarshal(raw, &ref); err != nil {
		return fmt.Errorf(`expected {"upgrade": ID}: %w`, err)
	}
	state := cluster.Decode(u.Snapshot(), "")
	switch r, err := PlanRevert(state); {
	case err != nil:
		return err
	case ref.Upgrade != state.Upgrade.ID:
		return fmt.Errorf("upgrade: %d is not the ID of the last upgrade, %d", ref.Upgrade, state.Upgrade.ID)
	case r.Member != u.Member.State().Name:
		return fmt.Errorf("only %s, which keeps the old version, can revert the upgrade", r.Member)
	}
	return nil
}

// revert is one execution of the operation.
type revert struct {
	*Upgrader
	Reference
	run    *feature.Execution
	result RevertResult
}

func (u *Upgrader) runRevert(ctx context.Context, env feature.Env, run *feature.Execution) (any, error) {
	r := &revert{Upgrader: u, run: run}
	if err := json.Unmarshal(run.Params, &r.Reference); err != nil {
		return nil, err
	}
	// A restarted agent does not continue: it may have been down for hours, and the operator has not agreed to discard
	// the commits of that time.
	failure := errors.New("the agent was restarted")
	if run.Attempt <= 1 {
		failure = r.perform(ctx, env)
	} else if run.Checkpoint != nil {
		failure = cmp.Or(json.Unmarshal(run.Checkpoint, &r.result), failure)
	}
	c, err := r.settle(ctx)
	switch {
	case err != nil:
		return nil, errors.Join(failure, fmt.Errorf("could not determine whether the upgrade was reverted: %w", err))
	case !r.done(&c):
		return nil, fmt.Errorf("nothing was discarded, and the cluster stays on PostgreSQL %d: %w",
			c.MajorVersion(), failure)
	case c.Upgrade.End != 0:
		r.result.DiscardedEnd = c.Upgrade.End.String()
		if err := r.countDiscarded(ctx, &c); err != nil {
			env.Log.Warn("could not count the discarded commits after the shutdown", zap.Error(err))
		}
	}
	r.result.Reverted = true
	env.Log.Warn("reverted the major upgrade and discarded the commits since", zap.Reflect("revert", r.result))
	run.Report(feature.Progress{Message: "promoting the old version"})
	env.Await(ctx, func() bool {
		now := u.cluster()
		return now.Upgrade.ID > c.Upgrade.ID || r.done(&now) && u.promoted(&now)
	})
	u.awaitStandbys(ctx, run, c.Upgrade.ID, "cloning the old version")
	return r.result, ctx.Err()
}

// countDiscarded requests the final count from the last leader. The old version is promoted meanwhile.
func (r *revert) countDiscarded(ctx context.Context, c *election.Cluster) error {
	leader, ok := c.Member(r.result.DiscardedOn)
	if !ok {
		return fmt.Errorf("member %s is missing", r.result.DiscardedOn)
	}
	for until := time.Now().Add(CommitsTimeout); ; {
		err := r.count(ctx, leader, http.MethodPost, discardedPath, r.result.Discarded)
		if err == nil || time.Now().After(until) || !wait.Sleep(ctx, 5*pollInterval) {
			return err
		}
	}
}

// count stores the Commits that a route of m returns in the result.
func (r *revert) count(ctx context.Context, m election.Member, method, path string, body any) error {
	ctx, cancel := context.WithTimeout(ctx, CommitsTimeout)
	defer cancel()
	commits, err := feature.Call[Commits](ctx, r.Agents, method, m.APIURL, path, body)
	if err == nil {
		r.result.Discarded = commits
	}
	return err
}

func (r *revert) done(c *election.Cluster) bool { return c.Reverted() && c.Upgrade.ID == r.Upgrade+1 }

// perform takes the revert through its phases. The new version keeps running until the old one has started.
func (r *revert) perform(ctx context.Context, env feature.Env) (err error) {
	if r.result, err = PlanRevert(cluster.Decode(r.Snapshot(), "")); err != nil {
		return err
	}
	c, err := r.load(ctx)
	if err == nil {
		c, err = r.advance(ctx, c, election.RevertRequested, fmt.Sprintf("starting PostgreSQL %d", r.result.To))
	}
	if err != nil {
		return err
	}
	if leader, ok := c.Member(c.Leader.Name); ok {
		_ = r.count(ctx, leader, http.MethodGet, CommitsPath, nil) // only a lower bound, in case its shutdown fails
	}
	if err := r.run.Save(ctx, r.result); err != nil {
		return err
	}
	r.run.Report(feature.Progress{Message: "pausing the poolers"})
	resume, err := r.pause(ctx, env, pooler.PauseOptions{Limit: minPauseLimit, BestEffort: true})
	if err != nil {
		return err
	}
	defer resume()
	if _, err = r.advance(ctx, c, election.RevertAccepted,
		fmt.Sprintf("stopping PostgreSQL %d", r.result.From)); err != nil {
		_, _ = r.settle(ctx) // before the poolers resume; the caller repeats it and reports a failure
	}
	return err
}

// advance writes a phase, provided that the upgrade key is as in seen, and waits until the rules have completed it.
func (r *revert) advance(
	ctx context.Context, seen election.Cluster, phase election.RevertPhase, step string,
) (election.Cluster, error) {
	next := seen.Upgrade
	if next.ID != r.Upgrade || !seen.Revertible() {
		return seen, errors.New("the upgrade was finished")
	}
	next.Revert, next.RevertEpoch = phase, seen.LeaderEpoch.Epoch
	r.run.Report(feature.Progress{Message: step})
	if err := r.apply(ctx, dcs.WriteUpgrade(next)); err != nil {
		return seen, err
	}
	for until := time.Now().Add(revertTimeout); wait.Sleep(ctx, pollInterval); {
		switch c := r.cluster(); {
		case time.Now().After(until):
			return c, fmt.Errorf("timeout while %s: %s", step, r.lastReason())
		case c.Upgrade.ModRevision <= next.ModRevision: // the snapshot lags
		case r.done(&c) || c.RevertPhase() == election.RevertReady:
			return c, nil
		case !c.Revertible():
			return c, errors.New("the upgrade was finished")
		case c.RevertPhase() == "":
			return c, fmt.Errorf("%s became the leader during the revert; repeat the command", c.LeaderEpoch.Holder)
		}
	}
	return seen, context.Cause(ctx)
}

func (r *revert) lastReason() string {
	if list := r.Status().Decisions; len(list) > 0 {
		return condense(list[len(list)-1].Reason)
	}
	return "see pghactl why"
}

// settle makes sure that the revert has happened or never will, and returns a state that shows which. It rewrites the
// upgrade key even if that shows no revert, because a request may be in flight.
func (r *revert) settle(ctx context.Context) (election.Cluster, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resumeTimeout)
	defer cancel()
	for {
		c, err := r.load(ctx)
		if withdrawn := c.Upgrade; err == nil && withdrawn.ID == r.Upgrade && c.Revertible() {
			withdrawn.Revert, withdrawn.RevertEpoch = "", 0
			err = r.apply(ctx, dcs.WriteUpgrade(withdrawn))
		}
		if err == nil || !wait.Sleep(ctx, 5*pollInterval) {
			return c, err
		}
	}
}
