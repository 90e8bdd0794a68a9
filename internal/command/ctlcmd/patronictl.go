package ctlcmd

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/buildinfo"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/restapi"
)

// patronictlUI imitates patronictl for existing scripts, which match its exact text. It uses the same tables, prompts
// and error format, reads responses from a pipe, and exits with 0 when an agent refuses a request.
type patronictlUI struct{}

func (patronictlUI) policy() policy {
	return policy{
		defaultFormat:         formatPretty,
		forceCancelsRunning:   true,
		memberFailureSucceeds: true,
		declinedEditSucceeds:  true,
		loginFailureIsRow:     true,
		missingClusterIsEmpty: true, // playbooks remove clusters that may not exist
		ignoreUnknownMembers:  true, // scripts often list members that have since been removed (row L-12)
	}
}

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
	case r.Action == admin.ActionFlushRestart && r.Outcome == restapi.OutcomeDone:
		return "Success: flush scheduled restart for member " + r.Member
	case r.Action == admin.ActionFlushRestart, r.Action == admin.ActionReload, r.Action == admin.ActionWaitReinit,
		r.Action == admin.ActionFlushSwitchover && r.Member == "" && r.Outcome == restapi.OutcomeNotNeeded:
		return capitalize(r.Message)
	default:
		return pghactlUI{}.resultLine(r)
	}
}

func (u patronictlUI) printBeforeSwitchover(e *env, v *cluster.View) {
	fmt.Fprintln(e.stdout, "Current cluster topology")
	u.printTopology(e, v)
}

func (patronictlUI) checkFailed(text string) error { return errors.New(text) }

func (patronictlUI) switchoverFailed(e *env, move cluster.Move, err error) error {
	resp, ok := errors.AsType[*admin.ResponseError](err)
	if !ok {
		return err
	}
	result := "failed"
	if resp.Outcome == restapi.OutcomeUnknown {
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

func (patronictlUI) programVersion(string) string {
	return "patronictl version " + buildinfo.PatroniVersion
}

func (patronictlUI) agentVersion(m admin.MemberVersion) string { return "Patroni " + m.Patroni }

func (patronictlUI) canPrompt(*env) bool { return true }

func (patronictlUI) promptOutput(e *env) io.Writer { return e.stdout }

func areYouSure(action string) string { return "Are you sure you want to " + action + "?" }

func (patronictlUI) membersPrompt(action string, members []cluster.Member) string {
	return areYouSure(action + " members " + cluster.JoinNames(members))
}

func (patronictlUI) reinitMemberPrompt(standbys string) string {
	return "Which member do you want to reinitialize [" + standbys + "]? []"
}

func (patronictlUI) editConfigPrompt(string) string { return "Apply these changes?" }

func (patronictlUI) promotePrompt(scope string) string {
	return areYouSure("promote " + scope + " cluster")
}

func (patronictlUI) demotePrompt(scope, _ string) string {
	return areYouSure("demote " + scope + " cluster")
}

// inAnHour returns the example time in the scheduling prompts.
func inAnHour(e *env) string { return e.now().Add(time.Hour).Format("2006-01-02T15:04") }

func (patronictlUI) readRestartTime(p *prompter) (time.Time, error) {
	return p.readSchedule("When should the restart take place (e.g. " + inAnHour(p.env) + ") ")
}

func (u patronictlUI) restartPrompt(members []cluster.Member, at time.Time) string {
	if at.IsZero() {
		return u.membersPrompt("restart", members)
	}
	return areYouSure(fmt.Sprintf("schedule restart of members %s at %s",
		cluster.JoinNames(members), at.Format("2006-01-02 15:04:05-07:00")))
}

func (patronictlUI) readRestartVersion(p *prompter) (string, error) {
	return p.readLine("Restart if the PostgreSQL version is less than provided (e.g. 9.5.2)  []", "")
}

func (patronictlUI) readLeader(p *prompter, c *cluster.State) (string, error) {
	if c.Config.StandbyCluster {
		return p.readLine("Standby Leader", c.Leader.Name)
	}
	return p.readLine("Primary", c.Leader.Name)
}

func (patronictlUI) candidatePrompt(names string, _ bool) string {
	return "Candidate ['" + strings.ReplaceAll(names, ", ", "', '") + "'] []"
}

func (patronictlUI) readSwitchoverTime(p *prompter) (time.Time, error) {
	return p.readSchedule("When should the switchover take place (e.g. " + inAnHour(p.env) + " ) ")
}

func (patronictlUI) confirmSwitchover(p *prompter, c *cluster.State, move cluster.Move) error {
	if move.Failover && c.Config.SyncMode != "" && c.Sync.Leader != "" && !c.InSync(move.Candidate) {
		// patronictl prompts twice in this case, and scripts supply two responses.
		if err := p.confirm(areYouSure("failover to the asynchronous node " + move.Candidate)); err != nil {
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
	return p.confirm(areYouSure(action))
}
