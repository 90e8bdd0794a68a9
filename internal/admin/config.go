package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/cluster"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/restapi"
)

// ParseConfig decodes a stored dynamic configuration, keeping numbers as json.Number. It returns an empty map for
// empty input, and also together with an error.
func ParseConfig(raw []byte) (map[string]any, error) {
	doc := map[string]any{}
	if len(raw) == 0 {
		return doc, nil
	}
	dec := json.NewDecoder(bytes.NewReader(raw))
	dec.UseNumber()
	if err := dec.Decode(&doc); err != nil {
		return map[string]any{}, fmt.Errorf("the stored configuration is not a JSON object: %w", err)
	}
	return doc, nil
}

// CheckConfig validates doc as the replacement for the cluster's dynamic configuration. It returns an error for the
// first finding whose severity is at least reject, and all findings below that severity as warnings.
func CheckConfig(state *cluster.State, doc map[string]any, reject Severity) (warnings Findings, err error) {
	raw, err := json.Marshal(doc)
	if err != nil {
		return nil, fmt.Errorf("could not encode the configuration: %w", err)
	}
	reject = min(reject, SeverityError)
	findings := ValidateConfig(ConfigChange{Before: state.Config.Raw, After: raw, Cluster: state.Cluster})
	if f, ok := findings.First(reject); ok {
		err = WithHint(fmt.Errorf("%s; nothing was written", f.Message), "%s", f.Hint)
	}
	return slices.DeleteFunc(findings, func(f Finding) bool { return f.Severity >= reject }), err
}

// ReplaceConfig writes doc to the consensus store as the dynamic configuration, so it works even if no agent is
// running. It fails if doc has a finding of SeverityError, or if the configuration has changed since state was loaded.
func (c *Client) ReplaceConfig(ctx context.Context, state *cluster.State, doc map[string]any) error {
	if _, err := CheckConfig(state, doc, SeverityError); err != nil {
		return err
	}
	raw, err := json.Marshal(doc)
	if err != nil {
		return fmt.Errorf("could not encode the configuration: %w", err)
	}
	if err := c.checkBackupTool(ctx, state, raw); err != nil {
		return err
	}
	written, err := c.apply(ctx, dcs.ReplaceConfig(state.Config.ModRevision, raw))
	if err != nil {
		return WithHint(fmt.Errorf("could not write the configuration: %w", err),
			"check whether the change was applied: pghactl show-config %s", state.Scope)
	}
	if !written {
		return WithHint(errors.New("another client changed the configuration in the meantime; nothing was written"),
			"repeat the edit on the new configuration")
	}
	return nil
}

// patchConfig sends a merge patch for the dynamic configuration to each member in turn until one applies it.
func (c *Client) patchConfig(ctx context.Context, state *cluster.State, patch map[string]any) error {
	var last error
	for _, m := range leaderFirst(state) {
		resp, err := c.send(ctx, m, http.MethodPatch, "/config", patch)
		if resp.Outcome == restapi.OutcomeDone {
			return nil
		}
		if err == nil {
			err = resp.err()
		}
		last = fmt.Errorf("member %s: %w", m.Name, err)
		c.noticef("%s", last)
	}
	if last == nil {
		return fmt.Errorf("cluster %s has no members to send the request to", state.Scope)
	}
	return WithHint(fmt.Errorf("no member of cluster %s accepted the change: %w", state.Scope, last),
		"if only the REST API is unreachable, write the change to the consensus store: pghactl edit-config %s -s %s",
		state.Scope, patchArguments(patch))
}

// patchArguments formats a patch as shell-quoted values for "pghactl edit-config -s".
func patchArguments(patch map[string]any) string {
	var args []string
	for _, key := range slices.Sorted(maps.Keys(patch)) {
		arg := key + "=" + formatValue(patch[key])
		if strings.ContainsAny(arg, `{["' `) {
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}
		args = append(args, arg)
	}
	return strings.Join(args, " -s ")
}

// PauseRequest enables or disables maintenance mode.
type PauseRequest struct {
	Pause bool
	Wait  bool // wait until all members have applied the change
	// WaitTimeout defaults to loop_wait plus one second (row L-29).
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
		return result, WithHint(errors.New("cluster is already paused"),
			"to resume it, run: pghactl resume %s", state.Scope)
	case !req.Pause && !state.Config.Pause:
		return result, errors.New("cluster is not paused")
	}
	patch := map[string]any{"pause": nil}
	if req.Pause {
		patch["pause"] = true
	}
	if err := c.patchConfig(ctx, state, patch); err != nil || !req.Wait {
		return result, err
	}
	if req.WaitTimeout == 0 {
		req.WaitTimeout = state.Config.LoopWait + time.Second
	}
	err := c.waitForState(ctx, req.WaitTimeout, func(now *cluster.State) (string, bool, error) {
		var missing []string
		result.SeenBy = nil
		for _, m := range now.Members {
			if m.Pause == req.Pause {
				result.SeenBy = append(result.SeenBy, m.Name)
			} else {
				missing = append(missing, m.Name)
			}
		}
		return "not yet seen by " + strings.Join(missing, ", "), len(missing) == 0, nil
	})
	if err != nil {
		return result, WithHint(fmt.Errorf("the change was written, but not all members have applied it: %w", err),
			"check that their agents are running: pghactl why %s", state.Scope)
	}
	return result, nil
}
