//go:build kube

package kube_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// TestSmoke is the short installation that `make kube-main` runs.
func TestSmoke(t *testing.T) {
	r := newRelease(t, "smoke")
	r.install(exporterOnly + "antiAffinity: required\n") // a standby in the primary's zone would not become a voter
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.waitHealthy(3)
	r.waitForEtcd(3)
	r.waitForQuorumMode()
	if out, err := r.psql(r.primary(), "SHOW session_preload_libraries"); err != nil || !strings.Contains(out, "pgha.so") {
		t.Errorf("sessions do not load pgha's module: %q, %v", out, err)
	}
	r.helmTest()
	r.waitForExporters()
	r.checkPoliciesAreEnforced()
	r.checkClosedToStrangers()
	w.measure("primary frozen", r.freezePrimary)
	w.verify()
}

// This test is not parallel, because draining a node and stopping the API server affect all releases.
func TestKubeDefaults_SurviveDrainAndAPIServerOutage(t *testing.T) {
	nightly(t)
	r := newRelease(t, "defaults")
	start := time.Now()
	r.install("")
	w := r.startWriter(fullName, defaultWriteTimeout)
	t.Logf("first write %.1f s after the installation", time.Since(start).Seconds())
	r.waitHealthy(3)
	r.waitForEtcd(3)
	r.checkAgentPermissions()
	if log := r.kubectl("logs", fullName+"-proxy-0", "--container", "haproxy"); strings.Contains(log, "(metrics/HTTP)") {
		t.Errorf("HAProxy logs its probes:\n%s", log)
	}
	r.waitForQuorumMode()
	w.measure("API server outage, primary killed", func() { r.failOverWithoutAPIServer(w) })
	w.measure("primary's node drained", r.drainPrimary)
	r.waitForEtcd(3)
	w.verify()
}

// checkPoliciesAreEnforced guards against a cluster on which the tests would pass with any NetworkPolicy.
func (r *release) checkPoliciesAreEnforced() {
	r.t.Helper()
	client, ip := r.pod("client"), r.primary().Status.PodIP
	if err := sendSSLRequest(dialFrom(client), ip+":5432", 10*time.Second); err != nil {
		r.t.Errorf("the client cannot reach PostgreSQL: %v", err)
	}
	if err := localRequest(client, "GET", "http://"+ip+":8008/patroni", "", new(any)); err == nil {
		r.t.Error("the client can reach the REST API, so NetworkPolicies are not enforced")
	}
}

// failOverWithoutAPIServer stops the API server, checks that no write fails, and then kills the primary. The outage
// lasts a whole leader lease before the kill, or PGHA_API_OUTAGE seconds if that is longer.
func (r *release) failOverWithoutAPIServer(w *writer) {
	r.t.Helper()
	old := r.primary()
	r.must(r.run("", kubeScript, "api-stop"))
	defer r.run("", kubeScript, "api-continue")
	seconds, _ := strconv.Atoi(os.Getenv("PGHA_API_OUTAGE"))
	ackedBefore, errorsBefore, _ := w.counts()
	time.Sleep(max(defaultTTL, time.Duration(seconds)*time.Second))
	acked, errorsAfter, err := w.counts()
	r.t.Logf("%d writes without an API server, %d errors", acked-ackedBefore, errorsAfter-errorsBefore)
	if errorsAfter > errorsBefore {
		r.t.Errorf("writes failed: %v", err)
	}
	r.signal(old, syscall.SIGKILL)
	r.waitFor("the old primary's sessions to fail", func() error {
		if _, n, _ := w.counts(); n < errorsAfter+sessions {
			return errors.New("still connected")
		}
		return nil
	})
	w.waitForWrites(20)
}

// TestSmoke covers a frozen primary.
func TestKubeFailover_SurvivesPodFaults(t *testing.T) {
	r := newParallelRelease(t, "faults")
	r.install("")
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.waitHealthy(3)
	r.waitForEtcd(3)
	r.waitForQuorumMode()
	for _, s := range []struct {
		name string
		run  func()
	}{
		{"primary's container killed", func() { r.signal(r.primary(), syscall.SIGKILL) }},
		{"primary isolated", func() {
			old := r.primary()
			defer r.isolate(old)()
			r.waitForNewPrimary(old)
		}},
		{"primary's pod deleted", func() {
			old := r.primary()
			r.kubectl("delete", "pod", old.Name, "--wait=false")
			r.waitForNewPrimary(old)
		}},
		{"primary's pod force-deleted", r.forceDeletePrimary},
		{"second container on the primary's volume", r.duplicatePrimary},
	} {
		w.measure(s.name, s.run)
	}
	w.verify()

	// A policy that hides the proxies from the agents must not go unreported.
	r.kubectl("patch", "networkpolicy", fullName+"-proxy", "--type=json", "--patch", `[{"op": "remove", "path": "/spec/ingress/1"}]`)
	r.waitForEvent(r.primary().Name, "port 7000")
}

func (r *release) freezePrimary() {
	r.t.Helper()
	old := r.primary()
	defer r.freeze(old)()
	r.waitForNewPrimary(old)
}

// forceDeletePrimary makes Kubernetes start a replacement pod without waiting for the old container to exit.
func (r *release) forceDeletePrimary() {
	r.t.Helper()
	old := r.primary()
	data := r.dataDirectory(old)
	r.kubectl("delete", "pod", old.Name, "--grace-period=0", "--force")
	r.waitFor("the replacement to rejoin", func() error {
		if pids := postmasters(data); len(pids) > 1 {
			r.t.Errorf("several servers run on one data directory: %v", pids)
		}
		return r.checkRoles(3)
	})
}

// duplicatePrimary runs a second container with the primary's name and volume. This is the state after a forced
// deletion when the old container keeps running.
func (r *release) duplicatePrimary() {
	r.t.Helper()
	primary := r.primary()
	data := r.dataDirectory(primary)
	before := postmasters(data)
	duplicate := corev1.Pod{
		TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
		ObjectMeta: metav1.ObjectMeta{Name: "duplicate", Labels: componentLabels("member")},
		Spec:       *primary.Spec.DeepCopy(),
	}
	duplicate.Spec.Subdomain = "" // no DNS record; the host name remains, because it selects the volume claim
	for i, e := range duplicate.Spec.Containers[0].Env {
		if e.Name == "PATRONI_NAME" {
			duplicate.Spec.Containers[0].Env[i] = corev1.EnvVar{Name: e.Name, Value: primary.Name}
		}
	}
	manifest, err := json.Marshal(duplicate)
	r.apply(r.must(string(manifest), err))
	r.waitFor("the duplicate to refuse to start", func() error {
		log, err := r.tryKubectl("logs", "duplicate", "--container", "postgres")
		if err != nil || !strings.Contains(log, "ERROR") {
			return fmt.Errorf("%w\n%s", err, log)
		}
		return nil
	})
	for range 30 { // long enough for a second server to start
		if pids := postmasters(data); len(pids) != 1 || len(before) != 1 || pids[0] != before[0] {
			r.t.Fatalf("servers on the data directory: %v, before: %v", pids, before)
		}
		time.Sleep(100 * time.Millisecond)
	}
	r.kubectl("delete", "pod", "duplicate", "--grace-period=5")
}

func TestKubeSingleMember_RestartsAndRefusesToReplaceLostData(t *testing.T) {
	nightly(t)
	r := newParallelRelease(t, "single")
	r.install(singleMember + "livenessProbe: {enabled: true}")
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.checkLivenessProbe(r.primary())

	r.kubectl("delete", "pod", r.primary().Name)
	r.waitHealthy(1)
	w.waitForWrites(20)
	w.verify()

	// After the only volume is lost, a new cluster is bootstrapped only on the operator's command.
	r.loseVolume(fullName + "-0")
	member := r.pod(fullName + "-0")
	r.waitFor("the hint to remove the cluster", func() error {
		if out, err := r.exec(member, "pghactl", "list"); err != nil || !strings.Contains(strings.Join(strings.Fields(out), " "), "pghactl remove CLUSTER") {
			return fmt.Errorf("pghactl list: %w\n%s", err, out)
		}
		return nil
	})
	r.must(r.exec(member, "pghactl", "remove", r.name+"."+fullName, "--force"))
	r.waitHealthy(1)
}

// checkLivenessProbe checks that the probe succeeds normally and fails while the fencer is stopped.
func (r *release) checkLivenessProbe(p *corev1.Pod) {
	r.t.Helper()
	probe := func() error {
		_, err := r.exec(p, p.Spec.Containers[0].LivenessProbe.Exec.Command...)
		return err
	}
	r.waitFor("the liveness probe to succeed", probe)
	r.signal(p, syscall.SIGSTOP)
	err := probe()
	r.signal(p, syscall.SIGCONT)
	if err == nil || !strings.Contains(err.Error(), "fencer") {
		r.t.Errorf("liveness probe with a stopped fencer: got %v, want an error about the fencer", err)
	}
}
