package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// restartTimeout only matters if the agent hangs: it responds when the restart has ended or has stalled.
const restartTimeout = 24 * time.Hour

// RestartRequest describes a rolling restart of PostgreSQL.
type RestartRequest struct {
	Members []string // in restart order; if empty, all members with the leader last
	Role    string   // see Roles
	AnyOne  bool     // restart only the first matching member

	OnlyPending  bool   // only members that have a pending restart
	BelowVersion string // only members that run an older PostgreSQL version than this, such as "15.4"
	StartTimeout string // how long PostgreSQL may take to start, in seconds unless it has a unit

	At              time.Time // zero: now
	ReplaceSchedule bool      // replace a restart that is already scheduled

	WithoutPoolers bool // do not pause the connection poolers while the leader restarts

	KeepGoing   bool // continue after a member fails
	Wait        bool // wait until each member is running, and streaming if it is a standby
	WaitTimeout time.Duration
}

// CheckRestart validates a request and returns the members that Restart would restart, in order.
func CheckRestart(state *cluster.State, req RestartRequest) ([]cluster.Member, error) {
	if !req.At.IsZero() && state.Config.Pause {
		return nil, errhint.With(errors.New("a restart cannot be scheduled in maintenance mode"),
			"restart now, or leave maintenance mode first: pghactl resume %s", state.Scope)
	}
	selected, err := SelectMembers(state, req.Members, req.Role)
	if err != nil {
		return nil, err
	}
	var members, last []cluster.Member
	for _, m := range selected {
		switch {
		case req.OnlyPending && req.At.IsZero() && !m.PendingRestart:
		case len(req.Members) == 0 && state.IsLeader(m):
			last = append(last, m)
		default:
			members = append(members, m)
		}
	}
	members = append(members, last...)
	if req.AnyOne && len(members) > 1 {
		members = members[:1]
	}
	return members, nil
}

// RefreshPending updates the pending restarts in state, after waiting for the members that req selects to apply the
// configuration in state. Their member keys may not reflect a recent change yet. It does nothing unless req restarts
// pending members now.
func (c *Client) RefreshPending(ctx context.Context, state *cluster.State, req RestartRequest) error {
	if !req.OnlyPending || !req.At.IsZero() {
		return nil
	}
	selected, err := SelectMembers(state, req.Members, req.Role)
	if err != nil {
		return err
	}
	for _, m := range selected {
		status, err := c.waitApplied(ctx, m.Name, state.Config.ModRevision, 0)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(state.Members, func(other cluster.Member) bool { return other.Name == m.Name })
		state.Members[i].PendingRestart = status.PendingRestart
	}
	return nil
}

// Restart restarts members one at a time, or schedules their restart. It returns a result for each member that it
// tried, and an error only if CheckRestart fails. With OnlyPending, it also restarts the selected standbys whose
// restart becomes pending through that of the leader.
func (c *Client) Restart(ctx context.Context, state *cluster.State, req RestartRequest) ([]MemberResult, error) {
	members, err := CheckRestart(state, req)
	if err != nil {
		return nil, err
	}
	leader, _ := state.LeadingMember()
	again := req.OnlyPending && req.At.IsZero() && !req.AnyOne && slices.ContainsFunc(members, state.IsLeader) &&
		c.lowersSharedSetting(ctx, leader)
	results := c.restartEach(ctx, state, members, req, func(cluster.Member) (bool, error) { return true, nil })
	if !again || !req.KeepGoing && slices.ContainsFunc(results, func(r MemberResult) bool { return !r.OK }) {
		return results, nil
	}
	selected, _ := SelectMembers(state, req.Members, req.Role) // CheckRestart has validated the selection
	standbys := slices.DeleteFunc(slices.Clone(selected), state.IsLeader)
	restarted, unknown := c.MemberStatus(ctx, leader)
	return append(results, c.restartEach(ctx, state, standbys, req, func(m cluster.Member) (bool, error) {
		if unknown != nil {
			return false, unknown
		}
		status, err := c.waitApplied(ctx, m.Name, state.Config.ModRevision, restarted.Xlog.Location)
		return status.PendingRestart || !m.IsPgha(), err
	})...), nil
}

// lowersSharedSetting reports whether the leader's pending restart lowers a setting such as max_connections. A standby
// has to keep the old value until it has replayed that restart.
func (c *Client) lowersSharedSetting(ctx context.Context, leader cluster.Member) bool {
	status, _ := c.MemberStatus(ctx, leader) // if this fails, so does the restart
	return slices.ContainsFunc(pgoptions.SharedSettings(), func(s pgoptions.Shared) bool {
		change := status.PendingReason[s.Name]
		old, _ := strconv.Atoi(change.Old)
		next, err := strconv.Atoi(change.New)
		return err == nil && next < old
	})
}

// restartEach restarts the members for which needed returns true.
func (c *Client) restartEach(
	ctx context.Context, state *cluster.State, members []cluster.Member, req RestartRequest,
	needed func(cluster.Member) (bool, error),
) (results []MemberResult) {
	for i, m := range members {
		var result MemberResult
		switch yes, err := needed(m); {
		case err != nil:
			result = newResult(m, ActionRestart, Response{Outcome: api.OutcomeFailed}, err, nil)
		case !yes:
			continue
		default:
			result = c.restartMember(ctx, state, m, req)
		}
		if result.OK && req.Wait && req.At.IsZero() {
			if err := c.waitRunning(ctx, m.Name, req.WaitTimeout); err != nil {
				result.OK = false
				result.Outcome = api.OutcomeUnknown
				result.Err = err
				result.Message = fmt.Sprintf("member %s was restarted but is not ready: %s", m.Name, err)
			}
		}
		results = append(results, c.publish(result))
		if remaining := members[i+1:]; !result.OK && !req.KeepGoing && len(remaining) > 0 {
			c.Noticef("skipped because of this failure: %s", cluster.JoinNames(remaining))
			break
		}
	}
	return results
}

// restartBody is the body of POST /restart (row R-101).
type restartBody struct {
	Version        string `json:"postgres_version,omitempty"`
	Pending        bool   `json:"restart_pending,omitempty"`
	Role           string `json:"role,omitempty"`
	Schedule       string `json:"schedule,omitempty"`
	Timeout        string `json:"timeout,omitempty"`
	WithoutPoolers bool   `json:"without_poolers,omitempty"`
}

func (r RestartRequest) body(m cluster.Member) restartBody {
	body := restartBody{Version: r.BelowVersion, Pending: r.OnlyPending, Timeout: r.StartTimeout}
	body.WithoutPoolers = r.WithoutPoolers && m.IsPgha() // Patroni rejects unknown fields
	if r.At.IsZero() {
		return body
	}
	body.Schedule = r.At.Format(time.RFC3339)
	// The role may change before the scheduled time, so the agent has to check it again.
	body.Role = map[string]string{
		"primary": "primary", "master": "primary", "replica": "replica", "standby": "replica",
		"standby-leader": "standby_leader", "standby_leader": "standby_leader", "leader": "primary",
	}[r.Role]
	if r.Role == "leader" && m.Role == api.RoleStandbyLeader {
		body.Role = m.Role
	}
	return body
}

// checkStillStandby returns an error if m has become the leader since before, for example during a prompt or during the
// restart of other members.
func (c *Client) checkStillStandby(ctx context.Context, before *cluster.State, m cluster.Member) error {
	if before.IsLeader(m) {
		return nil
	}
	now, err := c.Load(ctx)
	if err == nil && now.IsLeader(m) {
		return withRecheckHint(errors.New("it became the leader in the meantime, and was not restarted"), now.Scope)
	}
	return err
}

func (c *Client) restartMember(
	ctx context.Context, state *cluster.State, m cluster.Member, req RestartRequest,
) MemberResult {
	if req.At.IsZero() {
		if err := c.checkStillStandby(ctx, state, m); err != nil {
			return newResult(m, ActionRestart, Response{Outcome: api.OutcomeRefused}, err, nil)
		}
	}
	if !req.At.IsZero() && req.ReplaceSchedule && m.ScheduledRestart != nil {
		resp, err := c.send(ctx, m, http.MethodDelete, "/restart", nil)
		if resp.Outcome != api.OutcomeDone && resp.Outcome != api.OutcomeNotNeeded {
			return newResult(m, ActionRestart, resp, err, nil)
		}
	}
	// A restart changes the facts that the conditions refer to, so they must be evaluated before the request.
	notNeeded := !m.IsPgha() && req.At.IsZero() && c.restartConditionsFail(ctx, m, req)
	resp, err := c.sendLong(ctx, restartTimeout, "restart of "+m.Name, m, "/restart", req.body(m))
	if resp.ambiguous && notNeeded {
		resp.Outcome = api.OutcomeNotNeeded
	}
	success := successMessages{
		api.OutcomeDone:      "restart on member " + m.Name,
		api.OutcomeScheduled: "restart scheduled on member " + m.Name,
	}
	if resp.Status != http.StatusNotFound { // from a proxy, not from an agent
		success[api.OutcomeNotNeeded] = "no restart needed on member " + m.Name
	}
	result := newResult(m, ActionRestart, resp, err, success)
	if resp.Outcome == api.OutcomeConflict {
		result.Message = "another restart is already scheduled on member " + m.Name
		result.Err = errhint.With(result.Err, "to cancel it, run: pghactl flush %s %s restart", c.opts.Scope, m.Name)
	}
	return result
}

// restartConditionsFail reports whether a Patroni member's status shows that it will skip a conditional restart
// (row H-197). Patroni responds with 503 both in that case and when the restart fails.
func (c *Client) restartConditionsFail(ctx context.Context, m cluster.Member, req RestartRequest) bool {
	if !req.OnlyPending && req.BelowVersion == "" {
		return false
	}
	status, err := c.MemberStatus(ctx, m)
	if err != nil {
		return false
	}
	var major, minor int
	_, _ = fmt.Sscanf(req.BelowVersion, "%d.%d", &major, &minor) // the agent rejects a malformed version
	return req.OnlyPending && !status.PendingRestart || major > 0 && status.ServerVersion >= major*10000+minor
}

// waitRunning waits until a member accepts writes if it is the leader, or else is running and, unless it is auxiliary,
// streaming. It queries the agent, because the member key may predate the restart.
func (c *Client) waitRunning(ctx context.Context, name string, timeout time.Duration) error {
	return c.waitForState(ctx, timeout, func(state *cluster.State) (string, bool, error) {
		m, ok := state.Find(name)
		if !ok {
			return "the member key is missing", false, nil
		}
		if state.IsLeader(m) {
			return "it does not accept writes", AcceptsWrites(ctx, c.opts.Agents, m.Member,
				state.Config.StandbyCluster), nil
		}
		s, err := c.MemberStatus(ctx, m)
		ready := s.State == election.StateRunning &&
			(s.ReplicationState == "streaming" || dcs.DecodeTags(m.Tags).NoStream || !m.IsPgha() || state.Auxiliary(m.WithStatus(s)))
		return strings.TrimSpace(string(s.State) + " " + s.ReplicationState), ready, err
	})
}

// FlushRestarts cancels the scheduled restarts of members.
func (c *Client) FlushRestarts(ctx context.Context, members []cluster.Member) []MemberResult {
	var results []MemberResult
	for _, m := range members {
		// Send the request even if the store shows no schedule: a new one may not be published yet.
		resp, err := c.send(ctx, m, http.MethodDelete, "/restart", nil)
		if err != nil && m.ScheduledRestart == nil {
			resp.Outcome, err = api.OutcomeNotNeeded, nil
		}
		results = append(results, c.publish(newResult(m, ActionFlushRestart, resp, err, successMessages{
			api.OutcomeDone:      "scheduled restart of member " + m.Name + " canceled",
			api.OutcomeNotNeeded: "no scheduled restart for member " + m.Name,
		})))
	}
	return results
}

// Reload makes the agents of members reread their configuration file and reload PostgreSQL. With wait, the result for a
// pgha member reports whether the file was applied, and otherwise only whether the request was accepted.
func (c *Client) Reload(ctx context.Context, state *cluster.State, members []cluster.Member, wait bool) []MemberResult {
	var results []MemberResult
	for _, m := range members {
		resp, err := c.send(ctx, m, http.MethodPost, "/reload", nil)
		success := successMessages{
			api.OutcomeDone: "no changes to apply on member " + m.Name,
			api.OutcomeScheduled: fmt.Sprintf(
				"reload request received for member %s and will be processed within %d seconds",
				m.Name, int(state.Config.LoopWait.Seconds())),
		}
		if wait && m.IsPgha() && resp.Outcome == api.OutcomeScheduled {
			resp.Outcome, success[api.OutcomeDone] = api.OutcomeDone, "reload on member "+m.Name
			if err = c.waitReloaded(ctx, state, m); err != nil {
				resp.Outcome = api.OutcomeFailed
			}
		}
		results = append(results, c.publish(newResult(m, ActionReload, resp, err, success)))
	}
	return results
}

// waitReloaded waits for the end of a reload, and returns an error if a setting could not be applied.
func (c *Client) waitReloaded(ctx context.Context, state *cluster.State, m cluster.Member) error {
	if _, err := c.waitApplied(ctx, m.Name, state.Config.ModRevision, 0); err != nil {
		return err
	}
	doc, err := c.why(ctx, m, 1)
	if err != nil {
		return err
	}
	for _, p := range doc.Now.Problems {
		switch p.Code {
		case problem.ConfigFileInvalid, problem.ParameterRejected, problem.RulesRejected:
			return errhint.With(errors.New(p.Summary), "%s", p.Remedy)
		case problem.AgentRestartRequired:
			c.Noticef("member %s: %s", m.Name, p.Summary)
		default:
		}
	}
	return nil
}
