package ctlcmd

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
)

// chooseUI returns the ui for the name under which the program was invoked.
func chooseUI(program string) ui {
	if filepath.Base(program) == "patronictl" {
		return patronictlUI{}
	}
	return pghactlUI{}
}

// ui is everything in which pghactl and its imitation of patronictl differ.
type ui interface {
	policy() policy
	// wording returns the text that belongs to this program. Scripts match that of patronictl.
	wording(pghactl, patronictl string) string

	// printError prints an error and its hint.
	printError(w io.Writer, err error)
	// printTopology prints the members of a cluster that is about to be changed.
	printTopology(e *env, v *cluster.View)
	// printBeforeAction prints what precedes the summary of an action.
	printBeforeAction(e *env, c *cluster.State)
	resultLine(r admin.MemberResult) string

	printBeforeSwitchover(e *env, v *cluster.View)
	confirmSwitchover(a *app, c *cluster.State, move cluster.Move) error
	// switchoverFailed returns the command's error, which is nil if it has printed the failure instead.
	switchoverFailed(e *env, move cluster.Move, err error) error
	printSwitchover(e *env, r admin.SwitchoverResult) error

	printReinitStarted(a *app, scope string, r admin.MemberResult, wait bool)
	printReinitWait(e *env, member string)

	agentVersion(m admin.MemberVersion) string
}

// policy holds the defaults of the commands and the rules for their exit status.
type policy struct {
	defaultFormat string // of -f; empty for pgha's tables
	color         bool

	promptsThroughPipes bool // prompts go to standard output, and need no terminal
	promptsForDefaults  bool // also prompt for the leader, and for the time and the version of a restart

	awaitEffect            bool // wait until an accepted change is in effect
	strictConfig           bool // edit-config rejects more than the REST API does
	confirmFlushSwitchover bool
	explainMissingCluster  bool // add hints that depend on the configured cluster
	forceCancelsRunning    bool // reinit --force implies --cancel-running
	agentsCheckResume      bool // resume accepts a stopped agent on the leader if PATCH /config does

	// Each of these turns a failure into exit status 0.
	memberFailureSucceeds bool // a member fails a request, or does not apply a pause in time
	declinedEditSucceeds  bool
	loginFailureIsRow     bool // query prints it like an SQL error
	missingClusterIsEmpty bool // for list and remove
	ignoreUnknownMembers  bool // if at least one name is valid
}

var errNoTerminal = errors.New("cannot prompt for confirmation: standard input is not a terminal")

// interactive reports whether prompting is possible.
func (a *app) interactive() bool {
	return !a.force && (a.env.stdinTTY || a.env.ui.policy().promptsThroughPipes)
}

// readLine prompts for one line of input. It returns fallback if the line is empty.
func (a *app) readLine(prompt, fallback string) (string, error) {
	if fallback != "" {
		prompt += " [" + fallback + "]"
	}
	out := a.env.stderr
	if a.env.ui.policy().promptsThroughPipes {
		out = a.env.stdout
	}
	if a.env.input == nil { // all prompts share one buffer, so that input typed ahead is not lost
		a.env.input = bufio.NewReader(a.env.stdin)
	}
	fmt.Fprintf(out, "%s: ", prompt)
	line := make(chan string, 1)
	go func() { // Ctrl-C does not end a read
		defer close(line)
		if text, err := a.env.input.ReadString('\n'); err == nil || err == io.EOF && text != "" {
			line <- text
		}
	}()
	select {
	case text, ok := <-line:
		if ok {
			return cmp.Or(strings.TrimSpace(text), fallback), nil
		}
	case <-a.env.interrupted:
	}
	fmt.Fprintln(out)
	return "", errAborted
}

// confirm returns nil if the user agrees or has used --force. It fails if prompting is not possible.
func (a *app) confirm(prompt string) error {
	if a.force {
		return nil
	}
	if !a.interactive() {
		return errhint.With(errNoTerminal, "add --force (or --yes) to skip the prompt")
	}
	input, err := a.readLine(prompt+" [y/N]", "")
	if err != nil {
		return err
	}
	switch strings.ToLower(input) {
	case "y", "yes":
		return nil
	default:
		return errAborted
	}
}

// readSchedule prompts for the time of an action. It returns the zero time for "now".
func (a *app) readSchedule(prompt string) (time.Time, error) {
	input, err := a.readLine(prompt, "now")
	if err != nil {
		return time.Time{}, err
	}
	return parseSchedule(input, a.env.now())
}

// continuePrompt follows a summary that describes the action.
const continuePrompt = "Continue?"

// confirmAction prints a summary of the action and prompts for confirmation.
func (a *app) confirmAction(c *cluster.State, summary, prompt string) error {
	a.env.ui.printBeforeAction(a.env, c)
	a.env.infof("cluster %s: %s", c.Scope, summary)
	return a.confirm(prompt)
}

func areYouSure(action string) string { return "Are you sure you want to " + action + "?" }

// membersPrompt confirms an action, such as "reload", after its summary.
func (a *app) membersPrompt(action string, members []cluster.Member) string {
	return a.env.ui.wording(continuePrompt, areYouSure(action+" members "+cluster.JoinNames(members)))
}

// inAnHour returns the example time in patronictl's scheduling prompts.
func (a *app) inAnHour() string { return a.env.now().Add(time.Hour).Format("2006-01-02T15:04") }

// readPasswordFile returns the value of --password-file, or "" if the flag is not set.
func (a *app) readPasswordFile(file string) (string, error) {
	if file == "" {
		return "", nil
	}
	text, err := a.readSource(file)
	password := strings.TrimRight(string(text), "\r\n")
	switch {
	case err != nil:
		return "", err
	case password == "":
		return "", errhint.With(usagef("--password-file %s is empty", file), "omit the flag to generate a password")
	case strings.Trim(password, " ") != password:
		return "", errhint.With(usagef("--password-file %s: the password begins or ends with a space", file),
			"remove the space")
	}
	if err := account.CheckPassword(password); err != nil {
		return "", usagef("--password-file %s: %w", file, err)
	}
	return password, nil
}

// pghactlUI is pgha's own ui. Prompts and explanations go to standard error, and results to standard output.
type pghactlUI struct{}

func (pghactlUI) policy() policy {
	return policy{
		color:                  true,
		awaitEffect:            true,
		strictConfig:           true,
		confirmFlushSwitchover: true,
		explainMissingCluster:  true,
	}
}

func (pghactlUI) wording(text, _ string) string { return text }

func (pghactlUI) printError(w io.Writer, err error) {
	fmt.Fprintf(w, "pghactl: error: %s\n", err)
	for _, line := range errhint.Lines(err) {
		fmt.Fprintf(w, "pghactl: hint: %s\n", line)
	}
}

func (pghactlUI) printTopology(e *env, v *cluster.View) {
	printCluster(e.stderr, v, listOptions{})
}

func (pghactlUI) printBeforeAction(*env, *cluster.State) {}

func (pghactlUI) resultLine(r admin.MemberResult) string {
	if r.OK {
		return "Success: " + r.Message
	}
	return "Failed: " + r.Message
}

func (u pghactlUI) printBeforeSwitchover(e *env, v *cluster.View) {
	u.printTopology(e, v)
}

func (pghactlUI) switchoverFailed(_ *env, _ cluster.Move, err error) error { return err }

func (pghactlUI) printSwitchover(e *env, r admin.SwitchoverResult) error {
	if r.Scheduled != nil {
		e.infof("%s", r.Message)
	} else {
		e.infof("%s (in %s)", r.Message, roundSeconds(r.Seconds))
	}
	switch {
	case r.Action != "failover" || r.LagBefore == nil:
	case *r.LagBefore == 0:
		e.infof("%s had all the WAL that the old leader last reported; whether later commits are lost is unknown "+
			"until it has rejoined (pghactl history)", r.Requested)
	default:
		e.infof("%s was %s (%d bytes) behind the old leader's last reported position; that WAL may be lost",
			r.Requested, humanize.IBytes(*r.LagBefore), *r.LagBefore)
	}
	if len(r.MoreWAL) > 0 {
		e.infof("members that had more WAL than %s: %s; that WAL may be lost", r.Requested, strings.Join(r.MoreWAL, ", "))
	}
	printCluster(e.colored(e.stdout), r.After, listOptions{})
	if len(r.Rejoining) > 0 {
		e.infof("not streaming from %s yet: %s; to follow the progress, run: pghactl list %s --watch 1",
			r.Leader, strings.Join(r.Rejoining, ", "), r.Cluster)
	}
	return nil
}

func (pghactlUI) printReinitStarted(a *app, scope string, r admin.MemberResult, wait bool) {
	if wait { // success is reported when it has finished
		a.env.infof("reinitialization of member %s started", r.Member)
	} else if !a.structured() {
		fmt.Fprintln(a.env.stdout, "Started: "+r.Message)
		a.env.infof("to wait for the result, run: pghactl reinit %s %s --wait-only", scope, r.Member)
	}
}

func (pghactlUI) printReinitWait(*env, string) {}

func (pghactlUI) agentVersion(m admin.MemberVersion) string {
	if m.Pgha == "" {
		return "Patroni " + m.Patroni
	}
	return fmt.Sprintf("pgha %s (compatible with Patroni %s)", m.Pgha, m.Patroni)
}

func (pghactlUI) confirmSwitchover(a *app, c *cluster.State, move cluster.Move) error {
	return a.confirm(switchoverPrompt(c, move))
}

func switchoverPrompt(c *cluster.State, move cluster.Move) string {
	to := cmp.Or(move.Candidate, "the best standby")
	switch {
	case move.Failover && c.Leader.Present:
		return fmt.Sprintf("Fail over cluster %s to %s, demoting the leader %s?", c.Scope, to, c.Leader.Name)
	case move.Failover:
		return fmt.Sprintf("Fail over cluster %s to %s?", c.Scope, to)
	case move.At.IsZero():
		return fmt.Sprintf("Switch cluster %s over from %s to %s now?", c.Scope, move.Leader, to)
	default:
		return fmt.Sprintf("Schedule a switchover of cluster %s from %s to %s at %s?",
			c.Scope, move.Leader, to, move.At.Format(time.RFC3339))
	}
}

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
