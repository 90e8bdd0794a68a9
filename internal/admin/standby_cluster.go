package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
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
		demoted := leader.Role == api.RoleStandbyLeader && leader.State == election.StateRunning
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

// Site is one of the two clusters in a site switchover.
type Site struct {
	Client *Client
	State  *cluster.State
}

// SiteSwitchoverResult is the result of SwitchSites. Its JSON form is documented output of pghactl.
type SiteSwitchoverResult struct {
	From    string  `json:"from"`
	To      string  `json:"to"`
	Primary string  `json:"primary"`
	Seconds float64 `json:"seconds"` // since the first change
}

// CheckSiteSwitchover returns an error if the cluster to cannot take over from the cluster from.
func CheckSiteSwitchover(from, to *cluster.State) error {
	const hint = "for details, run pghactl why with that cluster's configuration file"
	leader, hasLeader := to.LeadingMember()
	switch {
	case from.Initialize.SystemID != to.Initialize.SystemID:
		return fmt.Errorf("clusters %s and %s have different system identifiers; nothing was changed",
			to.Scope, from.Scope)
	case !to.Config.StandbyCluster && from.Config.StandbyCluster:
		return fmt.Errorf("cluster %s is already the primary cluster, and cluster %s is a standby cluster",
			to.Scope, from.Scope)
	case !to.Config.StandbyCluster:
		return fmt.Errorf("cluster %s is not a standby cluster, so both clusters may be accepting writes; "+
			"nothing was changed", to.Scope)
	case !hasLeader:
		return errhint.With(fmt.Errorf("cluster %s has no leader; nothing was changed", to.Scope), hint)
	case slices.ContainsFunc(from.Members, func(m cluster.Member) bool { return m.APIURL == leader.APIURL }):
		// A standby cluster would look like a switchover to resume, and be promoted beside its source.
		return errhint.With(fmt.Errorf("both configurations lead to the cluster of %s; nothing was changed", leader.Name),
			"name the writable site with -c, and the standby site with --promote")
	case from.Config.Pause || to.Config.Pause:
		return errors.New("a site switchover is not possible while either cluster is paused; nothing was changed")
	case !from.Config.StandbyCluster && leader.ReplicationState != "streaming":
		return errhint.With(fmt.Errorf("leader %s of cluster %s is not streaming from cluster %s; nothing was changed",
			leader.Name, to.Scope, from.Scope), hint)
	}
	return nil
}

// SwitchSites demotes a primary cluster and promotes its standby cluster without losing commits. req.Host defaults to
// the members of to, and req.SlotName to the name of from.
//
// The two consensus stores record how far the switchover has progressed, so a repeated call resumes an interrupted
// one. The primary steps down only when the other site has all of its WAL (see election.StepDown), and its agent never
// promotes it again automatically.
func SwitchSites(ctx context.Context, from, to Site, req DemoteRequest) (result SiteSwitchoverResult, err error) {
	if err := CheckSiteSwitchover(from.State, to.State); err != nil {
		return result, err
	}
	result.From, result.To = from.State.Scope, to.State.Scope
	start := from.Client.opts.Now()
	if !from.State.Config.StandbyCluster {
		if req.Host == "" {
			if req.Host, req.Port, err = memberAddresses(to.State); err != nil {
				return result, err
			}
		}
		req.SlotName = cmp.Or(req.SlotName, from.State.Scope)
		if err := from.Client.writeStandbySection(ctx, from.State, req); err != nil {
			return result, err
		}
	}
	if _, err := from.Client.waitDemoted(ctx, from.State, req.Timeout); ctx.Err() != nil {
		return result, errhint.With(errors.New("interrupted during the demotion, after which neither cluster accepts writes"),
			"to resume the switchover, repeat the command")
	} else if err != nil {
		return result, err
	}
	if err := waitCaughtUp(ctx, from.Client, to.Client, req.Timeout); err != nil {
		return result, err
	}
	if err := to.Client.clearStandbySection(ctx, to.State); err != nil {
		return result, fmt.Errorf("neither cluster accepts writes; repeat the command to resume the switchover: %w",
			err)
	}
	if result.Primary, err = to.Client.waitPrimary(ctx, req.Timeout); err != nil {
		return result, errhint.With(
			fmt.Errorf("cluster %s is being promoted, but has no primary yet: %w", result.To, err),
			"for details, run pghactl why with that cluster's configuration file",
		)
	}
	result.Seconds = from.Client.opts.Now().Sub(start).Seconds()
	return result, nil
}

// memberAddresses returns the host and port values for a standby_cluster section that points to the given cluster.
func memberAddresses(state *cluster.State) (hosts string, port int, err error) {
	var all []string
	for _, m := range state.Members {
		host, portText := m.HostPort()
		n, err := strconv.Atoi(cmp.Or(portText, "5432"))
		if host == "" || err != nil || port != 0 && n != port {
			return "", 0, errhint.With(
				fmt.Errorf("the members of cluster %s have no port in common; nothing was changed", state.Scope),
				"specify an address that reaches its leader with --host and --port")
		}
		all, port = append(all, host), n
	}
	return strings.Join(all, ","), port, nil
}

// waitCaughtUp waits until the leader of to has received all WAL of the leader of from. If that fails, it promotes from
// again, so that one site accepts writes.
func waitCaughtUp(ctx context.Context, from, to *Client, timeout time.Duration) error {
	demoted, err := from.Load(ctx)
	if err != nil {
		return err
	}
	source, _ := demoted.LeadingMember()
	if _, err = to.waitReceived(ctx, source.Timeline, source.Received(), timeout); err == nil {
		return nil
	}
	err = fmt.Errorf("the other site did not catch up: %w", err)
	if undoErr := from.clearStandbySection(context.WithoutCancel(ctx), demoted); undoErr != nil {
		return fmt.Errorf("%w; neither cluster accepts writes until you run pghactl promote-cluster %s: %w",
			err, demoted.Scope, undoErr)
	}
	return withRecheckHint(fmt.Errorf("%w; cluster %s is being promoted again", err, demoted.Scope), demoted.Scope)
}
