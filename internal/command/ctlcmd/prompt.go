package ctlcmd

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
)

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
