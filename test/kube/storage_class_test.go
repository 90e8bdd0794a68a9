//go:build kube

package kube_test

import (
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// classMove runs the commands of the guide's section "Move to another StorageClass".
type classMove struct {
	*loopStorage
	recreate, replace, switchOver string
}

func newClassMove(t *testing.T, name string) *classMove {
	t.Helper()
	m := &classMove{loopStorage: newParallelRelease(t, name).newLoopStorage()}
	_, section, _ := strings.Cut(readFile(t, "../../docs/how-to/kubernetes.md"), "\n## Move to another StorageClass\n")
	section, _, _ = strings.Cut(section, "\n## ")
	blocks := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1)
	if len(blocks) != 3 {
		t.Fatalf("the section has %d code blocks", len(blocks))
	}
	m.recreate, m.replace, m.switchOver = blocks[0][1], blocks[1][1], blocks[2][1]
	return m
}

// shell runs commands of the guide, after replacing each old string with its new one.
func (m *classMove) shell(script string, oldNew ...string) (string, error) {
	prelude := fmt.Sprintf(`kubectl() { command kubectl -n %s "$@"; }; helm() { command helm -n %[1]s "$@"; }
		pghactl() { kubectl exec service/pg-pgha-primary -- pghactl "$@"; }; `, m.name)
	return m.run("", "bash", "-eu", "-c", prelude+strings.NewReplacer(oldNew...).Replace(script))
}

// changeClass checks that Helm refuses values and names the guide, and then applies them as the guide does.
func (m *classMove) changeClass(values string) {
	m.t.Helper()
	pods := m.podIDs("")
	files := strings.Join(append(m.valuesFiles, m.writeValues(values)), ",")
	if _, err := m.tryHelm("", "upgrade", "pg", chartDir, "--values", files); err == nil ||
		!strings.Contains(err.Error(), `follow "Move to another StorageClass"`) {
		m.t.Fatalf("an ordinary upgrade returned the error %v", err)
	}
	m.must(m.shell(m.recreate, "deploy/helm/pgha", chartDir, "values.yaml", files))
	for _, set := range strings.Fields(m.kubectl("get", "statefulsets", "--output", "name")) {
		m.kubectl("wait", set, "--timeout=2m", "--for=jsonpath={.status.updatedReplicas}="+
			m.kubectl("get", set, "--output", "jsonpath={.spec.replicas}"))
	}
	if now := m.podIDs(""); !maps.Equal(now, pods) {
		m.t.Errorf("pods were replaced: %v, were %v", now, pods)
	}
}

func (m *classMove) replaceVolumes(pod string) (string, error) {
	return m.shell(m.replace, "pod=pg-pgha-1", "pod="+pod)
}

// checkClasses checks that the release has the given number of claims, and that all have a volume of the new class.
func (m *classMove) checkClasses(want int) {
	m.t.Helper()
	var claims corev1.PersistentVolumeClaimList
	if m.get("persistentvolumeclaims", &claims); len(claims.Items) != want {
		m.t.Errorf("found %d claims, want %d", len(claims.Items), want)
	}
	for _, c := range claims.Items {
		if *c.Spec.StorageClassName != m.class || c.Spec.VolumeName != m.class+"-"+c.Name {
			m.t.Errorf("claim %s has the class %s and the volume %q", c.Name, *c.Spec.StorageClassName, c.Spec.VolumeName)
		}
	}
}

// The proxies have no volumes, so they are left out.
func TestKubeStorageClass_RunningClusterMoves(t *testing.T) {
	nightly(t)
	m := newClassMove(t, "class")
	const values = withoutProxy + "persistence: {storageClass: %q}\nwalPersistence: {enabled: true, storageClass: %[1]q}\n" +
		"etcd: {persistence: {storageClass: %[1]q}}"
	m.install(fmt.Sprintf(values, ""))
	w := m.startWriter(fullName+"-primary", defaultWriteTimeout)
	m.waitHealthy(3)
	m.add("data-"+fullName, 3, "2Gi")
	m.add("wal-"+fullName, 3, "5Gi")
	m.add("data-"+fullName+"-etcd", 3, "1Gi")
	m.changeClass(fmt.Sprintf(values, m.class))

	primary := m.primary()
	if _, err := m.replaceVolumes(primary.Name); err == nil || m.pod(primary.Name).UID != primary.UID {
		t.Fatalf("the command did not refuse the primary: %v", err)
	}
	logOutage := func(step string) {
		w.waitForWrites(20)
		longest, disconnects := w.outage()
		t.Logf("%s: %d ms without a write, %d disconnects", step, longest.Milliseconds(), len(disconnects))
	}
	logOutage("new StatefulSets")
	// Only the command's own checks wait for the previous pod.
	for _, p := range append(m.pods("member"), m.pods("etcd")...) {
		if p.Name != primary.Name {
			m.must(m.replaceVolumes(p.Name))
			logOutage(p.Name)
		}
	}
	m.kubectl("wait", "statefulset/"+fullName+"-etcd", "--timeout=5m", "--for=jsonpath={.status.readyReplicas}=3")
	m.must(m.shell(m.switchOver))
	m.waitForNewPrimary(primary)
	logOutage("switchover")
	m.must(m.replaceVolumes(primary.Name))
	m.waitHealthy(3)
	m.waitForEtcd(3)
	logOutage(primary.Name)
	w.verify()
	m.checkClasses(9)
}

func TestKubeStorageClass_SingleMemberMoves(t *testing.T) {
	nightly(t)
	m := newClassMove(t, "class-single")
	const first = fullName + "-0"
	values := func(members int, class string) string {
		return withoutEtcd + withoutProxy + fmt.Sprintf("replicas: %d\npersistence: {storageClass: %q}", members, class)
	}
	m.replace = regexp.MustCompile(".*statefulset/pg-pgha-etcd.*\n").ReplaceAllString(m.replace, "")
	m.install(values(1, ""))
	w := m.startWriter(fullName+"-primary", defaultWriteTimeout)
	m.add("data-"+fullName, 3, "2Gi")
	m.changeClass(values(1, m.class))

	// Values that leave out the store must be refused also while the pods have no StatefulSet.
	m.kubectl("delete", "statefulset", fullName, "--cascade=orphan")
	if _, err := m.tryHelm("", "upgrade", "pg", chartDir, "--reuse-values", "--set", "store.type=etcd"); err == nil ||
		!strings.Contains(err.Error(), "stop them first") {
		t.Fatalf("a change of the store returned the error %v", err)
	}
	m.install(values(3, m.class))
	m.waitHealthy(3)
	m.must(m.shell(m.switchOver))
	m.waitForNewPrimary(m.pod(first))
	m.must(m.replaceVolumes(first))
	m.waitHealthy(3)
	m.switchTo(first)
	m.install(values(1, m.class))
	m.waitHealthy(1)
	m.kubectl("delete", "pvc", "data-"+fullName+"-1", "data-"+fullName+"-2")
	w.waitForWrites(20)
	w.verify()
	m.checkClasses(1)
}
