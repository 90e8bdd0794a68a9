package ctlcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strconv"
	"syscall"

	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/safetext"
)

// kubectlFlags returns the flags that select the Kubernetes cluster and the namespace.
func (p *plugin) kubectlFlags() (flags []string) {
	for _, f := range [][]string{{"--kubeconfig", p.kubeconfig}, {"--context", p.context}, {"-n", p.namespace}} {
		if f[1] != "" {
			flags = append(flags, f...)
		}
	}
	return flags
}

var plainShellWord = lazy.Regexp(`^[\w@:/.,=-]+$`)

// commandLine returns a command with the user's flags for kubectl, quoted for a shell.
func (p *plugin) commandLine(command string, args ...string) string {
	for _, word := range append(p.kubectlFlags(), args...) {
		if !plainShellWord().MatchString(word) {
			word = safetext.ShellQuote(word)
		}
		command += " " + word
	}
	return command
}

func (p *plugin) kubectl(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "kubectl", append(p.kubectlFlags(), args...)...) //nolint:forbidigo // see Cancel
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }         // lets it restore the terminal
	cmd.WaitDelay = probeTimeout
	return cmd
}

// whoami returns the name of the Kubernetes user, or "" if it is not available.
func (p *plugin) whoami(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	out, _ := p.kubectl(ctx, "auth", "whoami", "--output", "jsonpath={.status.userInfo.username}").Output()
	return string(out)
}

// hasTerminal reports whether the pod should get a terminal, which merges standard error into standard output.
func (p *plugin) hasTerminal() bool { return p.env.stdinTTY && p.env.stdoutTTY && p.env.stderrTTY }

var kubectlExitLine = lazy.Regexp(`(?m)^command terminated with exit code \d+\n`)

// exec prepares kubectl to run a program in the pod.
func (p *plugin) exec(ctx context.Context, t target, terminal bool, program []string) *exec.Cmd {
	cmd := p.kubectl(ctx, append([]string{
		"exec", t.pod, "--container", memberContainer, "--stdin", "--tty=" + strconv.FormatBool(terminal), "--",
	}, program...)...)
	cmd.Stdout = safetext.Unfiltered(p.env.stdout) // the pod's pghactl has filtered it
	cmd.Stderr = replacer{p.stderr, kubectlExitLine(), ""}
	return cmd
}

// pghactl runs the pod's pghactl with input as its standard input. Its output goes to out, unless that is nil.
func (p *plugin) pghactl(ctx context.Context, t target, words []string, input []byte, out *bytes.Buffer) error {
	var selection []string
	if p.cluster != "" {
		selection = []string{"--cluster", p.cluster}
	}
	terminal := p.hasTerminal() && input == nil && out == nil
	program := []string{
		"env", "USER=kubernetes:" + cmp.Or(t.user, "unknown"), "NO_COLOR=" + p.env.getenv("NO_COLOR"),
		commandVariable + "=" + p.commandLine(pluginCommand, selection...),
	}
	if !terminal {
		program = append(program, inputVariable+"="+strconv.Itoa(len(input)))
	}
	cmd := p.exec(ctx, t, terminal, slices.Concat(program, []string{"pghactl"}, words))
	if out != nil {
		cmd.Stdout = out
	}
	if terminal {
		cmd.Stdin = p.env.stdin
		return p.wait(ctx, t, cmd)
	}
	// The pipe stays open until kubectl has exited, because its end interrupts the command. See followPlugin.
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return fmt.Errorf("could not run kubectl: %w", err)
	}
	go io.Copy(stdin, bytes.NewReader(input)) //nolint:errcheck // the pod rejects incomplete input
	return p.wait(ctx, t, cmd)
}

// podExitError is the exit status of kubectl exec, which has already printed the reason.
type podExitError int

func (e podExitError) Error() string { return "exit status " + strconv.Itoa(int(e)) }

// wait runs kubectl exec until it exits.
func (p *plugin) wait(ctx context.Context, t target, cmd *exec.Cmd) error {
	err := cmd.Run()
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return errors.New("interrupted")
	case exited && exit.ExitCode() > 128:
		return fmt.Errorf("the command was killed in pod %s, so its result is unknown: %w", t.pod, err)
	case exited && exit.ExitCode() > 0:
		return podExitError(exit.ExitCode())
	}
	return fmt.Errorf("could not run kubectl: %w", err)
}
