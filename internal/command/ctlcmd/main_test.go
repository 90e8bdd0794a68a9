package ctlcmd

import (
	"bytes"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"go.uber.org/goleak"

	"github.com/pgha/pgha/internal/base/errhint"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// offline returns an env without a consensus store, and its standard output and standard error.
func offline() (*env, *bytes.Buffer, *bytes.Buffer) {
	var stdout, stderr bytes.Buffer
	clock := newFakeClock()
	return &env{
		ui:    pghactlUI{},
		stdin: strings.NewReader(""), stdout: &stdout, stderr: &stderr, now: clock.Now, etcDir: "/nonexistent",
	}, &stdout, &stderr
}

func TestHelp_HasExamplesAndFits100Columns(t *testing.T) {
	e, _, _ := offline()
	var walk func(cmd *cobra.Command)
	walk = func(cmd *cobra.Command) {
		if cmd.Short == "" || cmd.Long == "" || !strings.Contains(cmd.Example, "pghactl ") {
			t.Errorf("%s: missing a short description, long description or example", cmd.CommandPath())
		}
		for line := range strings.SplitSeq(cmd.Long+"\n"+cmd.UsageString(), "\n") {
			if textWidth(line) > 100 {
				t.Errorf("%s: help line is too long: %q", cmd.CommandPath(), line)
			}
		}
		for _, sub := range cmd.Commands() {
			walk(sub)
		}
	}
	walk(newRootCmd(e))
}

func TestHelp_GoesToStdoutAndSucceeds(t *testing.T) {
	for _, args := range [][]string{{}, {"--help"}, {"help", "list"}, {"switchover", "--help"}} {
		e, stdout, stderr := offline()
		if code := run(t.Context(), e, args); code != exitOK {
			t.Errorf("%q: exit status %d, stderr %s", args, code, stderr)
		}
		if !strings.Contains(stdout.String(), "Usage:") || stderr.Len() > 0 {
			t.Errorf("%q: stdout %q, stderr %q", args, stdout, stderr)
		}
	}
}

func TestCompletion_PrintsScripts(t *testing.T) {
	for _, shell := range []string{"bash", "zsh", "fish"} {
		e, stdout, stderr := offline()
		if code := run(t.Context(), e, []string{"completion", shell}); code != exitOK {
			t.Errorf("%s: exit status %d: %s", shell, code, stderr)
		}
		if !strings.Contains(stdout.String(), "pghactl") {
			t.Errorf("%s: no script", shell)
		}
	}
}

func TestPrintError_ShowsInnermostHint(t *testing.T) {
	inner := errhint.With(errAborted, "inner hint")
	var b bytes.Buffer
	pghactlUI{}.printError(&b, errhint.With(inner, "outer hint"))
	want := "pghactl: error: aborted, nothing was changed\npghactl: hint: inner hint\n"
	if b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}
}
