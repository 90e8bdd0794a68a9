package ctlcmd

import (
	"io"
	"path/filepath"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
)

// ui is everything in which pghactl and its imitation of patronictl differ.
type ui interface {
	printer
	dialog
	policy() policy
}

// chooseUI returns the ui for the name under which the program was invoked.
func chooseUI(program string) ui {
	if filepath.Base(program) == "patronictl" {
		return patronictlUI{}
	}
	return pghactlUI{}
}

// printer presents clusters, results and errors.
type printer interface {
	// printError prints an error and its hint.
	printError(w io.Writer, err error)
	// printTopology prints the members of a cluster that is about to be changed.
	printTopology(e *env, v *cluster.View)
	// printBeforeAction prints what precedes the summary of an action.
	printBeforeAction(e *env, c *cluster.State)
	resultLine(r admin.MemberResult) string

	printBeforeSwitchover(e *env, v *cluster.View)
	// checkFailed returns the error for a failed preflight check.
	checkFailed(text string) error
	// switchoverFailed returns the command's error, which is nil if it has printed the failure instead.
	switchoverFailed(e *env, move cluster.Move, err error) error
	printSwitchover(e *env, r admin.SwitchoverResult) error

	printReinitStarted(a *app, scope string, r admin.MemberResult, wait bool)
	printReinitWait(e *env, member string)

	programVersion(version string) string
	agentVersion(m admin.MemberVersion) string
}

// dialog provides the prompts. A read method returns the zero value if the program has no such prompt.
type dialog interface {
	canPrompt(e *env) bool
	promptOutput(e *env) io.Writer

	// membersPrompt confirms an action, such as "reload", after its summary.
	membersPrompt(action string, members []cluster.Member) string
	reinitMemberPrompt(standbys string) string
	editConfigPrompt(scope string) string
	promotePrompt(scope string) string
	demotePrompt(scope, host string) string

	readRestartTime(p *prompter) (time.Time, error)
	restartPrompt(members []cluster.Member, at time.Time) string
	readRestartVersion(p *prompter) (string, error)

	readLeader(p *prompter, c *cluster.State) (string, error)
	candidatePrompt(names string, failover bool) string
	readSwitchoverTime(p *prompter) (time.Time, error)
	confirmSwitchover(p *prompter, c *cluster.State, move cluster.Move) error
}

// policy holds the defaults of the commands and the rules for their exit status.
type policy struct {
	defaultFormat string // of -f; empty for pgha's tables
	color         bool

	awaitEffect            bool // wait until an accepted change is in effect
	strictConfig           bool // edit-config rejects more than the REST API does
	confirmFlushSwitchover bool
	explainMissingCluster  bool // add hints that depend on the configured cluster
	forceCancelsRunning    bool // reinit --force implies --cancel-running

	// Each of these turns a failure into exit status 0.
	memberFailureSucceeds bool // a member fails a request, or does not apply a pause in time
	declinedEditSucceeds  bool
	loginFailureIsRow     bool // query prints it like an SQL error
	missingClusterIsEmpty bool // for list and remove
	ignoreUnknownMembers  bool // if at least one name is valid
}
