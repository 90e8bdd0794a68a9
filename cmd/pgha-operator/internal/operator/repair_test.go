package operator

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/yaml"
)

func TestStuckPods_SparesWhatMayWork(t *testing.T) {
	now := time.Now()
	// pod returns a pod that a node took ten minutes ago. Its container "backup" has failed.
	pod := func(revision, component, main, rest string) (p corev1.Pod) {
		text := fmt.Sprintf(`{metadata: {labels: {controller-revision-hash: %s, %s: %s}},
  spec: {nodeName: a, containers: [{name: main}, {name: backup}]},
  status: {containerStatuses: [{name: backup, restartCount: 9, state: {terminated: {}}}, {name: main, %s}], %s}}`,
			revision, componentLabel, component, main, rest)
		at := func(ago time.Duration) string { return now.Add(-ago).UTC().Format(`"` + time.RFC3339 + `"`) }
		text = strings.NewReplacer("EARLY", at(10*time.Minute), "LATER", at(5*time.Minute), "NOW", at(0)).Replace(text)
		if err := yaml.Unmarshal([]byte(text), &p); err != nil {
			t.Fatal(err)
		}
		return p
	}
	const (
		runs     = "state: {running: {startedAt: EARLY}}"
		creating = "state: {waiting: {reason: ContainerCreating}}"
		noImage  = "state: {waiting: {reason: ImagePullBackOff}}"
		backOff  = "state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {}}"
		unready  = `conditions: [{type: ContainersReady, status: "False", lastTransitionTime: %s}]`
		early    = "startTime: EARLY"
	)
	unscheduled := pod("old", "member", "", "")
	unscheduled.Spec.NodeName, unscheduled.Status = "", corev1.PodStatus{}
	for name, tt := range map[string]struct {
		pod corev1.Pod
		// Whether it is replaced if the pods of the new template run, and if they do not.
		stuck, despiteDoubt bool
	}{
		"no node":          {unscheduled, true, true},
		"no image":         {pod("old", "member", noImage, "startTime: NOW"), true, true},
		"no volume":        {pod("old", "member", creating, early), true, true},
		"starting":         {pod("old", "member", creating, "startTime: NOW"), false, false},
		"current":          {pod("new", "member", noImage, early), false, false},
		"crash loop":       {pod("old", "member", backOff+", restartCount: 2", early), true, false},
		"one crash":        {pod("old", "member", backOff+", restartCount: 0", early), false, false},
		"node rebooted":    {pod("old", "member", creating+", restartCount: 5", early), false, false},
		"recovering":       {pod("old", "member", runs+", restartCount: 5", fmt.Sprintf(unready, "EARLY")), false, false},
		"etcd serves":      {pod("old", "etcd", runs, `conditions: [{type: ContainersReady, status: "True"}]`), false, false},
		"etcd lost quorum": {pod("old", "etcd", runs, fmt.Sprintf(unready, "LATER")), false, false},
		"etcd is joining":  {pod("old", "etcd", "state: {running: {startedAt: NOW}}", fmt.Sprintf(unready, "EARLY")), false, false},
		"etcd cannot join": {pod("old", "etcd", runs, fmt.Sprintf(unready, "EARLY")), true, false},
	} {
		for other, want := range map[string]bool{runs: tt.stuck, noImage: tt.despiteDoubt} {
			got := stuckPods([]corev1.Pod{tt.pod, pod("new", "member", other, early)}, "new", now)
			if len(got) > 1 || (len(got) == 1) != want {
				t.Errorf("%s, next to a new pod with %s: %d pods are stuck", name, other, len(got))
			}
		}
	}
	ready := pod("old", "etcd", runs, `conditions: [{type: Ready, status: "True"}]`)
	if len(stuckPods([]corev1.Pod{pod("old", "etcd", runs, fmt.Sprintf(unready, "EARLY")), ready}, "new", now)) > 0 {
		t.Error("an etcd pod is stuck although there is a quorum")
	}
}

func TestStuckPods_IgnoresAnInjectedContainer(t *testing.T) {
	f := newFixture(t)
	f.create("{}")
	set := f.members()
	p := &corev1.Pod{}
	f.must(convert(f.object(fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: pg-pgha-0,
  ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: pg-pgha, uid: %q, controller: true}]},
  spec: {nodeName: a, containers: [{name: mesh, image: a}, {name: postgres, image: a}]}}`, set.UID)).Object, p))
	f.must(f.api.Create(t.Context(), p))
	failing := corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "CrashLoopBackOff"}}
	for name, want := range map[string]int{"mesh": 0, "postgres": 1} {
		pods, err := f.operator.readPods(t.Context(), set)
		if f.must(err); len(pods) != 1 {
			t.Fatalf("got %d pods", len(pods))
		}
		pods[0].Status.ContainerStatuses = []corev1.ContainerStatus{{Name: name, RestartCount: 2, State: failing}}
		if got := len(stuckPods(pods, "new", time.Now())); got != want {
			t.Errorf("container %s crashes: %d pods are stuck, want %d", name, got, want)
		}
	}
}

// addPendingClaims creates the missing claims of the first pod of each StatefulSet, as Kubernetes would.
func (f *fixture) addPendingClaims() {
	f.t.Helper()
	var sets appsv1.StatefulSetList
	f.must(f.api.List(f.t.Context(), &sets, client.InNamespace(f.namespace)))
	for _, set := range sets.Items {
		for _, claim := range set.Spec.VolumeClaimTemplates {
			claim.Name, claim.Namespace = claim.Name+"-"+set.Name+"-0", f.namespace
			maps.Copy(claim.Labels, set.Spec.Selector.MatchLabels)
			f.must(client.IgnoreAlreadyExists(f.api.Create(f.t.Context(), &claim)))
		}
	}
}

func (f *fixture) claim(name string) *corev1.PersistentVolumeClaim {
	f.t.Helper()
	var claim corev1.PersistentVolumeClaim
	f.must(f.api.Get(f.t.Context(), client.ObjectKey{Namespace: f.namespace, Name: name}, &claim))
	return &claim
}

func (f *fixture) patchClaim(name, patch string) {
	f.t.Helper()
	f.must(f.api.Patch(f.t.Context(), f.claim(name), client.RawPatch(types.MergePatchType, []byte(patch))))
}

func TestClaims_AreCorrectedUntilBound(t *testing.T) {
	const wrong = "size: 5Gi, storageClass: typo, accessModes: [ReadWriteMany]"
	for name, spec := range map[string]string{
		"data-pg-pgha-0":      "{persistence: {%s}}",
		"wal-pg-pgha-0":       "{walPersistence: {enabled: true, %s}}",
		"data-pg-pgha-etcd-0": "{etcd: {persistence: {%s}}}",
		"pg-pgha-backups":     "{backupStorage: {volume: {enabled: true, %s}}}",
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			values := func(volume string) string { return fmt.Sprintf(spec, volume) }
			want := func(s status, volume string) {
				t.Helper()
				f.wantStalled(s, "")
				f.addPendingClaims()
				got := f.claim(name).Spec
				class := "null"
				if got.StorageClassName != nil {
					class = *got.StorageClassName
				}
				if text := fmt.Sprintf("size: %s, storageClass: %s, accessModes: %s",
					got.Resources.Requests.Storage(), class, got.AccessModes); text != volume {
					t.Fatalf("the claim has %s, want %s", text, volume)
				}
			}
			want(f.create(values(wrong)), wrong)
			f.delete()
			volume := strings.Replace(wrong, "typo", "other", 1)
			want(f.create(values(volume)), volume)
			for _, change := range [][2]string{{"5Gi", "6Gi"}, {"6Gi", "4Gi"}, {"Many", "Once"}, {"other", "null"}} {
				volume = strings.Replace(volume, change[0], change[1], 1)
				want(f.patch("spec: "+values(volume)), volume)
			}

			f.patchClaim(name, `{"spec":{"volumeName":"v"}}`)
			bound := f.claim(name).UID
			f.wantStalled(f.patch("spec: "+values(strings.Replace(volume, "Once", "Many", 1))), "accessModes")
			f.delete()
			f.create(values(wrong))
			if claim := f.claim(name); claim.UID != bound || claim.DeletionTimestamp != nil {
				t.Error("a claim with a volume was deleted")
			}
		})
	}
}

func TestClaims_WaitingForDataAreKept(t *testing.T) {
	f := newFixture(t)
	const labels = "{app.kubernetes.io/instance: pg, app.kubernetes.io/component: member, pgha/cluster: pg-pgha, " +
		"pgha/instance-set: main}"
	claims := []struct{ labels, spec string }{
		{labels, "dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: s}"},
		{labels, "selector: {matchLabels: {a: b}}"},
		{"{}", "storageClassName: mine"},
	}
	for i, c := range claims {
		f.must(f.api.Create(t.Context(), f.object(fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolumeClaim,
  metadata: {name: data-pg-pgha-%d, labels: %s},
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, %s}}`, i, c.labels, c.spec))))
	}
	f.wantStalled(f.create("{}"), "")
	for i := range claims {
		if name := fmt.Sprint("data-pg-pgha-", i); f.claim(name).DeletionTimestamp != nil {
			t.Errorf("%s was deleted", name)
		}
	}
}

func TestStatus_NamesTheMissingVolume(t *testing.T) {
	f := newFixture(t)
	f.create("{persistence: {storageClass: typo}, tls: {existingSecret: absent}}")
	f.addPendingClaims()
	template := f.members().Spec.Template
	p := &corev1.Pod{ObjectMeta: template.ObjectMeta, Spec: template.Spec}
	p.Name, p.Namespace = "pg-pgha-0", f.namespace
	source := corev1.VolumeSource{PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: "data-pg-pgha-0"}}
	p.Spec.Volumes = append([]corev1.Volume{{Name: "data", VolumeSource: source}}, p.Spec.Volumes...)
	f.must(f.api.Create(t.Context(), p))
	want := func(text string) {
		t.Helper()
		c := meta.FindStatusCondition(f.reconcile().Conditions, conditionReady)
		if c.Status != metav1.ConditionFalse || !strings.Contains(c.Message, text) {
			t.Errorf("got %+v, want %q", c, text)
		}
	}
	want(`claim data-pg-pgha-0 has no volume (StorageClass "typo"`)
	f.patchClaim("data-pg-pgha-0", `{"spec":{"volumeName":"v"}}`)
	want("pod pg-pgha-0 needs Secret absent, which does not exist")
}
