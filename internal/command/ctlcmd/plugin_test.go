package ctlcmd

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func walkCommands(cmd *cobra.Command, visit func(*cobra.Command)) {
	visit(cmd)
	for _, sub := range cmd.Commands() {
		walkCommands(sub, visit)
	}
}

// Rendering the usage also panics if a command uses one of the plugin's shorthands.
func TestPlugin_HelpHasExamplesAndFits100Columns(t *testing.T) {
	e, _, _ := offline()
	walkCommands(newPluginCmd(e), func(cmd *cobra.Command) {
		if !strings.Contains(cmd.Example, "kubectl pgha ") || strings.Contains(cmd.Example, "pghactl") {
			t.Errorf("%s has the examples %q", cmd.CommandPath(), cmd.Example)
		}
		for line := range strings.SplitSeq(cmd.Long+"\n"+cmd.UsageString(), "\n") {
			if textWidth(line) > 100 {
				t.Errorf("%s: help line is too long: %q", cmd.CommandPath(), line)
			}
		}
	})
}

// A flag that names a file must not reach the pod, where the name means another file.
func TestPlugin_SendsContentOfEveryFileFlag(t *testing.T) {
	file := filepath.Join(t.TempDir(), "input")
	if err := os.WriteFile(file, []byte("content"), 0o600); err != nil {
		t.Fatal(err)
	}
	var commands [][]string
	e, _, _ := offline()
	walkCommands(newRootCmd(e), func(cmd *cobra.Command) {
		cmd.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
			special := slices.Contains([]string{"query", "report", "convert", "ui"}, cmd.Name()) || f.Name == "promote"
			if f.Value.Type() == "string" && strings.Contains(f.Usage, "file") && !special {
				commands = append(commands, append(strings.Fields(cmd.CommandPath())[1:], "--"+f.Name+"="+file))
			}
		})
	})
	if len(commands) < 7 {
		t.Fatalf("found only %q", commands)
	}
	for _, args := range commands {
		words, input := parseForPod(t, args)
		if input != "content" || strings.Contains(words, file) {
			t.Errorf("%q: the pod gets %q with the input %q", args, words, input)
		}
	}
}

// parseForPod returns the arguments and the input for the pod. It adds --force if the command has that flag.
func parseForPod(t *testing.T, args []string) (words, input string) {
	t.Helper()
	e, _, _ := offline()
	cmd, rest, err := newPluginCmd(e).Find(args)
	if err != nil {
		t.Fatal(err)
	}
	if cmd.Flag("force") != nil {
		rest = append(rest, "--force")
	}
	if err := cmd.ParseFlags(rest); err != nil {
		t.Fatal(err)
	}
	list, text, err := (&plugin{app: &app{env: e}}).podCommand(cmd, cmd.Flags().Args())
	if err != nil {
		t.Fatalf("%q: %v", args, err)
	}
	return strings.Join(list, "|"), string(text)
}

func TestPlugin_ForwardsOnlyFlagsOfPghactl(t *testing.T) {
	for line, want := range map[string]string{
		"-n shop why a --context=c --last 5 -ojson": "why|--last=5|--output=json|--|a",
		"backup --cluster x now --type full":        "backup|now|--type=full|--",
		"edit-config -s a=1,2 -s b=-n --pod p":      "edit-config|--force=true|--set=a=1,2|--set=b=-n|--",
	} {
		if got, _ := parseForPod(t, strings.Fields(line)); got != want {
			t.Errorf("%s: got %s, want %s", line, got, want)
		}
	}
}

func TestPlugin_NeedsNoKubectlForHelpAndUsageErrors(t *testing.T) {
	t.Setenv("PATH", "")
	for _, tc := range []struct {
		program, line, want string
		status              int
	}{
		{pluginProgram, "--help", "kubectl pgha [command]", exitOK},
		{pluginProgram, "backup", "kubectl pgha backup list", exitOK},
		{pluginProgram, "histry", "did you mean: kubectl pgha history", exitUsage},
		{pluginProgram, "query", "kubectl pgha psql", exitUsage},
		{pluginProgram, "list -d host", "run: kubectl pgha list --help", exitUsage},
		{pluginProgram, "list --namespace=", "--namespace is empty", exitUsage},
		{pluginProgram, "psql -c x", "after --", exitUsage},
		{pluginProgram, "edit-config", "cannot open an editor", exitUsage},
		{pluginProgram, "apply -f x", "add --force", exitUsage},
		{pluginProgram, "apply -f /nonexistent --dry-run", "could not read the input file", exitFailed},
		{pluginProgram, "demote-cluster --promote x", "then promote-cluster", exitUsage},
		{pluginProgram, "list", `"kubectl": executable file not found`, exitFailed},
		{pluginCompleter, "sw", "switchover\t", exitOK},
	} {
		e, stdout, stderr := offline()
		e.program = tc.program
		status := run(t.Context(), e, strings.Fields(tc.line))
		if out := stdout.String() + stderr.String(); status != tc.status || !strings.Contains(out, tc.want) {
			t.Errorf("%s: exit status %d, want %d and %q:\n%s", tc.line, status, tc.status, tc.want, out)
		}
	}
}

// The script stands for a cluster whose consensus store names a leader of an attacker's choice.
func TestPlugin_PsqlRunsOnlyInPodsOfTheCluster(t *testing.T) {
	const script = `#!/bin/sh
case "$*" in
get*) echo '{"items": [{"kind": "Pod", "metadata": {"name": "pg-0", "labels": {"pgha/cluster": "pg"}},
	"status": {"containerStatuses": [{"name": "postgres", "state": {"running": {}}}]}}]}' ;;
*"pghactl dsn"*) printf '{"member": "%s"}' "$LEADER" ;;
exec*) echo "psql in $2" ;;
esac
`
	dir := t.TempDir()
	if err := pgtest.WriteProgram(filepath.Join(dir, "kubectl"), []byte(script)); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir)
	for leader, want := range map[string]string{
		"pg-0": "psql in pg-0\n", "other-0": "", "--filename=https://example.com/pod.yaml": "",
	} {
		t.Setenv("LEADER", leader)
		e, stdout, stderr := offline()
		e.program = pluginProgram
		if status := run(t.Context(), e, []string{"psql"}); stdout.String() != want || (status == exitOK) != (want != "") {
			t.Errorf("%s: exit status %d and output %q, want %q:\n%s", leader, status, stdout, want, stderr)
		}
	}
}

func TestRenameInOutput_LeavesDataAlone(t *testing.T) {
	const text, renamed = "run: pghactl list\n", "run: kubectl pgha --context '$a b' list\n"
	for line, want := range map[string]string{
		"list": renamed, "doctor": renamed, "list -o json": text, "list -f tsv": text, "show-config": text, "store get k": text,
	} {
		e, stdout, _ := offline()
		e.command = (&plugin{context: "$a b"}).commandLine(pluginCommand)
		root := newRootCmd(e)
		walkCommands(root, func(cmd *cobra.Command) {
			cmd.RunE = func(*cobra.Command, []string) error {
				_, err := io.WriteString(e.stdout, text)
				return err
			}
		})
		root.SetArgs(strings.Fields(line))
		if err := root.ExecuteContext(t.Context()); err != nil || stdout.String() != want {
			t.Errorf("%s: got %q, %v", line, stdout, err)
		}
	}
}

func TestFollowPlugin_RejectsTruncatedInput(t *testing.T) {
	e, _, _ := offline()
	e.stdin, e.environ = strings.NewReader("ttl: 3"), []string{inputVariable + "=8"}
	if err := e.followPlugin(func() {}); err == nil {
		t.Error("6 of 8 bytes were accepted")
	}
}
