package ctlcmd

import (
	"io"
	"path/filepath"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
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
