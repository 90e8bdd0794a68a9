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
	"github.com/pgha/pgha/internal/base/errhint"
)

var errNoTerminal = errors.New("cannot prompt for confirmation: standard input is not a terminal")

// prompter reads the user's responses to prompts.
type prompter struct {
	env   *env
	force bool
}

func newPrompter(e *env, force bool) *prompter {
	if e.input == nil { // all prompts share one buffer, so that input typed ahead is not lost
		e.input = bufio.NewReader(e.stdin)
	}
	return &prompter{env: e, force: force}
}

// interactive reports whether prompting is possible.
func (p *prompter) interactive() bool { return !p.force && p.env.ui.canPrompt(p.env) }

// readLine prompts for one line of input. It returns fallback if the line is empty.
func (p *prompter) readLine(prompt, fallback string) (string, error) {
	if fallback != "" {
		prompt += " [" + fallback + "]"
	}
	out := p.env.ui.promptOutput(p.env)
	fmt.Fprintf(out, "%s: ", prompt)
	line := make(chan string, 1)
	go func() { // Ctrl-C does not end a read
		defer close(line)
		if text, err := p.env.input.ReadString('\n'); err == nil || err == io.EOF && text != "" {
			line <- text
		}
	}()
	select {
	case text, ok := <-line:
		if ok {
			return cmp.Or(strings.TrimSpace(text), fallback), nil
		}
	case <-p.env.interrupted:
	}
	fmt.Fprintln(out)
	return "", errAborted
}

// confirm returns nil if the user agrees or has used --force. It fails if prompting is not possible.
func (p *prompter) confirm(prompt string) error {
	if p.force {
		return nil
	}
	if !p.interactive() {
		return errhint.With(errNoTerminal, "add --force (or --yes) to skip the prompt")
	}
	input, err := p.readLine(prompt+" [y/N]", "")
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
func (p *prompter) readSchedule(prompt string) (time.Time, error) {
	input, err := p.readLine(prompt, "now")
	if err != nil {
		return time.Time{}, err
	}
	return parseSchedule(input, p.env.now())
}

// continuePrompt follows a summary that describes the action.
const continuePrompt = "Continue?"

// confirmAction prints a summary of the action and prompts for confirmation.
func (a *app) confirmAction(c *cluster.State, force bool, summary, prompt string) error {
	a.env.ui.printBeforeAction(a.env, c)
	a.env.infof("cluster %s: %s", c.Scope, summary)
	return newPrompter(a.env, force).confirm(prompt)
}
