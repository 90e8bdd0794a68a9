//go:build kube

package kube_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/pgha/pgha/internal/command/convert"
)

// The operator's tests are not parallel, because they share the operator and one of them stops it.

const (
	operatorNamespace = "pgha-operator"
	waitFlag          = "--timeout=8m"
)

// installOperator applies the operator's manifest as the guide does. The operator stays on the cluster.
func installOperator(t *testing.T) *namespace {
	t.Helper()
	api, err := loadAPIServer()
	if err != nil {
		t.Fatal(err)
	}
	n := &namespace{t: t, api: api, name: operatorNamespace}
	n.apply(`{apiVersion: v1, kind: Namespace, metadata: {name: ` + n.name + `, labels: {pod-security.kubernetes.io/enforce: restricted}}}`)
	manifest := n.must(n.tryHelm(`{image: {repository: localhost/pgha-operator, tag: latest},
  clusterImage: {repository: localhost/pgha, tag: latest}, tolerations: [{key: clients}], nodeSelector: {kubernetes.io/hostname: node4}}`,
		"template", "operator", operatorChartDir, "--values", "-"))
	n.must(n.run(manifest, "kubectl", "apply", "--filename", "-"))
	n.kubectl("rollout", "status", "deployment/pgha-operator", waitFlag)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(n.tryKubectl("logs", "deployment/pgha-operator", "--tail=40"))
			t.Log(n.tryKubectl("get", "pgha", "--all-namespaces", "--output=jsonpath={.items[*].status}"))
		}
	})
	return n
}

// applyResource is like applySpec, and deletes the resource when the test ends.
func (r *release) applyResource(name string, files ...string) {
	r.t.Helper()
	r.applySpec(name, files...)
	r.t.Cleanup(func() { _, _ = r.tryKubectl("delete", "pgha", name, "--wait=false") }) // or it would restore the pods
}

// applySpec applies a PghaCluster whose spec consists of values files, of which later ones take precedence.
func (r *release) applySpec(name string, files ...string) {
	r.t.Helper()
	spec := map[string]any{}
	for _, file := range files {
		var values map[string]any
		r.must("", yaml.Unmarshal([]byte(file), &values))
		mergeValues(spec, values)
	}
	text, err := json.Marshal((&convert.Result{Release: name, Values: spec}).Resource())
	r.must("", err)
	r.must(r.run(string(text), "kubectl", "--namespace", r.name, "apply", "--filename", "-"))
}

func mergeValues(into, from map[string]any) {
	for key, value := range from {
		target, both := into[key].(map[string]any)
		if source, ok := value.(map[string]any); ok && both {
			mergeValues(target, source)
		} else {
			into[key] = value
		}
	}
}

func (r *release) waitReady(name string) {
	r.t.Helper()
	r.kubectl("wait", "pgha/"+name, "--for=condition=Ready", waitFlag)
}

func (r *release) resourceStatus(path string) string {
	r.t.Helper()
	return r.kubectl("get", "pgha/pg", "--output=jsonpath={.status"+path+"}")
}

// request sets an annotation as a user who has only the role pgha-operate, and waits for the outcome.
func (r *release) request(action, id, state string, arguments ...string) (message string) {
	r.t.Helper()
	r.apply(`{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: on-call},
		roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pgha-operate}, subjects: [{kind: User, name: on-call}]}`)
	r.kubectl(append([]string{"--as=on-call", "annotate", "--overwrite", "pgha/pg", "pgha/" + action + "=" + id}, arguments...)...)
	result := fmt.Sprintf(`.requests[?(@.id==%q)]`, id)
	r.kubectl("--as=on-call", "wait", "pgha/pg", "--for=jsonpath={.status"+result+".finished}=true", "--timeout=4m")
	message = r.resourceStatus(result + ".message")
	if got := r.resourceStatus(result + ".state"); got != state {
		r.t.Fatalf("the request %s is %s, want %s: %s", action, got, state, message)
	}
	return message
}

// resourceEvents returns the messages of the resource's Events with a reason.
func (r *release) resourceEvents(reason string) (messages []string) {
	r.t.Helper()
	var events corev1.EventList
	r.get("events?fieldSelector=involvedObject.kind=PghaCluster,reason="+reason, &events)
	for _, e := range events.Items {
		messages = append(messages, e.Message)
	}
	return messages
}

func (r *release) waitForResourceEvent(reason, text string) {
	r.t.Helper()
	r.waitFor("the Event "+reason, func() error {
		if all := r.resourceEvents(reason); !slices.ContainsFunc(all, func(m string) bool { return strings.Contains(m, text) }) {
			return fmt.Errorf("none of %q contains %q", all, text)
		}
		return nil
	})
}

// podIDs maps the name of each pod to its UID.
func (r *release) podIDs(component string) map[string]string {
	ids := map[string]string{}
	for _, p := range r.pods(component) {
		ids[p.Name] = string(p.UID)
	}
	return ids
}

func TestKubeOperator_IsNoPartOfFailover(t *testing.T) {
	operator, r := installOperator(t), newRelease(t, "operator")
	r.applyResource("pg", readFile(t, chartDir+"/profiles/laptop.yaml"),
		"{roles: [{name: shop, password: generate}], databases: [{name: orders, owner: shop}]}")
	r.waitReady("pg")
	// A declared role can log in as soon as kubectl wait returns.
	r.must("", r.tryLogin(fullName+"-primary", login{"shop", "orders", fullName + "-role-shop", "password", "true"}))
	table := r.kubectl("get", "pgha")
	if !regexp.MustCompile(`\npg +Ready +` + r.primary().Name + ` +3/3 +\d+\.\d+ `).MatchString(table) {
		t.Errorf("kubectl get pgha:\n%s", table)
	}
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.waitForEtcd(3)
	r.waitForQuorumMode()
	pods := r.podIDs("")

	if message := r.request("backup", "b1", "Failed"); !strings.Contains(message, "no backup repository") {
		t.Errorf("a backup without a repository: %s", message)
	}
	candidate := fullName + "-0"
	if r.primary().Name == candidate {
		candidate = fullName + "-1"
	}
	r.request("switchover", "s1", "Succeeded", "pgha/switchover-candidate="+candidate)
	r.waitForResourceEvent("Switchover", candidate+" promoted")
	r.waitHealthy(3)

	w.measure("primary frozen, with the operator", r.freezePrimary)
	r.waitForResourceEvent("Failover", r.primary().Name+" promoted")
	operator.kubectl("delete", "deployment", "pgha-operator", "--cascade=foreground")
	w.measure("primary frozen, without the operator", r.freezePrimary)

	installOperator(t)
	r.waitForResourceEvent("Failover", r.primary().Name+" promoted")
	r.kubectl("wait", "pgha/pg", "--for=jsonpath={.status.leader}="+r.primary().Name, waitFlag)
	r.waitReady("pg")
	if after := r.podIDs(""); !maps.Equal(pods, after) {
		t.Errorf("pods were replaced: %v, then %v", pods, after)
	}
	if history := r.must(r.exec(r.primary(), "pghactl", "history", "-o", "json")); strings.Count(history, `"requester": "pgha-operator`) != 1 {
		t.Errorf("the switchover did not happen exactly once:\n%s", history)
	}

	r.kubectl("scale", "pgha/pg", "--current-replicas=3", "--replicas=4")
	r.kubectl("wait", "pgha/pg", "--for=jsonpath={.status.members}=4/4", waitFlag)
	r.kubectl("wait", "pgha/pg", "--for=jsonpath={.status.replicas}=4", waitFlag)
	if names := r.kubectl("get", "pods", "--output=name", "--selector", r.resourceStatus(".selector")); len(strings.Fields(names)) != 4 {
		t.Errorf("status.selector matches %s", names)
	}
	w.verify()
}

func TestKubeOperator_ReportsOutageBeforeKubernetesDoes(t *testing.T) {
	nightly(t)
	installOperator(t)
	r := newRelease(t, "outage")
	r.applyResource("pg", readFile(t, chartDir+"/profiles/laptop.yaml"), withoutEtcd, withoutProxy) // the guide's example
	r.waitReady("pg")
	primary := r.primary()
	nodes := []string{nodeNumber(primary)}
	for _, p := range r.pods("member") {
		if !slices.Contains(nodes, nodeNumber(&p)) {
			nodes = append(nodes, nodeNumber(&p))
		}
	}
	defer r.waitReady("pg") // after the nodes have started, so that the next test can use them
	// The primary's node goes last, so that no standby can take over or report the loss.
	var cut time.Time
	for _, node := range slices.Backward(nodes) {
		cut = time.Now()
		r.must(r.run("", kubeScript, "off", node))
		defer func() { r.must(r.run("", kubeScript, "on", node)) }()
	}
	r.kubectl("wait", "pgha/pg", `--for=jsonpath={.status.conditions[?(@.type=="Ready")].reason}=NoHeartbeat`, "--timeout=2m")
	t.Logf("the status followed after %.1f s:\n%s", time.Since(cut).Seconds(), r.kubectl("get", "pgha"))
	if readySince(r.pod(primary.Name)).IsZero() {
		t.Error("Kubernetes noticed the outage first")
	}
}

func TestKubeOperator_RestoresRestartsAndDeletes(t *testing.T) {
	nightly(t)
	installMonitoring(t) // no other test makes the operator create and delete PodMonitors
	installOperator(t)
	r := newRelease(t, "requests")
	apply := func(values string) {
		r.applyResource("pg", readFile(t, chartDir+"/profiles/laptop.yaml"), backupValues, addMonitoring,
			"backup: /backups/pgbackrest", values)
	}
	rows := func() string { return r.must(r.psql(r.primary(), "SELECT count(*) FROM orders")) }
	apply("")
	r.waitReady("pg")
	r.waitForResourceEvent("BackupSucceeded", "")
	r.request("backup", "b1", "Succeeded", "pgha/backup-type=incremental")
	r.waitForBackupList(fullBackup + `_\S+I`)
	t.Log("\n" + r.kubectl("get", "pgha"))

	for _, query := range []string{"CREATE TABLE orders AS SELECT 1", "SELECT pg_create_restore_point('before')", "DELETE FROM orders"} {
		r.must(r.psql(r.primary(), query))
	}
	r.request("accept-restore", "too-early", "Failed")
	for _, step := range []struct{ action, rows string }{{"abandon", "0"}, {"accept", "1"}} {
		apply("restore: {id: " + step.action + ", to_name: before, accept: false}")
		r.kubectl("wait", "pgha/pg", "--for=jsonpath={.status.restore.state}=ready", waitFlag)
		r.request(step.action+"-restore", step.action, "Succeeded")
		r.waitForResourceEvent("Restore", step.action+"ed")
		r.waitReady("pg")
		if got := rows(); got != step.rows {
			t.Fatalf("%s rows after the request to %s the restore", got, step.action)
		}
	}

	before := r.podIDs("member")
	r.request("restart", "r1", "Succeeded")
	for name, id := range r.podIDs("member") {
		if before[name] == id {
			t.Errorf("%s was not restarted", name)
		}
	}

	r.kubectl("delete", "pgha/pg", waitFlag)
	apply("deletionPolicy: Delete")
	r.waitReady("pg")
	if got := rows(); got != "1" {
		t.Errorf("%s rows after the resource was created again", got)
	}
	r.kubectl("delete", "pgha/pg", waitFlag)
	r.waitFor("an empty namespace", func() error {
		if left := r.kubectl("get", "statefulset,service,pvc,secret,podmonitor", "--output=name"); left != "" {
			return fmt.Errorf("left: %s", left)
		}
		return nil
	})
}
