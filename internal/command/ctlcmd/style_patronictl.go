package ctlcmd

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
)

// patronictlUI imitates patronictl for existing scripts, which match its exact text. It uses the same tables, prompts
// and error format, reads responses from a pipe, and exits with 0 when an agent refuses a request.
type patronictlUI struct{}

func (patronictlUI) policy() policy {
	return policy{
		defaultFormat:         formatPretty,
		promptsThroughPipes:   true,
		promptsForDefaults:    true,
		forceCancelsRunning:   true,
		agentsCheckResume:     true,
		memberFailureSucceeds: true,
		declinedEditSucceeds:  true,
		loginFailureIsRow:     true,
		missingClusterIsEmpty: true, // playbooks remove clusters that may not exist
		ignoreUnknownMembers:  true, // scripts often list members that have since been removed (row L-12)
	}
}

func (patronictlUI) wording(_, text string) string { return text }

func (patronictlUI) printError(w io.Writer, err error) {
	fmt.Fprintf(w, "Error: %s\n", capitalize(err.Error()))
	for line := range strings.SplitSeq(strings.ReplaceAll(errhint.Of(err), "pghactl ", "patronictl "), "\n") {
		if line != "" {
			fmt.Fprintf(w, "Hint: %s\n", line)
		}
	}
}

func capitalize(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	return string(unicode.ToUpper(first)) + text[size:]
}

func (patronictlUI) printTopology(e *env, v *cluster.View) {
	printPretty(e.stdout, v, listOptions{})
}

func (u patronictlUI) printBeforeAction(e *env, c *cluster.State) {
	u.printTopology(e, cluster.ViewOf(c, ""))
}

func (patronictlUI) resultLine(r admin.MemberResult) string {
	if resp, ok := errors.AsType[*admin.ResponseError](r.Err); ok && resp.Text != "" {
		return fmt.Sprintf("Failed: %s for member %s, status code=%d, (%s)", r.Action, r.Member, r.Status, resp.Text)
	}
	switch {
	case !r.OK:
		return pghactlUI{}.resultLine(r)
	case r.Action == admin.ActionFlushRestart && r.Outcome == api.OutcomeDone:
		return "Success: flush scheduled restart for member " + r.Member
	case r.Action == admin.ActionFlushRestart, r.Action == admin.ActionReload, r.Action == admin.ActionWaitReinit,
		r.Action == admin.ActionFlushSwitchover && r.Member == "" && r.Outcome == api.OutcomeNotNeeded:
		return capitalize(r.Message)
	default:
		return pghactlUI{}.resultLine(r)
	}
}

func (u patronictlUI) printBeforeSwitchover(e *env, v *cluster.View) {
	fmt.Fprintln(e.stdout, "Current cluster topology")
	u.printTopology(e, v)
}

func (patronictlUI) switchoverFailed(e *env, move cluster.Move, err error) error {
	resp, ok := errors.AsType[*admin.ResponseError](err)
	if !ok {
		return err
	}
	result := "failed"
	if resp.Outcome == api.OutcomeUnknown {
		result = "result unknown"
	}
	_, err = fmt.Fprintf(e.stdout, "%s %s, details: %d, %s\n", capitalize(move.Kind()), result, resp.Status, resp.Text)
	return err
}

func (u patronictlUI) printSwitchover(e *env, r admin.SwitchoverResult) error {
	fmt.Fprintf(e.stdout, "%s %s\n", e.now().UTC().Format("2006-01-02 15:04:05.00000"), r.Message)
	u.printTopology(e, r.After)
	return nil
}

func (patronictlUI) printReinitStarted(a *app, _ string, r admin.MemberResult, _ bool) {
	a.printResult(r)
}

func (patronictlUI) printReinitWait(e *env, member string) {
	fmt.Fprintln(e.stdout, "Waiting for reinitialize to complete on: "+member)
}

func (patronictlUI) agentVersion(m admin.MemberVersion) string { return "Patroni " + m.Patroni }

func (patronictlUI) confirmSwitchover(a *app, c *cluster.State, move cluster.Move) error {
	if move.Failover && c.Config.SyncMode != "" && c.Sync.Leader != "" && !c.InSync(move.Candidate) {
		// patronictl prompts twice in this case, and scripts supply two responses.
		if err := a.confirm(areYouSure("failover to the asynchronous node " + move.Candidate)); err != nil {
			return err
		}
	}
	action := move.Kind() + " cluster " + c.Scope
	if !move.At.IsZero() {
		action = "schedule switchover of cluster " + c.Scope + " at " + move.At.Format("2006-01-02T15:04:05-07:00")
	}
	if c.Leader.Present {
		action += ", demoting current leader " + c.Leader.Name
	}
	return a.confirm(areYouSure(action))
}
