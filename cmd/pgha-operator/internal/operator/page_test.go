package operator

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pgha/pgha/internal/api/kube/report"
)

// The page of clusters is part of pghactl. This test runs it with kubectl, on the status that the operator writes.
func TestUI_ListsTheClustersThatTheUserMayList(t *testing.T) {
	dir := t.TempDir()
	pghactl, plugin := filepath.Join(dir, "pghactl"), filepath.Join(dir, "kubectl-pgha")
	if out, err := exec.Command("go", "build", "-C", root, "-o", pghactl, "./cmd/pghactl").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	ready, starting, refused, stopped, unseen := newFixture(t), newFixture(t), newFixture(t), newFixture(t), newFixture(t)
	f := ready
	f.must(os.Symlink(pghactl, plugin))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	ready.create("{podAnnotations: {note: hunter2}}")
	ready.reportReady()
	starting.create("{}")
	refused.create("{replicas: 9}")
	stopped.create("{shutdown: true}")
	f.must(f.api.Create(t.Context(), unseen.resource("{}")))

	address := f.startUI("", pghactl, "ui")
	_, text := f.getPage(address)
	for in, want := range map[*fixture]string{
		ready: `Ready all is well pg-pgha-1 3/3 3 h ago kubectl --kubeconfig \S+ -n ` + ready.namespace +
			" port-forward sts/pg-pgha 8008",
		starting: `Progressing .* – 0/3 none kubectl`,
		refused:  `NotApplied .*replicas.* none$`,
		stopped:  `Stopped spec.shutdown is true .* none$`,
		unseen:   `Pending the operator has not processed`,
	} {
		if !regexp.MustCompile("(?m)^pg in "+in.namespace+" "+want).MatchString(text) || strings.Contains(text, "hunter2") {
			t.Errorf("want %q in namespace %s, and nothing of the spec:\n%s", want, in.namespace, text)
		}
	}
	withoutToken, _, _ := strings.Cut(address, "?")
	for _, other := range []string{withoutToken, address + "x", withoutToken + "/../static/"} {
		if code, text := f.getPage(other); code != http.StatusUnauthorized || strings.Contains(text, f.namespace) {
			t.Errorf("%s: got status %d: %s", other, code, text)
		}
	}

	binding := f.object(`{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: reader},
		roleRef: {kind: ClusterRole, name: pgha-operate}, subjects: [{kind: User, name: reader}]}`)
	f.must(f.api.Create(t.Context(), binding))
	for _, user := range []string{"reader", "system:serviceaccount:" + f.namespace + ":pg-pgha"} {
		out, err := f.uiCommand(user, "kubectl", "pgha", "ui").CombinedOutput()
		if err == nil || !strings.Contains(string(out), "forbidden") || !strings.Contains(string(out), "-n") {
			t.Errorf("%s must not list all namespaces: %v: %s", user, err, out)
		}
	}
	address = f.startUI("reader", "kubectl", "pgha", "ui", "-n", f.namespace)
	if _, text = f.getPage(address); strings.Count(text, "\npg in ") != 1 || !strings.Contains(text, "all is well") {
		t.Errorf("want only the cluster in %s:\n%s", f.namespace, text)
	}
	f.must(f.api.Delete(t.Context(), binding))
	err := wait.PollUntilContextTimeout(t.Context(), time.Second, waitTimeout, true, func(context.Context) (bool, error) {
		_, text = f.getPage(address)
		return strings.Contains(text, "forbidden") && !strings.Contains(text, "all is well"), nil
	})
	if err != nil {
		t.Errorf("after the right was revoked, want its error in place of the clusters:\n%s", text)
	}
}

// reportReady writes the status of a healthy cluster, which would need nodes.
func (f *fixture) reportReady() {
	f.t.Helper()
	resource := f.resource("{}")
	f.must(f.api.Get(f.t.Context(), client.ObjectKeyFromObject(resource), resource))
	c, err := decode(resource)
	f.must(err)
	before := c.status
	c.status.Members = "3/3"
	c.status.Cluster = report.Cluster{Leader: "pg-pgha-1", LastBackup: time.Now().Add(-3 * time.Hour)}
	c.setConditions(health{reason: "Ready", message: "all is well", ready: true})
	f.must(f.operator.writeStatus(f.t.Context(), c, before))
}

// uiCommand returns a command with the kubeconfig of a user, or of the administrator if user is empty.
func (f *fixture) uiCommand(user string, words ...string) *exec.Cmd {
	f.t.Helper()
	dir, c := f.t.TempDir(), adminConfig
	f.must(clientcmd.WriteToFile(clientcmdapi.Config{
		Clusters: map[string]*clientcmdapi.Cluster{"c": {Server: c.Host, CertificateAuthorityData: c.CAData}},
		AuthInfos: map[string]*clientcmdapi.AuthInfo{
			"c": {ClientCertificateData: c.CertData, ClientKeyData: c.KeyData, Impersonate: user},
		},
		Contexts: map[string]*clientcmdapi.Context{"c": {Cluster: "c", AuthInfo: "c"}}, CurrentContext: "c",
	}, dir+"/config"))
	ctx, cancel := context.WithTimeout(context.Background(), 5*waitTimeout)
	f.t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, words[0], append(words[1:], "--kubeconfig", dir+"/config")...)
	cmd.Env = append(os.Environ(), "KUBECACHEDIR="+dir)
	return cmd
}

// startUI starts a command that serves the page, and returns the address that it prints.
func (f *fixture) startUI(user string, words ...string) string {
	f.t.Helper()
	cmd := f.uiCommand(user, words...)
	cmd.Stderr = f.t.Output()
	stdout, err := cmd.StdoutPipe()
	f.must(err)
	f.must(cmd.Start())
	f.t.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		if err := cmd.Wait(); err != nil {
			f.t.Errorf("%q: %v", words, err)
		}
	})
	line, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil || !strings.HasPrefix(line, "http://127.0.0.1:") {
		f.t.Fatalf("%q printed %q: %v", words, line, err)
	}
	return strings.TrimSpace(line)
}

// getPage returns the status code and the text of a page, with one line for each row of its table.
func (f *fixture) getPage(address string) (code int, text string) {
	f.t.Helper()
	response, err := http.Get(address)
	f.must(err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	f.must(err)
	var lines strings.Builder
	for _, row := range regexp.MustCompile(`</?tr>`).Split(string(body), -1) {
		fmt.Fprintln(&lines, strings.Join(strings.Fields(regexp.MustCompile(`<[^>]*>`).ReplaceAllString(row, " ")), " "))
	}
	return response.StatusCode, lines.String()
}
