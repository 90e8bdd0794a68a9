package ctlcmd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/safetext"
)

// The names under which kubectl runs the plugin and its shell completion, and the command that users type.
const (
	pluginProgram   = "kubectl-pgha"
	pluginCompleter = "kubectl_complete-pgha"
	pluginCommand   = "kubectl pgha"
)

// plugin is pghactl as a plugin of kubectl. It parses the same commands, and has the pghactl of a member's pod run
// them, so no credentials leave the cluster. followPlugin is the pod's side.
type plugin struct {
	*app
	// stderr is standard error without filters, for the messages of a pod.
	stderr io.Writer

	kubeconfig, context, namespace, cluster, pod string
}

func newPluginCmd(e *env) *cobra.Command {
	// Completion of member names must not query a store that this machine happens to be configured for.
	e.openStore = func(context.Context, settings) (store, error) { return nil, usagef("no consensus store") }
	p := &plugin{app: &app{env: e}, stderr: safetext.Unfiltered(e.stderr)}
	e.command = pluginCommand
	e.stderr = e.renameCommands(e.stderr, e.stderrTTY)
	root := p.rootCmd()
	root.Annotations = map[string]string{cobra.CommandDisplayNameAnnotation: pluginCommand}
	root.CompletionOptions.DisableDefaultCmd = true
	root.ResetFlags()
	root.Flags().Bool("version", false, "print the version of the plugin")
	p.addOutputFlag(root)
	flags := root.PersistentFlags()
	flags.StringVar(&p.kubeconfig, "kubeconfig", "", "kubeconfig file")
	flags.StringVar(&p.context, "context", "", "kubeconfig context")
	flags.StringVarP(&p.namespace, "namespace", "n", "", "namespace (default: that of the context)")
	flags.StringVar(&p.cluster, "cluster", "", "pgha cluster, Helm release or PghaCluster (default: the only one)")
	flags.StringVar(&p.pod, "pod", "", "pod in which to run the command (default: any member that responds)")
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		// An unset shell variable must not select another cluster.
		for _, name := range []string{"kubeconfig", "context", "namespace", "cluster", "pod"} {
			if f := cmd.Flag(name); f.Changed && f.Value.String() == "" {
				return errhint.With(usagef("--%s is empty", name), "give it a value, or omit it")
			}
		}
		return nil
	}
	for _, cmd := range root.Commands() {
		if cmd.Name() == "query" {
			root.RemoveCommand(cmd)
		} else {
			p.adapt(cmd)
		}
	}
	root.AddCommand(p.psqlCmd())
	root.Long = `Inspect and administer a pgha cluster on Kubernetes, from a Helm release or from the operator.

The commands are those of pghactl, and run in a member's pod through kubectl exec. Files are read
and written on this machine. Environment variables are not passed to the pod.

You need these rights in the namespace: list on statefulsets, get and list on pods, and create on
pods/exec.`
	root.Example = `  kubectl pgha list
  kubectl pgha why -n shop --context production
  kubectl pgha switchover --cluster orders --candidate orders-pgha-1
  kubectl pgha backup now
  kubectl pgha psql -- -d app -c 'SELECT now()'
  kubectl pgha report`
	return root
}

var (
	clusterArgument = lazy.Regexp(` \[CLUSTER…?\]`)
	hostOnlyExample = lazy.Regexp(` (-c|-d|--promote) |^  pghactl edit-config$`)
)

// adapt rewrites the help of cmd and its subcommands, and makes them run in a pod.
func (p *plugin) adapt(cmd *cobra.Command) {
	isGroup := cmd.HasSubCommands() && cmd.Use == cmd.Name() // it only prints its help
	cmd.Use = clusterArgument().ReplaceAllString(cmd.Use, "")
	examples := slices.DeleteFunc(strings.Split(cmd.Example, "\n"),
		hostOnlyExample().MatchString)
	cmd.Example = strings.ReplaceAll(strings.Join(examples, "\n"), "pghactl ", pluginCommand+" ")
	switch name := cmd.Name(); {
	case isGroup, name == "convert", name == "check-source", name == "ui": // these need no pod
	case name == "report":
		cmd.RunE = p.report
	default:
		cmd.RunE = p.forward
	}
	for _, sub := range cmd.Commands() {
		p.adapt(sub)
	}
}

// forward runs a command in a pod.
func (p *plugin) forward(cmd *cobra.Command, args []string) error {
	words, input, err := p.podCommand(cmd, args)
	if err != nil {
		return err
	}
	t, err := p.findTarget(cmd.Context())
	if err != nil {
		return err
	}
	return p.pghactl(cmd.Context(), t, words, input, nil)
}

// podCommand returns the arguments for the pod's pghactl. If a flag names a file to read, it also returns the content,
// which the pod receives on standard input: arguments would appear in the audit log of Kubernetes.
func (p *plugin) podCommand(cmd *cobra.Command, args []string) (words []string, input []byte, err error) {
	for c := cmd; c.HasParent(); c = c.Parent() {
		words = slices.Insert(words, 0, c.Name())
	}
	var files []string
	cmd.Flags().Visit(func(f *pflag.Flag) {
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}
		switch f.Name {
		case "kubeconfig", "context", "namespace", "cluster", "pod":
			return
		case "file", "password-file", "apply", "replace", "source-controldata":
			files, values = append(files, values[0]), []string{"-"}
		}
		for _, value := range values {
			words = append(words, "--"+f.Name+"="+value)
		}
	})
	switch {
	case cmd.Flags().Changed("promote"):
		err = errhint.With(usagef("--promote needs the configuration of another cluster, which a pod does not have"),
			"run demote-cluster for this cluster, and then promote-cluster for the other")
	case len(files) > 1:
		err = errhint.With(usagef("--apply and --replace cannot be combined on Kubernetes"), "merge the two files")
	case len(files) == 1 && !isSet(cmd, "force", "yes", "dry-run") && cmd.Flag("force") != nil:
		err = errhint.With(usagef("cannot prompt for confirmation while sending a file to the pod"), "add --force")
	case len(files) == 1:
		input, err = p.readSource(files[0])
	case cmd.Name() == "edit-config" && !isSet(cmd, "set", "pg"):
		err = errhint.With(usagef("cannot open an editor in the pod"),
			"use -s NAME=VALUE, -p NAME=VALUE, --apply FILE or --replace FILE")
	}
	return slices.Concat(words, []string{"--"}, args), input, err
}

// isSet reports whether any of the named flags is on the command line.
func isSet(cmd *cobra.Command, names ...string) bool {
	return slices.ContainsFunc(names, cmd.Flags().Changed)
}

// query runs pghactl in a pod and decodes its JSON output.
func (p *plugin) query(ctx context.Context, t target, result any, words ...string) error {
	var out bytes.Buffer
	if err := p.pghactl(ctx, t, words, nil, &out); err != nil {
		return err
	}
	if err := json.Unmarshal(out.Bytes(), result); err != nil {
		return fmt.Errorf("could not decode the output of pod %s: %w", t.pod, err)
	}
	return nil
}

// report collects the report in a pod, and writes the archive on this machine.
func (p *plugin) report(cmd *cobra.Command, args []string) error {
	t, err := p.findTarget(cmd.Context())
	if err != nil {
		return err
	}
	name := cmp.Or(firstArg(args), t.cluster)
	return p.writeReport(cmd, cmd.Flag("file").Value.String(), name, func() (r reportParts, err error) {
		err = p.query(cmd.Context(), t, &r, append([]string{"report", "--parts", "--"}, args...)...)
		return r, err
	})
}
