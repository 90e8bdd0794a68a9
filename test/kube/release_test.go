//go:build kube

package kube_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// fullName is the name of the objects of release "pg".
const fullName = "pg-pgha"

// The default timeouts, for faults that must outlast them.
const (
	defaultTTL      = 30 * time.Second
	failoverTimeout = 3 * time.Second // the default
)

// Fragments of values files. A test installs the chart's defaults, and explains each value that is not its subject.
const (
	quorumMode   = "synchronousMode: quorum\n"
	asyncMode    = "synchronousMode: 'off'\n"
	singleMember = "replicas: 1\n"
	withoutEtcd  = "store: {type: kubernetes}\n"
	withoutProxy = "proxy: {enabled: false}\n"
	nextImage    = "image: {tag: next}\n"
)

// release is the Helm release "pg" in its own namespace, together with a client pod.
type release struct {
	*namespace
	// valuesFiles are passed to Helm before the values of each installation.
	valuesFiles []string
	// roleLabel and primaryValue are the values roleLabel.name and roleLabel.primary.
	roleLabel, primaryValue string
	// clientOptions are the timeouts of writers, as parameters of libpq.
	clientOptions url.Values
}

// newRelease prepares a release with the chart's default values. It requests a third of the cluster's CPU.
func newRelease(t *testing.T, name string) *release {
	t.Helper()
	r := &release{namespace: newNamespace(t, name), valuesFiles: []string{"testdata/kube/image.yaml"}}
	r.roleLabel, r.primaryValue = "role", "primary"
	r.startClient("client")
	return r
}

// startClient creates an idle pod for dialFrom. It runs on the tainted node, which no test drains or powers off.
func (n *namespace) startClient(name string) {
	n.t.Helper()
	n.waitFor("the default ServiceAccount", func() error {
		return n.api.get(n.path("serviceaccounts/default"), &corev1.ServiceAccount{})
	})
	n.apply(`{apiVersion: v1, kind: Pod, metadata: {name: ` + name + `}, spec: {
		nodeName: node4, terminationGracePeriodSeconds: 0,
		securityContext: {runAsNonRoot: true, runAsUser: 999, seccompProfile: {type: RuntimeDefault}},
		containers: [{name: client, image: "localhost/pause:1",
			securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]}}`)
}

// newParallelRelease marks the test as parallel and prepares a release with small resource requests, so that two
// fit on the cluster. Its layout and timeouts are the defaults.
func newParallelRelease(t *testing.T, name string) *release {
	t.Helper()
	t.Parallel()
	r := newRelease(t, name)
	r.valuesFiles = append(r.valuesFiles, chartDir+"/profiles/laptop.yaml")
	return r
}

// install installs or upgrades the release and returns Helm's output.
func (r *release) install(values string) string {
	r.t.Helper()
	return r.must(r.tryInstall(values))
}

func (r *release) tryInstall(values string) (string, error) {
	args := []string{"upgrade", "--install", "pg", chartDir}
	for _, file := range slices.Concat(r.valuesFiles, []string{"-"}) {
		args = append(args, "--values", file)
	}
	return r.tryHelm(values, args...)
}

// uninstall removes the release and waits until its pods are gone. No pod may need its whole grace period.
func (r *release) uninstall() {
	r.t.Helper()
	r.must(r.tryHelm("", "uninstall", "pg"))
	r.kubectl("wait", "--for=delete", "pod", "--selector", "app.kubernetes.io/instance=pg", "--timeout=120s")
}

// runNotes runs the kubectl commands in Helm's output that contain text.
func (r *release) runNotes(notes, text string) {
	r.t.Helper()
	found := false
	for line := range strings.Lines(notes) {
		if i := strings.Index(line, "kubectl "); i >= 0 && strings.Contains(line, text) {
			found = true
			r.must(r.run("", "sh", "-c", line[i:]))
		}
	}
	if !found {
		r.t.Fatalf("no command with %q in the notes:\n%s", text, notes)
	}
}

func (r *release) helmTest() {
	r.t.Helper()
	r.must(r.tryHelm("", "test", "pg"))
}

// exec runs a command in the pod's main container.
func (r *release) exec(p *corev1.Pod, args ...string) (string, error) {
	return r.tryKubectl(append([]string{"exec", p.Name, "--container", p.Spec.Containers[0].Name, "--"}, args...)...)
}

// psql runs a query as the superuser on one member.
func (r *release) psql(p *corev1.Pod, query string) (string, error) {
	out, err := r.exec(p, "psql", "--host", "/run/postgresql", "--username", "postgres", "-XAtqc", query)
	return strings.TrimSpace(out), err
}

// waitForQuorumMode waits until the primary applies synchronous replication. A standby on the primary's node takes no
// part in it if the other one is elsewhere.
func (r *release) waitForQuorumMode() {
	r.t.Helper()
	r.waitFor("synchronous replication", func() error {
		var status struct {
			Replication []struct {
				Name      string `json:"application_name"`
				SyncState string `json:"sync_state"`
			}
		}
		primary := r.primary()
		if err := localRequest(primary, http.MethodGet, "http://127.0.0.1:8008/patroni", "", &status); err != nil {
			return err
		}
		nodes := map[string]string{}
		for _, p := range r.pods("member") {
			nodes[p.Name] = p.Spec.NodeName
		}
		applied := len(status.Replication) == 2
		for i := 0; applied && i < 2; i++ {
			standby, other := status.Replication[i], status.Replication[1-i]
			shared := nodes[standby.Name] == primary.Spec.NodeName && nodes[other.Name] != primary.Spec.NodeName
			applied = (standby.SyncState == "quorum") != shared
		}
		if !applied {
			return fmt.Errorf("standbys: %+v", status.Replication)
		}
		return nil
	})
}

// waitHealthy waits until there is one primary and all other members stream from it. The state must hold for three
// seconds, because the cluster still appears healthy immediately after a fault.
func (r *release) waitHealthy(members int) {
	r.t.Helper()
	var since time.Time
	r.waitFor("a healthy cluster", func() error {
		if err := r.checkRoles(members); err != nil {
			since = time.Time{}
			return err
		}
		if since.IsZero() {
			since = time.Now()
		}
		if time.Since(since) < 3*time.Second {
			return errors.New("not stable yet")
		}
		return nil
	})
}

// checkRoles checks both the role labels and the state that each member reports.
func (r *release) checkRoles(members int) error {
	var labels, states []string
	for _, p := range r.pods("member") {
		if p.DeletionTimestamp != nil {
			return fmt.Errorf("%s is terminating", p.Name)
		}
		labels = append(labels, p.Labels[r.roleLabel])
		var cluster struct {
			Members []struct{ Name, Role, State string }
		}
		if err := localRequest(&p, http.MethodGet, "http://127.0.0.1:8008/cluster", "", &cluster); err != nil {
			return err
		}
		for _, m := range cluster.Members {
			switch {
			case m.Name != p.Name:
			case m.Role == "leader" && m.State == "running":
				states = append(states, "primary")
			default:
				states = append(states, m.State)
			}
		}
	}
	slices.Sort(labels)
	slices.Sort(states)
	if got := strings.Join(labels, " "); got != r.primaryValue+strings.Repeat(" replica", members-1) {
		return fmt.Errorf("role labels are %q", got)
	}
	if got := strings.Join(states, " "); got != "primary"+strings.Repeat(" streaming", members-1) {
		return fmt.Errorf("member states are %q", got)
	}
	return nil
}

// primary returns the pod that is labeled as the primary.
func (r *release) primary() (found *corev1.Pod) {
	r.t.Helper()
	r.waitFor("a primary", func() error {
		for _, p := range r.pods("member") {
			if p.Labels[r.roleLabel] == r.primaryValue {
				found = &p
				return nil
			}
		}
		return errors.New("no pod has the label")
	})
	return found
}

func (r *release) waitForNewPrimary(old *corev1.Pod) {
	r.t.Helper()
	r.waitFor("a new primary", func() error {
		if r.primary().Name == old.Name {
			return fmt.Errorf("%s is still the primary", old.Name)
		}
		return nil
	})
}

// waitForEtcd waits until etcd has the given number of pods and as many voters, all of which respond.
func (r *release) waitForEtcd(members int) {
	r.t.Helper()
	r.waitFor(fmt.Sprintf("%d etcd voters", members), func() error {
		if pods := r.pods("etcd"); len(pods) != members {
			return fmt.Errorf("found %d pods", len(pods))
		}
		out, err := r.exec(r.primary(), "pghactl", "member", "list", "-o", "json")
		if err != nil {
			return err
		}
		var list struct {
			Members []struct {
				Etcd       string
				Responding bool `json:"etcd_responding"`
			}
		}
		if err := json.Unmarshal([]byte(out), &list); err != nil {
			return err
		}
		var voters []bool
		for _, m := range list.Members {
			if m.Etcd == "voter" || m.Etcd == "leader" {
				voters = append(voters, m.Responding)
			}
		}
		if len(voters) != members || slices.Contains(voters, false) {
			return errors.New(out)
		}
		return nil
	})
}

func (r *release) pid(p *corev1.Pod) int {
	r.t.Helper()
	pid, err := initPID(p)
	if err != nil {
		r.t.Fatal(err)
	}
	return pid
}

// signal sends a signal to PID 1 of a pod. It comes from the host, so SIGKILL and SIGSTOP cannot be ignored.
func (r *release) signal(p *corev1.Pod, s syscall.Signal) {
	r.t.Helper()
	if err := syscall.Kill(r.pid(p), s); err != nil {
		r.t.Fatal(err)
	}
}

// freeze suspends all processes in the pod's main container until resume is called.
func (r *release) freeze(p *corev1.Pod) (resume func()) {
	r.t.Helper()
	r.onNode(p, "ctr", "--namespace", "k8s.io", "task", "pause", containerID(p))
	return func() { r.onNode(p, "ctr", "--namespace", "k8s.io", "task", "resume", containerID(p)) }
}

// isolate drops all packets from and to a pod until reconnect is called.
func (r *release) isolate(p *corev1.Pod) (reconnect func()) {
	r.t.Helper()
	iptables := func(rules string) {
		r.must(r.run("", "nsenter", "--target", strconv.Itoa(r.pid(p)), "--net", "sh", "-ec", rules))
	}
	iptables("iptables -A INPUT -i eth0 -j DROP; iptables -A OUTPUT -o eth0 -j DROP")
	return func() { iptables("iptables -F") }
}

// drainPrimary drains the primary's node and makes it schedulable again. It affects every release on the cluster.
func (r *release) drainPrimary() {
	r.t.Helper()
	old := r.primary()
	defer r.kubectl("uncordon", old.Spec.NodeName)
	r.kubectl("drain", old.Spec.NodeName, "--delete-emptydir-data", "--force", "--timeout", waitTimeout.String())
	r.waitForNewPrimary(old)
}

// loseVolume deletes a pod together with its data volume, and waits for its replacement.
func (r *release) loseVolume(name string) {
	r.t.Helper()
	old := r.pod(name)
	r.kubectl("delete", "pvc", "data-"+name, "--wait=false")
	r.kubectl("delete", "pod", name, "--wait=false")
	r.waitFor("a new "+name, func() error {
		var p corev1.Pod
		if err := r.api.get(r.path("pods/"+name), &p); err != nil {
			return err
		}
		if p.UID == old.UID || containerID(&p) == "" {
			return errors.New("not running")
		}
		return nil
	})
}

// dataDirectory identifies the data directory of a running member, across containers.
func (r *release) dataDirectory(p *corev1.Pod) os.FileInfo {
	r.t.Helper()
	dir, err := os.Stat(fmt.Sprintf("/proc/%d/root/var/lib/postgresql/data/pgdata", r.pid(p)))
	if err != nil {
		r.t.Fatal(err)
	}
	return dir
}

// postmasters returns the PostgreSQL servers that run on a data directory, in any container.
func postmasters(dataDirectory os.FileInfo) (pids []int) {
	parents := map[int]int{}
	for _, pid := range processes() {
		cwd, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", pid))
		if err != nil || !os.SameFile(cwd, dataDirectory) {
			continue
		}
		if parent := statusField(pid, "PPid"); len(parent) == 1 {
			parents[pid], _ = strconv.Atoi(parent[0])
		}
	}
	// Require a child, so that the backends of a postmaster that has just exited do not count as servers.
	for _, parent := range parents {
		if grandparent, ok := parents[parent]; ok && parents[grandparent] == 0 && !slices.Contains(pids, parent) {
			pids = append(pids, parent)
		}
	}
	return pids
}
