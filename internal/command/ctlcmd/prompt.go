package ctlcmd

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"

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

// interactive reports whether prompting is possible. In patronictl mode, responses may come from a pipe.
func (p *prompter) interactive() bool { return !p.force && (p.env.stdinTTY || p.env.patronictl) }

// choose returns the compat prompt in patronictl mode, because scripts match its text, and native otherwise.
func (p *prompter) choose(native, compat string) string {
	if p.env.patronictl {
		return compat
	}
	return native
}

// readLine prompts for one line of input. It returns fallback if the line is empty.
func (p *prompter) readLine(prompt, fallback string) (string, error) {
	if fallback != "" {
		prompt += " [" + fallback + "]"
	}
	out := p.env.stderr
	if p.env.patronictl {
		out = p.env.stdout
	}
	fmt.Fprintf(out, "%s: ", prompt)
	text, err := p.env.input.ReadString('\n')
	if err != nil && (err != io.EOF || text == "") {
		fmt.Fprintln(out)
		return "", errAborted
	}
	return cmp.Or(strings.TrimSpace(text), fallback), nil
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

// confirmAction prints a summary of the action and prompts for confirmation. compat is patronictl's prompt.
func (a *app) confirmAction(c *cluster.State, force bool, summary, compat string) error {
	if a.env.patronictl {
		if err := a.printTopology(a.env.stdout, cluster.ViewOf(c, "")); err != nil {
			return err
		}
	}
	a.env.infof("cluster %s: %s", c.Scope, summary)
	prompt := newPrompter(a.env, force)
	return prompt.confirm(prompt.choose("Continue?", compat))
}
