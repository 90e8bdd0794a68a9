package ctlcmd

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/safetext"
)

// The kubectl plugin sets these variables for the pghactl in a pod, which may be of another version.
const (
	// commandVariable holds what the user must type in place of "pghactl" to reach this cluster.
	commandVariable = "PGHACTL_COMMAND"
	// inputVariable holds the number of bytes on standard input. It is set only if there is no terminal.
	inputVariable = "PGHACTL_INPUT_BYTES"
)

// followPlugin reads the input that the plugin announced, and calls interrupt when standard input ends. Without a
// terminal, kubectl exec forwards no signals, so a rolling restart would otherwise continue after Ctrl-C.
func (e *env) followPlugin(interrupt func()) error {
	size, err := strconv.ParseInt(e.getenv(inputVariable), 10, 64)
	if err != nil {
		return nil //nolint:nilerr // the plugin has not started this process
	}
	stream, input := e.stdin, new(bytes.Buffer)
	if _, err := io.CopyN(input, stream, size); err != nil {
		return fmt.Errorf("could not receive the input from kubectl: %w", err)
	}
	e.stdin = input
	go func() {
		_, _ = io.Copy(io.Discard, stream) // an error also means that kubectl is gone
		interrupt()
	}()
	return nil
}

var pghactlWord = lazy.Regexp("(^|[\\s(`])pghactl(\\s)")

// renameCommands returns a filtered writer like w that prints the commands in hints as the user must type them.
func (e *env) renameCommands(w io.Writer, tty bool) io.Writer {
	if e.command == "" {
		return w
	}
	with := "${1}" + strings.ReplaceAll(e.command, "$", "$$") + "${2}"
	return safetext.NewWriter(replacer{safetext.Unfiltered(w), pghactlWord(), with}, tty)
}

// renameInOutput applies renameCommands to standard output, unless cmd prints data, which must not be altered.
func (a *app) renameInOutput(cmd *cobra.Command) {
	data := []string{"show-config", "edit-config", "apply", "get", "history", "version", "report"}
	if !a.structured() && !isSet(cmd, "format") && !slices.Contains(data, cmd.Name()) {
		a.env.stdout = a.env.renameCommands(a.env.stdout, a.env.stdoutTTY)
	}
}

// replacer replaces the matches of a pattern within each write.
type replacer struct {
	w       io.Writer
	pattern *regexp.Regexp
	with    string
}

func (r replacer) Write(p []byte) (int, error) {
	if _, err := r.w.Write(r.pattern.ReplaceAll(p, []byte(r.with))); err != nil {
		return 0, err
	}
	return len(p), nil
}
