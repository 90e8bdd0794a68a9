package admin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// ParseConfig decodes a stored dynamic configuration, keeping numbers as json.Number. It returns an empty map for
// empty input, and also together with an error.
func ParseConfig(raw []byte) (map[string]any, error) {
	if text := string(bytes.TrimSpace(raw)); text == "" || text == "null" {
		return map[string]any{}, nil
	}
	doc, err := jsondoc.Object(raw)
	if err != nil {
		return map[string]any{}, fmt.Errorf("the stored configuration is not a JSON object: %w", err)
	}
	return doc, nil
}

// CheckConfig validates doc as the replacement for the cluster's dynamic configuration, and has a member's PostgreSQL
// validate the changed parameters, pg_hba and pg_ident. It returns a *ConfigError for the first finding that
// blocks the change (see ConfigChange.Strict), and the other findings as warnings.
func (c *Client) CheckConfig(
	ctx context.Context, state *cluster.State, doc map[string]any, strict bool,
) (warnings []problem.Problem, err error) {
	raw, err := json.Marshal(doc)
	if err != nil {
		return nil, fmt.Errorf("could not encode the configuration: %w", err)
	}
	change := ConfigChange{Before: state.Config.Raw, After: raw, Cluster: state.Cluster, Strict: strict}
	findings := ValidateConfig(change)
	if _, found := Blocker(findings); !found {
		changed := config.ChangedParameters(state.Config.Raw, raw)
		findings = append(findings, c.checkParameters(ctx, state, changed, strict)...)
		findings = append(findings, c.checkRules(ctx, state, raw)...)
		findings = append(findings, c.checkHBA(ctx, state, raw)...)
		findings = append(findings, c.checkHidden(ctx, state, doc, raw)...)
	}
	f, found := Blocker(findings)
	if !found {
		if warn := c.opts.Checks.ConfigWarnings; warn != nil {
			for _, text := range warn(ctx, c, state, raw) {
				findings = append(findings, finding(problem.Warning, "", text, ""))
			}
		}
		return findings, nil
	}
	final := slices.ContainsFunc(findings, func(p problem.Problem) bool {
		return p.Severity == problem.Critical && p.Code != problem.DynamicConfigInvalidKey
	})
	return slices.DeleteFunc(findings, f.Same), rejection(f, !final)
}

// ConfigError indicates that a finding blocks a change of the dynamic configuration.
type ConfigError struct {
	Message string // names the setting and its value
	// Overridable is true if only strict validation rejects the change.
	Overridable bool
}

func (e *ConfigError) Error() string { return e.Message + "; nothing was written" }

// rejection returns the error for a change that p blocks.
func rejection(p problem.Problem, canOverride bool) error {
	return errhint.With(&ConfigError{Message: p.Summary, Overridable: canOverride}, "%s", p.Remedy)
}

// parameterCheckTimeout limits the validation of parameters by one member.
const parameterCheckTimeout = api.ParameterCheckTimeout + 2*time.Second

// checkParameters returns a finding for each parameter that PostgreSQL rejects. If no member can check them, it checks
// only their names, because the configuration must remain editable while all agents are down.
func (c *Client) checkParameters(
	ctx context.Context, state *cluster.State, changed []config.Parameter, strict bool,
) []problem.Problem {
	var findings []problem.Problem
	for len(changed) > 0 {
		// A request holds one value per name, but the sections for the roles may repeat a name.
		var batch, later []config.Parameter
		values := map[string]string{}
		for _, p := range changed {
			if _, repeated := values[p.Name]; repeated {
				later = append(later, p)
			} else {
				values[p.Name], batch = p.Value, append(batch, p)
			}
		}
		result, checked := c.checkOnMember(ctx, state, api.ParameterCheck{Parameters: values})
		rejected := result.Rejected
		for _, p := range batch {
			switch {
			case rejected[p.Name] != "":
				findings = append(findings, overridable(strict, p.Path, p.Path+": "+rejected[p.Name]))
			case !checked && !p.Known():
				findings = append(findings, overridable(strict, p.Path, p.Path+": not a PostgreSQL parameter"))
			case !checked:
				findings = append(findings,
					overridable(false, p.Path, p.Path+": no member could validate the value"))
			}
		}
		changed = later
	}
	return findings
}

// checkRules returns a finding for each changed list of pg_hba or pg_ident in next that PostgreSQL rejects. The first
// member that has data judges them.
func (c *Client) checkRules(ctx context.Context, state *cluster.State, next []byte) (findings []problem.Problem) {
	lists := config.ChangedRuleLists(state.Config.Raw, next)
	if len(lists) == 0 {
		return nil
	}
	path := lists[0].Path
	for _, m := range LeaderFirst(state) {
		result, err := c.checkOn(ctx, parameterCheckTimeout, m, api.ParameterCheck{Config: next, CheckRules: true})
		for _, message := range result.RejectedRules {
			findings = append(findings, finding(problem.Critical, path, message, ""))
		}
		if err == nil && result.CheckRules || len(findings) > 0 {
			return findings
		}
	}
	return []problem.Problem{finding(problem.Warning, path, path+": no member could validate the lines", "")}
}

// checkHBA returns a finding if a changed pg_hba in next would exclude the agent, replication or the proxies.
func (c *Client) checkHBA(ctx context.Context, state *cluster.State, next []byte) (findings []problem.Problem) {
	const path = "postgresql.pg_hba"
	if !config.ChangesHBA(state.Config.Raw, next) {
		return nil
	}
	findings = checkProxies(ctx, state, next)
	result, checked := c.checkOnMember(ctx, state, api.ParameterCheck{Config: next})
	if !checked {
		return append(findings,
			finding(problem.Warning, path, path+": no member could check that it admits the agent and replication", ""))
	}
	for _, message := range result.Lockouts {
		findings = append(findings, finding(problem.Critical, path, message, ""))
	}
	return findings
}

// checkOnMember returns the result of the first member that can perform the check.
func (c *Client) checkOnMember(
	ctx context.Context, state *cluster.State, check api.ParameterCheck,
) (_ api.ParameterCheck, checked bool) {
	for _, m := range LeaderFirst(state) {
		if result, err := c.checkOn(ctx, parameterCheckTimeout, m, check); err == nil {
			return result, true
		}
	}
	return api.ParameterCheck{}, false
}

// checkOn has m perform a check, and waits at most timeout.
func (c *Client) checkOn(
	ctx context.Context, timeout time.Duration, m cluster.Member, check api.ParameterCheck,
) (api.ParameterCheck, error) {
	if !m.IsPgha() {
		return api.ParameterCheck{}, errors.ErrUnsupported
	}
	return decode[api.ParameterCheck](c.sendWithin(ctx, timeout, m, http.MethodPost, api.CheckParametersPath, check))
}

// ReplaceConfig writes doc to the consensus store as the dynamic configuration, so it works even if no agent is
// running. It fails if doc has a critical finding that is not overridable, or if the configuration has changed since
// state was loaded.
func (c *Client) ReplaceConfig(ctx context.Context, state *cluster.State, doc map[string]any) error {
	raw, err := json.Marshal(doc)
	if err != nil {
		return fmt.Errorf("could not encode the configuration: %w", err)
	}
	change := ConfigChange{Before: state.Config.Raw, After: raw, Cluster: state.Cluster}
	if f, found := Blocker(ValidateConfig(change)); found {
		return rejection(f, false)
	}
	if err := c.opts.Checks.Config(ctx, c, state, raw); err != nil {
		return err
	}
	if EndsPause(state.Config.Raw, raw) {
		if err := c.checkResume(ctx); err != nil {
			return err
		}
	}
	return c.writeConfig(ctx, state, raw)
}

// writeConfig replaces the dynamic configuration in state.
func (c *Client) writeConfig(ctx context.Context, state *cluster.State, raw []byte) error {
	written, err := c.apply(ctx, dcs.ReplaceConfig(state.Config.ModRevision, raw))
	if err != nil {
		return errhint.With(fmt.Errorf("could not write the configuration: %w", err),
			"check whether the change was applied: pghactl show-config %s", state.Scope)
	}
	if !written {
		return errhint.With(errors.New("another client changed the configuration in the meantime; nothing was written"),
			"repeat the edit on the new configuration")
	}
	return nil
}

// patchConfig sends a merge patch for the dynamic configuration to each member in turn until one applies it.
func (c *Client) patchConfig(ctx context.Context, state *cluster.State, patch map[string]any) error {
	var last error
	for _, m := range LeaderFirst(state) {
		resp, err := c.send(ctx, m, http.MethodPatch, "/config", patch)
		if resp.Outcome == api.OutcomeDone {
			return nil
		}
		if resp.Status == http.StatusPreconditionFailed { // it concerns the cluster, not this member
			return errors.New(resp.Text)
		}
		if err == nil {
			err = resp.err()
		}
		last = fmt.Errorf("member %s: %w", m.Name, err)
		c.Noticef("%s", last)
	}
	if last == nil {
		return fmt.Errorf("cluster %s has no members to send the request to", state.Scope)
	}
	return errhint.With(fmt.Errorf("no member of cluster %s accepted the change: %w", state.Scope, last),
		"if only the REST API is unreachable, write the change to the consensus store: pghactl edit-config %s -s %s",
		state.Scope, patchArguments(patch))
}

// patchArguments formats a patch as shell-quoted values for "pghactl edit-config -s".
func patchArguments(patch map[string]any) string {
	var args []string
	for _, key := range slices.Sorted(maps.Keys(patch)) {
		arg := key + "=" + formatValue(patch[key])
		if strings.ContainsAny(arg, `{["' `) {
			arg = safetext.ShellQuote(arg)
		}
		args = append(args, arg)
	}
	return strings.Join(args, " -s ")
}

// minPauseTimeout allows for the key of a failed member to expire under the default ttl.
const minPauseTimeout = 15 * time.Second

// PauseRequest enables or disables maintenance mode.
type PauseRequest struct {
	Pause bool
	// WithoutLeader resumes even if the leader does not respond; see CheckResume.
	WithoutLeader bool
	// LeaveCheckToAgents resumes with a plain PATCH /config, as patronictl does.
	LeaveCheckToAgents bool

	Wait bool // wait until all members have applied the change
	// WaitTimeout defaults to loop_wait plus one second (row L-29), but at least minPauseTimeout.
	WaitTimeout time.Duration
}

// PauseResult is the result of SetPause. Its JSON form is documented output of pghactl.
type PauseResult struct {
	Cluster string   `json:"cluster"`
	Pause   bool     `json:"pause"`
	SeenBy  []string `json:"seen_by,omitempty"` // set only with PauseRequest.Wait
}

// SetPause enables or disables maintenance mode. If the error wraps ErrTimeout, the change was written but not all
// members have applied it yet, and the result is valid.
func (c *Client) SetPause(ctx context.Context, state *cluster.State, req PauseRequest) (PauseResult, error) {
	result := PauseResult{Cluster: state.Scope, Pause: req.Pause}
	switch {
	case req.Pause && state.Config.Pause:
		return result, errhint.With(errors.New("cluster is already paused"),
			"to resume it, run: pghactl resume %s", state.Scope)
	case !req.Pause && !state.Config.Pause:
		return result, errors.New("cluster is not paused")
	}
	if err := c.writePause(ctx, state, req); err != nil || !req.Wait {
		return result, err
	}
	req.WaitTimeout = cmp.Or(req.WaitTimeout, max(state.Config.LoopWait+time.Second, minPauseTimeout))
	lost := ""
	if req.WithoutLeader {
		lost = state.UnfencedLeader()
	}
	err := c.waitForState(ctx, req.WaitTimeout, func(now *cluster.State) (string, bool, error) {
		var missing []string
		result.SeenBy = nil
		for _, m := range now.Members {
			if m.Pause == req.Pause {
				result.SeenBy = append(result.SeenBy, m.Name)
			} else if m.CannotStart == "" && !stopped(m) && m.Name != lost {
				missing = append(missing, m.Name)
			}
		}
		return "not yet seen by " + strings.Join(missing, ", "), len(missing) == 0, nil
	})
	if err != nil {
		return result, errhint.With(fmt.Errorf("the change was written, but not all members have applied it: %w", err),
			"check that their agents are running: pghactl why %s", state.Scope)
	}
	return result, nil
}

func (c *Client) writePause(ctx context.Context, state *cluster.State, req PauseRequest) error {
	switch {
	case req.Pause:
		return c.patchConfig(ctx, state, map[string]any{"pause": true})
	case req.WithoutLeader:
		return c.resumeWithoutLeader(ctx, state)
	case !req.LeaveCheckToAgents:
		if err := c.checkResume(ctx); err != nil {
			return err
		}
	}
	return c.patchConfig(ctx, state, map[string]any{"pause": nil})
}

// stopped reports whether m's server is stopped and its agent may have exited, leaving its member key to expire. An
// agent that starts later reads the configuration before it acts.
func stopped(m cluster.Member) bool { return m.State == election.StateStopped }

// hiddenCheckTimeout limits the delay of an edit by a member that is down.
const hiddenCheckTimeout = 3 * time.Second

// checkHidden returns a warning for each member on which a changed setting of doc would have no effect. raw is doc in
// JSON. A member that does not respond reports such a setting later, as a problem.
func (c *Client) checkHidden(
	ctx context.Context, state *cluster.State, doc map[string]any, raw []byte,
) (all []problem.Problem) {
	before, _ := ParseConfig(state.Config.Raw) // an invalid configuration has no settings
	if reflect.DeepEqual(before["postgresql"], doc["postgresql"]) {
		return nil
	}
	results := parallel.Map(state.Members, func(m cluster.Member) api.ParameterCheck {
		result, _ := c.checkOn(ctx, hiddenCheckTimeout, m, api.ParameterCheck{Config: raw}) // it then has no findings
		return result
	})
	for i, m := range state.Members {
		for _, h := range results[i].Hidden {
			all = append(all, problem.New(problem.SettingOverridden, "%s: hidden on %s by %s", h.Path, m.Name, h.By).
				WithRemedy("%s", h.Remedy))
		}
	}
	return all
}

// checkProxies returns a warning if the pg_hba in next would exclude the clients of the members' proxies. It does not
// block the change, because clients may connect directly.
func checkProxies(ctx context.Context, state *cluster.State, next []byte) []problem.Problem {
	before, _, _ := config.ParseDynamic(state.Config.Raw) // an invalid configuration has no pg_hba
	after, _, _ := config.ParseDynamic(next)
	if !after.Clients.Proxy {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	var hosts []string
	for _, m := range state.Members {
		host, _ := m.HostPort()
		addresses, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		admitted := func(ip netip.Addr) bool {
			// Debian resolves a host's own name to a loopback address, which the other members do not see.
			return ip.IsLoopback() || !config.LocksOutProxy(before, after, ip.Unmap())
		}
		if len(addresses) > 0 && !slices.ContainsFunc(addresses, admitted) {
			hosts = append(hosts, host)
		}
	}
	if len(hosts) == 0 {
		return nil
	}
	return []problem.Problem{finding(problem.Warning, "postgresql.pg_hba",
		"postgresql.pg_hba locks out clients of the proxies and poolers, which connect from "+strings.Join(hosts, ", "),
		"admit their roles from those addresses, and restrict the clients' addresses with a firewall")}
}

// pendingTimeout limits PendingRestarts. It is short, because the configuration has already been written.
const pendingTimeout = 5 * time.Second

// PendingRestarts is the result of Client.PendingRestarts. Its JSON form is documented output of pghactl.
type PendingRestarts struct {
	// Members holds, for each member that needs a restart, the parameters that require it.
	Members map[string]map[string]pgoptions.Change `json:"pending_restart,omitempty"`
	// Unconfirmed lists the members that may need a restart: they run Patroni, or did not apply the configuration in
	// time.
	Unconfirmed []string `json:"unconfirmed,omitempty"`
}

// PendingRestarts waits up to five seconds for the running members to apply the stored configuration, and returns those
// that need a restart. It returns an error only if it cannot read the store.
func (c *Client) PendingRestarts(ctx context.Context) (PendingRestarts, error) {
	ctx, cancel := context.WithTimeout(ctx, pendingTimeout)
	defer cancel()
	result := PendingRestarts{Members: map[string]map[string]pgoptions.Change{}}
	state, err := c.Load(ctx)
	if err != nil {
		return result, err
	}
	for _, m := range LeaderFirst(state) {
		if m.State != election.StateRunning {
			continue
		}
		status, err := c.waitApplied(ctx, m.Name, state.Config.ModRevision, 0)
		switch {
		case err != nil || !m.IsPgha():
			result.Unconfirmed = append(result.Unconfirmed, m.Name)
		case status.PendingRestart:
			result.Members[m.Name] = status.PendingReason
		}
	}
	return result, nil
}
