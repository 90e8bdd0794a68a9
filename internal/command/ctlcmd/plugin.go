package ctlcmd

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/safetext"
	webui "github.com/pgha/pgha/internal/feature/ui"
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

// adapt rewrites the help of cmd and its subcommands, and makes them run in a pod.
func (p *plugin) adapt(cmd *cobra.Command) {
	isGroup := cmd.HasSubCommands() && cmd.Use == cmd.Name() // it only prints its help
	cmd.Use = regexp.MustCompile(` \[CLUSTER…?\]`).ReplaceAllString(cmd.Use, "")
	examples := slices.DeleteFunc(strings.Split(cmd.Example, "\n"),
		regexp.MustCompile(` (-c|-d|--promote) |^  pghactl edit-config$`).MatchString)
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

// psqlScript starts psql in a member's container. The history is not saved, because all users of the pod share it.
const psqlScript = `PGHOST=/run/postgresql PGUSER=$POSTGRES_USER PGDATABASE=postgres PSQL_HISTORY=/dev/null ` +
	`exec psql "$@"`

func (p *plugin) psqlCmd() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "psql [flags] [-- PSQL_ARGUMENT…]",
		GroupID: "Connect",
		Short:   "Run psql as the superuser on the primary",
		Long: `Run psql as the superuser in the pod of the leader, or in the pod that --pod names. Arguments after
-- are passed to psql. File names refer to the pod, so pass a script on standard input.`,
		Example: `  kubectl pgha psql
  kubectl pgha psql -- -d app -c 'SELECT now()'
  kubectl pgha psql -- -d app -v ON_ERROR_STOP=1 < schema.sql`,
		SuggestFor:        []string{"query"},
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              p.psql,
	}
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error {
		return errhint.With(usagef("%w", err), "put the arguments of psql after --")
	})
	return cmd
}

func (p *plugin) psql(cmd *cobra.Command, args []string) error {
	if isSet(cmd, "output") {
		return errhint.With(usagef("--output does not apply to psql"), "put the arguments of psql after --")
	}
	ctx := cmd.Context()
	t, err := p.findTarget(ctx)
	if err != nil {
		return err
	}
	if p.pod == "" { // the role label has a configurable name, and can be out of date
		var leader endpoint
		err := p.query(ctx, t, &leader, "dsn", "--output=json")
		// The members control this name. It must not become a flag of kubectl, or select a pod of another cluster.
		if err == nil && !slices.Contains(t.candidates, leader.Member) {
			err = fmt.Errorf("the leader %q is not one of its running pods", leader.Member)
		}
		if err != nil {
			return errhint.With(fmt.Errorf("could not find the primary of cluster %s: %w", t.cluster, err),
				"to connect to a member whatever its role, add --pod NAME")
		}
		t.pod = leader.Member
	}
	kubectl := p.exec(ctx, t, p.hasTerminal(), append([]string{"sh", "-c", psqlScript, "psql"}, args...))
	kubectl.Stdin = p.env.stdin
	return p.wait(ctx, t, kubectl)
}

// The labels and the container of the members, as the chart defines them.
const (
	clusterLabel    = "pgha/cluster"
	releaseLabel    = "app.kubernetes.io/instance"
	memberSelector  = clusterLabel + ",app.kubernetes.io/component=member"
	memberContainer = "postgres"
)

// probeTimeout limits the test of a pod, and the wait for kubectl to exit after a signal.
const probeTimeout = 10 * time.Second

// target is the pod in which a command runs.
type target struct {
	cluster, pod string
	user         string   // of Kubernetes; empty if unknown
	candidates   []string // the pods from which pod was chosen
}

// kubeObject is a member's pod or StatefulSet.
type kubeObject struct {
	Kind     string
	Metadata struct {
		Name, Namespace, DeletionTimestamp string
		Labels                             map[string]string
	}
	Status struct {
		Conditions        []struct{ Type, Status string }
		ContainerStatuses []struct {
			Name  string
			State struct{ Running *struct{} }
		}
	}
}

func (o kubeObject) running() bool {
	for _, c := range o.Status.ContainerStatuses {
		if c.Name == memberContainer {
			return c.State.Running != nil
		}
	}
	return false
}

// rank is lower for pods that are more likely to outlast a command.
func (o kubeObject) rank() int {
	switch {
	case o.Metadata.DeletionTimestamp != "":
		return 2
	case !slices.Contains(o.Status.Conditions, struct{ Type, Status string }{"Ready", "True"}):
		return 1
	}
	return 0
}

// kubectlFlags returns the flags that select the Kubernetes cluster and the namespace.
func (p *plugin) kubectlFlags() (flags []string) {
	for _, f := range [][]string{{"--kubeconfig", p.kubeconfig}, {"--context", p.context}, {"-n", p.namespace}} {
		if f[1] != "" {
			flags = append(flags, f...)
		}
	}
	return flags
}

// commandLine returns a command with the user's flags for kubectl, quoted for a shell.
func (p *plugin) commandLine(command string, args ...string) string {
	for _, word := range append(p.kubectlFlags(), args...) {
		if !regexp.MustCompile(`^[\w@:/.,=-]+$`).MatchString(word) {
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

// findTarget selects the cluster, and a pod of it that can run a command.
func (p *plugin) findTarget(ctx context.Context) (target, error) {
	// The StatefulSets reveal a cluster without pods, which the user may mean.
	get := p.kubectl(ctx, "get", "statefulsets,pods", "--selector", memberSelector, "--output", "json")
	get.Stderr = p.env.stderr // its error names a missing right
	if p.env.stdinTTY {
		get.Stdin = p.env.stdin // a credential plugin may prompt
	}
	var list struct{ Items []kubeObject }
	out, err := get.Output()
	if err == nil {
		err = json.Unmarshal(out, &list)
	}
	if err != nil {
		return target{}, fmt.Errorf("could not list the members with kubectl: %w", err)
	}
	cluster, err := p.selectCluster(list.Items)
	if err != nil {
		return target{}, err
	}
	pods, err := p.selectPods(list.Items, cluster)
	if err != nil {
		return target{}, err
	}
	t := target{cluster: cluster, candidates: pods}
	var wg sync.WaitGroup
	wg.Go(func() { t.user = p.whoami(ctx) })
	t.pod = p.firstResponding(ctx, pods)
	wg.Wait()
	return t, nil
}

// selectCluster returns the cluster that --cluster names, or else the only one.
func (p *plugin) selectCluster(objects []kubeObject) (string, error) {
	if len(objects) == 0 {
		where := "the namespace of the context"
		if p.namespace != "" {
			where = "namespace " + p.namespace
		}
		return "", errhint.With(fmt.Errorf("found no pgha cluster in %s", where),
			"select a namespace with -n; to list all clusters, run:\n%s",
			p.commandLine("kubectl get statefulsets", "-A", "-l", memberSelector))
	}
	releases := map[string]string{}
	for _, o := range objects {
		releases[o.Metadata.Labels[clusterLabel]] = o.Metadata.Labels[releaseLabel]
	}
	if _, ok := releases[p.cluster]; ok {
		return p.cluster, nil
	}
	all, namespace := slices.Sorted(maps.Keys(releases)), objects[0].Metadata.Namespace
	otherRelease := func(cluster string) bool { return p.cluster != "" && releases[cluster] != p.cluster }
	found := slices.DeleteFunc(slices.Clone(all), otherRelease)
	switch len(found) {
	case 0:
		return "", errhint.With(fmt.Errorf("namespace %s has no cluster %q", namespace, p.cluster),
			"use --cluster with one of: %s", strings.Join(all, ", "))
	case 1:
		return found[0], nil
	}
	return "", errhint.With(usagef("namespace %s has %d clusters", namespace, len(found)),
		"use --cluster with one of: %s", strings.Join(found, ", "))
}

// selectPods returns the names of the cluster's running pods, the best first. With --pod, it returns only that one.
func (p *plugin) selectPods(objects []kubeObject, cluster string) (names []string, err error) {
	slices.SortStableFunc(objects, func(a, b kubeObject) int { return cmp.Compare(a.rank(), b.rank()) })
	for _, o := range objects {
		if o.Kind == "Pod" && o.Metadata.Labels[clusterLabel] == cluster && o.running() {
			names = append(names, o.Metadata.Name)
		}
	}
	switch {
	case len(names) == 0:
		return nil, errhint.With(fmt.Errorf("no member of cluster %s is running", cluster), "for the cause, run:\n%s",
			p.commandLine("kubectl describe statefulsets,pods", "-l", clusterLabel+"="+cluster))
	case p.pod == "":
		return names, nil
	case slices.Contains(names, p.pod):
		return []string{p.pod}, nil
	}
	return nil, errhint.With(fmt.Errorf("cluster %s has no running member %q", cluster, p.pod),
		"use --pod with one of: %s", strings.Join(names, ", "))
}

// firstResponding returns the first pod that can start a process, because the pod of a lost node still appears to be
// running. The last pod is not tested, so the command itself reports a cause that all share, such as a missing right.
func (p *plugin) firstResponding(ctx context.Context, pods []string) string {
	for _, pod := range pods[:len(pods)-1] {
		probe, cancel := context.WithTimeout(ctx, probeTimeout)
		err := p.kubectl(probe, "exec", pod, "--container", memberContainer, "--", "true").Run()
		cancel()
		if err == nil {
			return pod
		}
	}
	return pods[len(pods)-1]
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

// exec prepares kubectl to run a program in the pod.
func (p *plugin) exec(ctx context.Context, t target, terminal bool, program []string) *exec.Cmd {
	cmd := p.kubectl(ctx, append([]string{
		"exec", t.pod, "--container", memberContainer, "--stdin", "--tty=" + strconv.FormatBool(terminal), "--",
	}, program...)...)
	cmd.Stdout = safetext.Unfiltered(p.env.stdout) // the pod's pghactl has filtered it
	cmd.Stderr = replacer{p.stderr, regexp.MustCompile(`(?m)^command terminated with exit code \d+\n`), ""}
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

// renameCommands returns a filtered writer like w that prints the commands in hints as the user must type them.
func (e *env) renameCommands(w io.Writer, tty bool) io.Writer {
	if e.command == "" {
		return w
	}
	with := "${1}" + strings.ReplaceAll(e.command, "$", "$$") + "${2}"
	word := regexp.MustCompile("(^|[\\s(`])pghactl(\\s)")
	return safetext.NewWriter(replacer{safetext.Unfiltered(w), word, with}, tty)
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

func newUICmd(a *app) *cobra.Command {
	p := &plugin{app: a}
	var port uint16
	cmd := &cobra.Command{
		Use:   "ui",
		Short: "Show the clusters of the Kubernetes operator in a browser",
		Long: `Serve the web UI's page of clusters on this machine until you press Ctrl-C. It shows the status of
the PghaCluster resources in all namespaces, which it reads with kubectl and your kubeconfig.

You need the right to list pghaclusters. The address contains a token, so do not share it.`,
		Example: `  pghactl ui
  pghactl ui --context production -n shop`,
		Args: argsBetween(0, 0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if isSet(cmd, "cluster", "pod", "scope", "dcs-url", "dcs", "config-file") {
				return errhint.With(usagef("ui lists all clusters of the operator, and cannot select one"),
					"use only --kubeconfig, --context and -n to select them")
			}
			return p.serveUI(cmd.Context(), port)
		},
	}
	f := cmd.Flags()
	f.StringVar(&p.kubeconfig, "kubeconfig", "", "kubeconfig file")
	f.StringVar(&p.context, "context", "", "kubeconfig context")
	f.StringVarP(&p.namespace, "namespace", "n", "", "Kubernetes namespace (default: all)")
	f.Uint16Var(&port, "port", 0, "port on 127.0.0.1 (default: any free one)")
	return cmd
}

// serveUI serves the page of clusters until ctx ends. It fails at once if the user cannot list them.
func (p *plugin) serveUI(ctx context.Context, port uint16) error {
	var terminal io.Reader
	if p.env.stdinTTY {
		terminal = p.env.stdin // a credential plugin may prompt
	}
	if _, err := p.listResources(ctx, terminal); err != nil {
		return err
	}
	page := webui.NewOperatorPage(webui.OperatorOptions{
		Version: p.env.version, Namespace: p.namespace,
		List: func(ctx context.Context) ([]byte, error) { return p.listResources(ctx, nil) },
		Kubectl: func(namespace string, args ...string) string {
			other := *p
			other.namespace = namespace
			return other.commandLine("kubectl", args...)
		},
	})
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		return errhint.With(fmt.Errorf("could not serve the page: %w", err), "choose another --port, or omit it")
	}
	address := "http://" + listener.Addr().String() + page.Target()
	if err := p.result(map[string]string{"url": address}, "%s", address); err != nil {
		return errors.Join(err, listener.Close())
	}
	p.env.infof("Open this address in a browser. Press Ctrl-C to stop.")
	server := &http.Server{Handler: page, ReadHeaderTimeout: 10 * time.Second}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("could not serve the page: %w", err)
	}
	return nil
}

// listResources returns the PghaCluster resources as JSON. If terminal is not nil, kubectl can interact with the user.
func (p *plugin) listResources(ctx context.Context, terminal io.Reader) ([]byte, error) {
	args := []string{"get", "pghaclusters.pgha.github.io", "--output", "json"}
	hint := "check that the operator is installed, and that you may list pghaclusters"
	if p.namespace == "" {
		args = append(args, "--all-namespaces")
		hint += " in all namespaces; or select one with -n"
	}
	get := p.kubectl(ctx, args...)
	if terminal != nil {
		get.Stdin, get.Stderr = terminal, p.env.stderr
	}
	out, err := get.Output()
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil:
		return out, nil
	case ctx.Err() != nil:
		err, hint = ctx.Err(), "check the connection to the API server"
	case !exited:
		hint = "install kubectl"
	case len(exit.Stderr) > 0:
		lines := strings.Split(strings.TrimSpace(string(exit.Stderr)), "\n")
		err = errors.New(lines[len(lines)-1])
	}
	return nil, errhint.With(fmt.Errorf("could not list the clusters with kubectl: %w", err), "%s", hint)
}
