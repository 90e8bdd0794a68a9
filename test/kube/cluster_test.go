//go:build kube

package kube_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// waitTimeout is generous because the tests also run on loaded machines.
const waitTimeout = 5 * time.Minute

// kubeScript controls the nodes of the test cluster.
const kubeScript = "../../tools/kube.sh"

// apiServer is a minimal Kubernetes API client. The tests poll with it, because starting kubectl is expensive.
type apiServer struct {
	url, token string
	ca         []byte
	http       *http.Client
}

// loadAPIServer reads the kubeconfig that tools/kube.sh wrote.
var loadAPIServer = sync.OnceValues(func() (*apiServer, error) {
	state := os.Getenv("PGHA_KUBE_STATE")
	if state == "" {
		return nil, fmt.Errorf("no test cluster: use `make kube`, or `go test -exec '%s enter'`", kubeScript)
	}
	text, err := os.ReadFile(filepath.Join(state, "kubeconfig"))
	if err != nil {
		return nil, err
	}
	var config struct {
		Clusters []struct{ Cluster map[string]string }
		Users    []struct{ User map[string]string }
	}
	if err := yaml.Unmarshal(text, &config); err != nil {
		return nil, err
	}
	s := &apiServer{url: config.Clusters[0].Cluster["server"], token: config.Users[0].User["token"]}
	if s.ca, err = os.ReadFile(config.Clusters[0].Cluster["certificate-authority"]); err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(s.ca)
	s.http = &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	return s, nil
})

// request returns the status code and body of the response. A PATCH is a merge patch.
func (s *apiServer) request(token, method, path, body string) (int, []byte, error) {
	req, err := http.NewRequest(method, s.url+path, strings.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	req.Header.Set("Authorization", "Bearer "+token)
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := s.http.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return resp.StatusCode, b, err
}

// get decodes the object at path into out.
func (s *apiServer) get(path string, out any) error {
	code, body, err := s.request(s.token, http.MethodGet, path, "")
	if err != nil {
		return err
	}
	if code != http.StatusOK {
		return fmt.Errorf("GET %s: %d %s", path, code, body)
	}
	return json.Unmarshal(body, out)
}

// namespace is the Kubernetes namespace of one test. It enforces the "restricted" Pod Security Standard.
type namespace struct {
	t    *testing.T
	api  *apiServer
	name string
}

func newNamespace(t *testing.T, name string) *namespace {
	t.Helper()
	api, err := loadAPIServer()
	if err != nil {
		t.Fatal(err)
	}
	// The suffix allows repeated runs on one cluster.
	n := &namespace{t: t, api: api, name: name + "-" + strconv.FormatInt(time.Now().Unix()%1e6, 36)}
	n.apply(`{apiVersion: v1, kind: Namespace, metadata: {name: ` + n.name + `,
		labels: {pod-security.kubernetes.io/enforce: restricted}}}`)
	t.Cleanup(func() {
		if t.Failed() {
			n.logState()
		}
		// Skip the graceful shutdown, which would compete with the next test for CPU.
		_, _ = n.tryKubectl("delete", "statefulset", "--all", "--wait=false")
		_, _ = n.tryKubectl("delete", "pod", "--all", "--grace-period=1", "--wait=false")
		_, _ = n.tryKubectl("delete", "namespace", n.name, "--wait=false")
	})
	return n
}

// logState logs the pods, their recent output and the warning Events.
func (n *namespace) logState() {
	for _, args := range [][]string{
		{"get", "pods", "-o", "wide", "-L", "role,serves"},
		{"get", "events", "--field-selector", "type=Warning"},
		{"logs", "--selector", "app.kubernetes.io/instance=pg", "--all-containers", "--prefix", "--tail=25", "--ignore-errors"},
	} {
		out, err := n.tryKubectl(args...)
		n.t.Logf("kubectl %s: %v\n%s", args[0], err, out)
	}
}

func (n *namespace) must(out string, err error) string {
	n.t.Helper()
	if err != nil {
		n.t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

func (n *namespace) run(stdin, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*waitTimeout)
	defer cancel()
	return command(ctx, stdin, program, args...)
}

func (n *namespace) tryKubectl(args ...string) (string, error) {
	return n.run("", "kubectl", append([]string{"--namespace", n.name}, args...)...)
}

func (n *namespace) kubectl(args ...string) string {
	n.t.Helper()
	return n.must(n.tryKubectl(args...))
}

// apply creates or updates objects that are written in YAML's flow style.
func (n *namespace) apply(manifest string) {
	n.t.Helper()
	manifest = "---\n" + strings.ReplaceAll(manifest, "\t", " ")
	n.must(n.run(manifest, "kubectl", "--namespace", n.name, "apply", "--validate=false", "--filename", "-"))
}

// tryHelm runs helm with values on its standard input.
func (n *namespace) tryHelm(values string, args ...string) (string, error) {
	return n.run(values, "helm", append(args, "--namespace", n.name)...)
}

// path returns the API path of a core resource in the namespace.
func (n *namespace) path(resource string) string {
	return "/api/v1/namespaces/" + n.name + "/" + resource
}

func (n *namespace) get(resource string, out any) {
	n.t.Helper()
	if err := n.api.get(n.path(resource), out); err != nil {
		n.t.Fatal(err)
	}
}

// pods returns the pods of a chart component, sorted by name. An empty component selects all of the release's pods.
func (n *namespace) pods(component string) []corev1.Pod {
	n.t.Helper()
	selector := "app.kubernetes.io/instance=pg"
	if component != "" {
		selector += ",app.kubernetes.io/component=" + component
	}
	var list corev1.PodList
	n.get("pods?labelSelector="+selector, &list)
	return list.Items
}

func (n *namespace) pod(name string) *corev1.Pod {
	n.t.Helper()
	var p corev1.Pod
	n.get("pods/"+name, &p)
	return &p
}

// waitFor polls check until it returns nil.
func (n *namespace) waitFor(description string, check func() error) {
	n.t.Helper()
	var err error
	for deadline := time.Now().Add(waitTimeout); time.Now().Before(deadline); time.Sleep(500 * time.Millisecond) {
		if err = check(); err == nil {
			return
		}
	}
	n.t.Fatalf("timed out waiting for %s: %v", description, err)
}

// waitForEvent waits for a warning Event of the named object whose message contains text.
func (n *namespace) waitForEvent(object, text string) {
	n.t.Helper()
	n.waitFor(fmt.Sprintf("an Event of %s with %q", object, text), func() error {
		var events corev1.EventList
		n.get("events?fieldSelector=type=Warning,involvedObject.name="+object, &events)
		for _, e := range events.Items {
			if strings.Contains(e.Message, text) {
				return nil
			}
		}
		return fmt.Errorf("found %d other Events", len(events.Items))
	})
}

// onNode runs a command on the node of a pod.
func (n *namespace) onNode(p *corev1.Pod, args ...string) {
	n.t.Helper()
	n.must(n.run("", kubeScript, append([]string{"exec", nodeNumber(p)}, args...)...))
}

func nodeNumber(p *corev1.Pod) string { return strings.TrimPrefix(p.Spec.NodeName, "node") }

// containerID returns the ID of the pod's main container, or "" if that container is not running.
func containerID(p *corev1.Pod) string {
	for _, s := range p.Status.ContainerStatuses {
		if s.Name == p.Spec.Containers[0].Name && s.State.Running != nil {
			return strings.TrimPrefix(s.ContainerID, "containerd://")
		}
	}
	return ""
}

// readySince returns the time at which a pod became ready, or the zero time if it is not ready.
func readySince(p *corev1.Pod) time.Time {
	for _, c := range p.Status.Conditions {
		if c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue {
			return c.LastTransitionTime.Time
		}
	}
	return time.Time{}
}

// initPIDs caches the results of initPID by container ID.
var initPIDs sync.Map

// initPID returns the host's process ID of PID 1 in the pod's main container.
func initPID(p *corev1.Pod) (int, error) {
	id := containerID(p)
	if id == "" {
		return 0, fmt.Errorf("pod %s is not running", p.Name)
	}
	inContainer := func(pid int) bool {
		cgroups, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
		return strings.Contains(string(cgroups), id)
	}
	if pid, ok := initPIDs.Load(id); ok && inContainer(pid.(int)) {
		return pid.(int), nil
	}
	for _, pid := range processes() {
		if !inContainer(pid) {
			continue
		}
		if ids := statusField(pid, "NSpid"); len(ids) > 0 && ids[len(ids)-1] == "1" {
			initPIDs.Store(id, pid)
			return pid, nil
		}
	}
	return 0, fmt.Errorf("pod %s has no process", p.Name)
}

func processes() (pids []int) {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// statusField returns the values of a line in /proc/PID/status, or nil if the process has exited.
func statusField(pid int, name string) []string {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "\n"+name+":")
	line, _, _ := strings.Cut(rest, "\n")
	return strings.Fields(line)
}

// dialFunc has the signature of net.Dialer.DialContext.
type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// dialFrom returns a dialer whose connections originate in the pod's network namespace, so that kube-proxy and
// NetworkPolicies treat them as that pod's traffic. Addresses must be numeric.
func dialFrom(p *corev1.Pod) dialFunc {
	return func(ctx context.Context, network, address string) (conn net.Conn, err error) {
		pid, err := initPID(p)
		if err != nil {
			return nil, err
		}
		netns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
		if err != nil {
			return nil, err
		}
		defer netns.Close()
		var wg sync.WaitGroup
		wg.Go(func() {
			runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
			if err = unix.Setns(int(netns.Fd()), unix.CLONE_NEWNET); err == nil {
				conn, err = (&net.Dialer{}).DialContext(ctx, network, address)
			}
		})
		wg.Wait()
		return conn, err
	}
}

// localRequest sends an HTTP request to a port inside a pod and decodes the JSON response into out.
func localRequest(p *corev1.Pod, method, url, body string, out any) error {
	transport := &http.Transport{DialContext: dialFrom(p), DisableKeepAlives: true}
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := (&http.Client{Timeout: 5 * time.Second, Transport: transport}).Do(req)
	if err != nil {
		return fmt.Errorf("pod %s: %w", p.Name, err)
	}
	defer resp.Body.Close()
	return json.NewDecoder(resp.Body).Decode(out)
}
