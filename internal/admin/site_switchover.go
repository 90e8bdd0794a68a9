package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
)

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
