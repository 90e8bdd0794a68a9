package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
)

// waiverTimeout limits the wait for the leader to apply a waiver.
const waiverTimeout = 30 * time.Second

// UnprotectedResult is the result of AllowUnprotected. Its JSON form is documented output of pghactl.
type UnprotectedResult struct {
	Cluster string `json:"cluster"`
	Leader  string `json:"leader"`
}

// CheckUnprotected returns an error unless the cluster has a leader whose strict mode can be waived.
func CheckUnprotected(state *cluster.State) error {
	switch leader, ok := state.LeadingMember(); {
	case !state.Config.StrictSync():
		return errhint.With(errors.New("the cluster is not in strict mode"),
			"if commits are blocked, see: pghactl list %s", state.Scope)
	case !ok || state.Sync.Leader != leader.Name:
		return errhint.With(errors.New("the cluster has no running leader"), "see: pghactl why %s", state.Scope)
	case !leader.IsPgha():
		return errhint.With(fmt.Errorf("the leader %s runs Patroni", leader.Name),
			"turn strict mode off instead: pghactl edit-config %s -s synchronous_mode_strict=false", state.Scope)
	}
	return nil
}

// AllowUnprotected lets the leader of a strict cluster commit without a standby until one has all commits again, and
// waits until it does. It fails if the leader has a synchronous standby, in which case the leader withdraws the waiver.
func (c *Client) AllowUnprotected(ctx context.Context, state *cluster.State) (UnprotectedResult, error) {
	result := UnprotectedResult{Cluster: state.Scope, Leader: state.Leader.Name}
	if err := CheckUnprotected(state); err != nil {
		return result, err
	}
	retry := func(reason string) error {
		return errhint.With(errors.New(reason), "if pghactl list %s still shows blocked commits, repeat the command",
			state.Scope)
	}
	if state.Sync.Waiver == "" {
		written, err := c.apply(ctx, dcs.WaiveStrict(state.Cluster))
		if err != nil {
			return result, fmt.Errorf("could not write the sync key: %w", err)
		}
		if !written {
			return result, retry("the leader or its synchronous standbys have changed; nothing was written")
		}
	}
	err := c.waitForState(ctx, waiverTimeout, func(now *cluster.State) (string, bool, error) {
		switch {
		case now.Sync.Leader != result.Leader:
			return "", true, retry("the leader has changed; strict mode remains in effect")
		case now.Sync.Waiver == "":
			return "", true, retry("the leader has a synchronous standby; strict mode remains in effect")
		}
		periods := history.Decode(now.Snapshot).Unprotected
		applied := len(periods) > 0 && periods[len(periods)-1].Continues(result.Leader)
		return "the request is stored, but " + result.Leader + " has not applied it", applied, nil
	})
	return result, err
}

// blocksCommits reports whether the leader's agent reports blocked commits.
func (c *Client) blocksCommits(ctx context.Context, leader cluster.Member) bool {
	doc, _ := c.why(ctx, leader, 1) // the wait continues
	return slices.ContainsFunc(doc.Now.Problems, func(p problem.Problem) bool { return p.Code == problem.CommitsBlocked })
}
