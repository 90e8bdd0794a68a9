//go:build kube

package kube_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// workstation runs shell commands as a user who has installed the plugin from `make build`. The kubeconfig has the
// current context "here" for the release's namespace, and "elsewhere" for one without a cluster.
type workstation struct {
	*release
	dir string
	env []string
}

func newWorkstation(r *release) *workstation {
	r.t.Helper()
	bin, err := filepath.Abs("../../bin")
	if err != nil {
		r.t.Fatal(err)
	}
	w := &workstation{release: r, dir: r.t.TempDir()}
	config := filepath.Join(w.dir, "config")
	if err := os.WriteFile(config, []byte(r.kubectl("config", "view", "--flatten", "--minify")), 0o600); err != nil {
		r.t.Fatal(err)
	}
	w.env = append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "KUBECONFIG="+config, "NS="+r.name, "SHELL=/bin/sh")
	w.expect(0, `set -- $(kubectl config view -o jsonpath='{.clusters[0].name} {.users[0].name}') &&
		kubectl config set-context here --cluster $1 --user $2 --namespace $NS &&
		kubectl config set-context elsewhere --cluster $1 --user $2 --namespace kube-public &&
		kubectl config use-context here`, "")
	return w
}

func (w *workstation) command(script string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	w.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, "sh", "-c", script)
	cmd.Dir, cmd.Env, cmd.SysProcAttr = w.dir, w.env, &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	return cmd
}

// try returns an error unless script exits with status and its output matches pattern.
func (w *workstation) try(status int, script, pattern string) (string, error) {
	cmd := w.command(script)
	out, _ := cmd.CombinedOutput()
	if got := cmd.ProcessState.ExitCode(); got != status || !regexp.MustCompile(pattern).Match(out) {
		return "", fmt.Errorf("%s: exit status %d, want %d and %q:\n%s", script, got, status, pattern, out)
	}
	return string(out), nil
}

func (w *workstation) expect(status int, script, pattern string) string {
	w.t.Helper()
	out, err := w.try(status, script, pattern)
	if err != nil {
		w.t.Error(err)
	} else {
		w.t.Logf("$ %s\n%s", script, out)
	}
	return out
}

func (w *workstation) eventually(status int, script, pattern string) {
	w.t.Helper()
	w.waitFor(script, func() error {
		_, err := w.try(status, script, pattern)
		return err
	})
}

// interact starts script, calls respond when it has printed text, and returns its exit status and further output.
func (w *workstation) interact(script, text string, respond func(stdin io.Writer, pid int) error) (int, string) {
	w.t.Helper()
	cmd := w.command("exec " + script + " 2>&1")
	stdin, err1 := cmd.StdinPipe()
	stdout, err2 := cmd.StdoutPipe()
	w.must("", errors.Join(err1, err2, cmd.Start()))
	output := bufio.NewReader(stdout)
	for seen := ""; !strings.HasSuffix(seen, text); {
		c, _, err := output.ReadRune()
		if err != nil {
			w.t.Fatalf("%s did not print %q:\n%s", script, text, seen)
		}
		seen += string(c)
	}
	w.must("", respond(stdin, cmd.Process.Pid))
	rest, _ := io.ReadAll(output)
	_ = cmd.Wait() // the caller checks the status
	return cmd.ProcessState.ExitCode(), string(rest)
}

// typing returns a response for interact.
func typing(keys string) func(io.Writer, int) error {
	return func(stdin io.Writer, _ int) error {
		_, err := io.WriteString(stdin, keys)
		return err
	}
}

func TestKubePlugin_AdministersCluster(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "plugin")
	w := newWorkstation(r)
	w.expect(0, "KUBECONFIG=/nonexistent kubectl pgha --help", "Examples:\n  kubectl pgha list")
	w.expect(1, "kubectl pgha list", "found no pgha cluster in the namespace of the context")
	notes := r.install("replicas: 2\nbackup: /backups/pgbackrest\n" + withoutEtcd + withoutProxy + backupValues)
	r.waitHealthy(2)
	old := r.primary()

	w.expect(0, regexp.MustCompile(`kubectl pgha .*list\n`).FindString(notes), old.Name+" .*Leader")
	w.expect(0, "kubectl pgha why", "(?s)pg-pgha-0.*pg-pgha-1")
	w.expect(1, "kubectl pgha list --context elsewhere", "found no pgha cluster")
	w.expect(0, "kubectl pgha --context elsewhere -n $NS list -o json 2>/dev/null", `^[\[{]`)
	w.expect(0, "KUBECONFIG=/nonexistent kubectl pgha list --kubeconfig config", old.Name)
	w.expect(1, "kubectl pgha list --context typo", "typo")
	w.expect(2, "kubectl pgha why --last 0", "^pghactl: error: --last needs a positive number\n$")
	w.expect(1, "kubectl pgha switchover --candidate typo --force", "typo")
	w.expect(1, "kubectl pgha list --pod typo", "one of: pg-pgha-")

	w.eventually(0, "kubectl pgha backup list", "full")
	w.eventually(0, "kubectl pgha backup now --type incremental", "") // the first backup may still be finishing
	w.expect(0, "kubectl pgha switchover --force", "")
	r.waitForNewPrimary(old)
	user := r.kubectl("auth", "whoami", "--output", "jsonpath={.status.userInfo.username}")
	w.expect(0, "kubectl pgha history", "(?i)switchover")
	w.expect(0, "kubectl pgha history -o json", `"claimed_user": "kubernetes:`+user)
	w.expect(0, "echo 'SELECT pg_is_in_recovery()' | kubectl pgha psql -- -At", "^f\n$")
	w.expect(3, "echo 'SELECT 1/0' | kubectl pgha psql -- -v ON_ERROR_STOP=1", "division by zero")
	w.expect(0, "kubectl pgha report && tar -tzf pgha-report-*.tar.gz", "(?s)list.txt.*members/pg-pgha-1/")
	w.expect(0, "echo 'postgresql: {parameters: {work_mem: 7MB}}' >p.yml && kubectl pgha edit-config --apply p.yml --force", "7MB")

	w.checkTerminalAndInterrupt()
	w.checkRights()
	w.checkSecondCluster()
	w.checkOutage()
}

func (w *workstation) checkTerminalAndInterrupt() {
	t := w.t
	w.expect(1, "kubectl pgha reload", "not a terminal")
	if status, out := w.interact("script -qec 'kubectl pgha reload' /dev/null", "[y/N]", typing("y\r")); status != 0 {
		t.Errorf("a confirmed reload exited with %d:\n%s", status, out)
	}
	if status, out := w.interact("script -qec 'kubectl pgha psql' /dev/null", "postgres=#", typing("\\q\r")); status != 0 {
		t.Errorf("an interactive psql exited with %d:\n%s", status, out)
	}
	const watch = "kubectl pgha list --watch 1.25"
	if status, out := w.interact("script -qec '"+watch+"' /dev/null", "Leader", typing("\x03")); status != 0 {
		t.Errorf("Ctrl-C ended a watch with %d:\n%s", status, out)
	}
	// The host sees the processes of all pods.
	const inPod = `pgrep -f '^/usr/lib/pgha/pghactl list --watch=1.25'`
	w.interact(watch, "Leader", func(_ io.Writer, pid int) error {
		w.expect(0, inPod, "")
		return syscall.Kill(-pid, syscall.SIGINT)
	})
	w.eventually(1, inPod, "")
}

// checkRights grants the documented rights one by one.
func (w *workstation) checkRights() {
	w.expect(0, `kubectl create serviceaccount dba && kubectl config set-credentials dba --token $(kubectl create token dba) &&
		kubectl config set-context dba --user dba --namespace $NS --cluster $(kubectl config view -o jsonpath='{.clusters[0].name}')`, "")
	for i, right := range [][2]string{{"list", "statefulsets"}, {"list", "pods"}, {"get", "pods"}, {"create", "pods/exec"}} {
		w.eventually(1, "kubectl pgha list --context dba", fmt.Sprintf("cannot %s resource %q", right[0], right[1]))
		name := fmt.Sprint("dba-", i)
		w.kubectl("create", "role", name, "--verb", right[0], "--resource", right[1])
		w.kubectl("create", "rolebinding", name, "--role", name, "--serviceaccount", w.name+":dba")
	}
	w.eventually(0, "kubectl pgha list --context dba", "Leader")
}

// The second cluster has no pods, and must still prevent an implicit choice.
func (w *workstation) checkSecondCluster() {
	w.must(w.tryHelm("shutdown: true\n"+withoutEtcd+withoutProxy,
		"install", "other", chartDir, "--values", "testdata/kube/image.yaml", "--values", "-"))
	w.expect(2, "kubectl pgha list", "one of: other-pgha, pg-pgha")
	w.expect(1, "kubectl pgha list --cluster typo", `no cluster "typo"`)
	w.expect(1, "kubectl pgha list --cluster other", "no member of cluster other-pgha is running")
	w.expect(0, "kubectl pgha list --cluster pg-pgha", "Leader")
	w.expect(0, "kubectl pgha list --cluster pg", "Leader")
}

// checkOutage freezes the first pod while it is the leader of a paused cluster, so that no member replaces it.
func (w *workstation) checkOutage() {
	const plugin = "kubectl pgha --context elsewhere -n $NS --cluster pg "
	first := w.pod(fullName + "-0")
	w.waitHealthy(2)
	if w.primary().Name != first.Name {
		w.expect(0, plugin+"switchover --force", "")
		w.waitHealthy(2)
	}
	w.expect(0, plugin+"pause --wait", "")
	resume := w.freeze(first)
	defer resume()
	w.eventually(1, plugin+"psql -- -c ''", "could not find the primary")
	w.expect(1, plugin+"psql", "--pod NAME")
	w.expect(0, plugin+"psql --pod pg-pgha-1 -- -Atc 'SELECT pg_is_in_recovery()'", "^t\n$")
	w.expect(0, plugin+"list", "kubectl pgha --context elsewhere -n "+w.name+" --cluster pg\\s")
	w.expect(0, plugin+"why", "pg-pgha-1")
}
