package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// PromoteResult is the result of PromoteCluster. Its JSON form is documented output of pghactl.
type PromoteResult struct {
	Cluster string `json:"cluster"`
	Primary string `json:"primary"`
}

// CheckPromote returns an error unless the cluster is a standby cluster.
func CheckPromote(state *cluster.State) error {
	if !state.Config.StandbyCluster && !config.NamesStandbyCluster(state.Config.Raw) {
		return fmt.Errorf("cluster %s is not a standby cluster", state.Scope)
	}
	return nil
}

// PromoteCluster turns a standby cluster into a primary cluster and waits until its leader is promoted.
func (c *Client) PromoteCluster(
	ctx context.Context, state *cluster.State, timeout time.Duration,
) (PromoteResult, error) {
	if err := CheckPromote(state); err != nil {
		return PromoteResult{}, err
	}
	if err := c.clearStandbySection(ctx, state); err != nil {
		return PromoteResult{}, err
	}
	primary, err := c.waitPrimary(ctx, timeout)
	if err != nil {
		err = fmt.Errorf("the change was written, but the leader is not a primary yet: %w", err)
		return PromoteResult{}, WithWhyHint(err, state.Scope)
	}
	return PromoteResult{Cluster: state.Scope, Primary: primary}, nil
}

func (c *Client) clearStandbySection(ctx context.Context, state *cluster.State) error {
	return c.patchConfig(ctx, state, map[string]any{"standby_cluster": nil})
}

// waitPrimary waits until the leader accepts writes, and returns its name.
func (c *Client) waitPrimary(ctx context.Context, timeout time.Duration) (name string, err error) {
	err = c.waitForLeader(ctx, timeout, func(now *cluster.State) (string, bool, error) {
		leader, _ := now.LeadingMember()
		name = leader.Name
		status := "the leader's role is " + cmp.Or(leader.Role, "unknown")
		return status, AcceptsWrites(ctx, c.opts.Agents, leader.Member, false), nil
	})
	return name, err
}

// DemoteRequest describes the remote cluster that a demoted cluster replicates from.
type DemoteRequest struct {
	Host           string // comma-separated; if empty, WAL is restored from the archive only
	Port           int
	SlotName       string
	RestoreCommand string
	// GiveUpCommits permits the loss of commits that the remote cluster does not have.
	GiveUpCommits bool
	Timeout       time.Duration // for each wait, while it makes no progress
}

// Validate returns an error if the request does not identify a remote cluster.
func (r DemoteRequest) Validate() error {
	if r.Host == "" && (r.RestoreCommand == "" || r.GiveUpCommits) { // pg_rewind needs a running server
		return errhint.With(Invalidf("no remote cluster specified"),
			"use --host; --restore-command alone is enough unless you use --give-up-commits")
	}
	return nil
}

// DemoteResult is the result of DemoteCluster. Its JSON form is documented output of pghactl.
type DemoteResult struct {
	Cluster string `json:"cluster"`
	Leader  string `json:"leader"`
	Follows string `json:"follows"` // the remote hosts, or "archive"
	// EndLSN is the position that the remote cluster must replay from the archive before it can be promoted.
	EndLSN string `json:"end_lsn,omitempty"`
}

// CheckDemote returns an error if the cluster is already a standby cluster.
func CheckDemote(state *cluster.State) error {
	if state.Config.StandbyCluster {
		return fmt.Errorf("cluster %s is already a standby cluster", state.Scope)
	}
	return nil
}

// DemoteCluster turns a primary cluster into a standby cluster and waits until its leader is a standby.
func (c *Client) DemoteCluster(ctx context.Context, state *cluster.State, req DemoteRequest) (DemoteResult, error) {
	if err := cmp.Or(req.Validate(), CheckDemote(state)); err != nil {
		return DemoteResult{}, err
	}
	if err := c.writeStandbySection(ctx, state, req); err != nil {
		return DemoteResult{}, err
	}
	leader, err := c.waitDemoted(ctx, state, req.Timeout)
	if err != nil {
		return DemoteResult{}, err
	}
	result := DemoteResult{Cluster: state.Scope, Leader: leader, Follows: cmp.Or(req.Host, "archive")}
	if req.Host == "" {
		result.EndLSN, err = c.archivedLSN(ctx, state)
	}
	return result, err
}

// archivedLSN returns the end of the WAL of a demoted cluster. Only the former primary has verified that the archive
// reaches that position, so it fails if another member is the leader now.
func (c *Client) archivedLSN(ctx context.Context, before *cluster.State) (string, error) {
	now, err := c.Load(ctx)
	if err != nil {
		return "", err
	}
	leader, _ := now.LeadingMember()
	if leader.Name != before.Leader.Name || leader.Received() == 0 {
		return "", errhint.With(
			fmt.Errorf("cluster %s is now a standby cluster, but %s failed during the demotion, "+
				"and the archive may lack its last commits", now.Scope, cmp.Or(before.Leader.Name, "its primary")),
			"do not promote the other cluster; make this one writable again: pghactl promote-cluster %s\n"+
				"retry after the failed member has rejoined and archived its remaining WAL", now.Scope)
	}
	return leader.Received().String(), nil
}

func (c *Client) writeStandbySection(ctx context.Context, state *cluster.State, req DemoteRequest) error {
	section := map[string]any{}
	if req.Host != "" {
		section["host"], section["port"] = req.Host, req.Port
	}
	if req.SlotName != "" {
		section["primary_slot_name"] = req.SlotName
	}
	if req.RestoreCommand != "" {
		section["restore_command"] = req.RestoreCommand
	}
	if req.GiveUpCommits {
		var newest pgstate.Timeline
		for _, m := range state.Members {
			newest = max(newest, m.Timeline, m.DownTimeline)
		}
		section["gives_up_timeline"] = newest
	}
	return c.patchConfig(ctx, state, map[string]any{"standby_cluster": section})
}

// waitDemoted waits until the leader is a running standby, and returns its name. Until then the leader may still
// accept writes, or cancel the demotion.
func (c *Client) waitDemoted(
	ctx context.Context, before *cluster.State, timeout time.Duration,
) (name string, err error) {
	err = c.waitForLeader(ctx, timeout, func(now *cluster.State) (string, bool, error) {
		if !now.Config.StandbyCluster {
			return "", true, c.demotionCanceledError(ctx, before)
		}
		leader, _ := now.LeadingMember()
		name = leader.Name
		demoted := leader.Role == restapi.RoleStandbyLeader && leader.State == election.StateRunning
		return "leader " + name + " is not a running standby yet", demoted, nil
	})
	if errors.Is(err, ErrTimeout) {
		return "", errhint.With(fmt.Errorf("the change was written, but the demotion has not completed: %w", err),
			"for details, run: pghactl why %s\nto undo the change, run: pghactl promote-cluster %s",
			before.Scope, before.Scope)
	}
	return name, err
}

// demotionCanceledError returns the reason why the leader removed standby_cluster from the configuration again.
func (c *Client) demotionCanceledError(ctx context.Context, before *cluster.State) error {
	// Query the member that received the request: in a synchronous cluster, the leader may have changed since.
	leader, _ := before.LeadingMember()
	reason := cmp.Or(c.lastReason(ctx, leader, math.MaxInt32, "remote.stay_primary"),
		"standby_cluster was removed from the configuration again")
	return WithWhyHint(fmt.Errorf("%s; cluster %s remains the primary cluster", reason, before.Scope), before.Scope)
}
