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
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/safetext"
)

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
			word = "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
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
