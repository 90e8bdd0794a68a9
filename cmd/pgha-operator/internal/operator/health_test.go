package operator

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/pgha/pgha/internal/api/kube/report"
)

// healthyCluster returns a cluster of two members, whose leader is pg-0.
func healthyCluster() (*cluster, *observation) {
	set := appsv1.StatefulSet{Spec: appsv1.StatefulSetSpec{Replicas: new(int32(2))}}
	set.Name, set.Labels = "pg", map[string]string{componentLabel: "member"}
	set.Status = appsv1.StatefulSetStatus{Replicas: 2, UpdatedReplicas: 2, ReadyReplicas: 2, UpdateRevision: "1"}
	o := &observation{status: report.Status{Epoch: 1, Writable: true, Healthy: []string{"pg-0", "pg-1"}}}
	o.status.Leader = "pg-0"
	for i := range 2 {
		p := corev1.Pod{Status: corev1.PodStatus{
			Conditions: []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}},
		}}
		p.Status.Phase = corev1.PodRunning
		p.Name, p.GenerateName = fmt.Sprint("pg-", i), "pg-"
		p.Labels = map[string]string{appsv1.ControllerRevisionHashLabelKey: "1", componentLabel: "member"}
		o.pods = append(o.pods, p)
	}
	return &cluster{sets: []appsv1.StatefulSet{set}, values: map[string]any{}}, o
}

// addProxies adds three proxies, of which two are ready.
func addProxies(c *cluster) {
	set := appsv1.StatefulSet{Spec: appsv1.StatefulSetSpec{Replicas: new(int32(3))}}
	set.Name, set.Labels = "pg-proxy", map[string]string{componentLabel: "proxy"}
	set.Status = appsv1.StatefulSetStatus{Replicas: 2, UpdatedReplicas: 2, ReadyReplicas: 2}
	c.sets = append(c.sets, set)
}

func TestAssess_Conditions(t *testing.T) {
	imageMissing := []corev1.ContainerStatus{
		{State: corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: "ImagePullBackOff"}}},
	}
	for name, tt := range map[string]struct {
		change func(*cluster, *observation)
		// The reasons in a settled cluster, and after a change of the spec.
		settled, changing string
	}{
		"healthy":   {func(*cluster, *observation) {}, "Ready", "Ready"},
		"no status": {func(_ *cluster, o *observation) { o.status = report.Status{} }, "NoLeader", "Progressing"},
		"standby stopped": {func(_ *cluster, o *observation) {
			o.status.Healthy = o.status.Healthy[:1]
		}, "MemberNotReady", "Progressing"},
		"pod missing":     {func(_ *cluster, o *observation) { o.pods = o.pods[:1] }, "MemberNotReady", "Progressing"},
		"lagging standby": {func(_ *cluster, o *observation) { o.pods[1].Status.Conditions = nil }, "Ready", "Ready"},
		"proxy down":      {func(c *cluster, _ *observation) { addProxies(c) }, "PodNotReady", "Progressing"},
		"autoscaling": {func(c *cluster, _ *observation) {
			addProxies(c)
			c.values["proxy"] = map[string]any{"maxReplicas": 4.0}
		}, "Ready", "Ready"},
		"critical problem": {func(_ *cluster, o *observation) {
			o.status.Critical = "disk full"
		}, "Problem", "Progressing"},
		"no endpoint": {func(_ *cluster, o *observation) { o.unserved = "pg" }, "NoEndpoint", "Progressing"},
		"no Service": {func(c *cluster, _ *observation) {
			c.missing = []string{"Service pg"}
		}, "ObjectMissing", "ObjectMissing"},
		"old settings": {func(_ *cluster, o *observation) { o.config = "new" }, "Progressing", "Progressing"},
		"pending restart": {func(_ *cluster, o *observation) {
			o.status.Pending = "restart"
		}, "Progressing", "Progressing"},
		"refused settings": {func(_ *cluster, o *observation) {
			o.status.Pending, o.status.Refused = "not applied", "locks out the standbys"
		}, "Refused", "Refused"},
		"refusal of older settings": {func(_ *cluster, o *observation) {
			o.config, o.status.Refused = "new", "locks out the standbys"
		}, "Progressing", "Progressing"},
		"unobserved spec": {func(c *cluster, _ *observation) { c.sets[0].Generation++ }, "Progressing", "Progressing"},
		"surplus pod": {func(c *cluster, _ *observation) {
			c.sets[0].Status.Replicas++
		}, "Progressing", "Progressing"},
		"wrong image": {func(_ *cluster, o *observation) {
			o.pods[1].Status.ContainerStatuses = imageMissing
		}, "PodFailing", "PodFailing"},
		"shutting down": {func(c *cluster, _ *observation) { c.values["shutdown"] = true }, "Stopping", "Stopping"},
		"rolling update": {func(c *cluster, o *observation) {
			c.sets[0].Status.UpdateRevision = "2"
			c.sets[0].Status.UpdatedReplicas = 0
			o.pods = o.pods[:1]
		}, "Progressing", "Progressing"},
	} {
		c, o := healthyCluster()
		tt.change(c, o)
		for changing, want := range map[bool]string{false: tt.settled, true: tt.changing} {
			if h := o.assess(c, changing); h.reason != want || h.ready == (h.progressing || h.degraded || h.stalled) ||
				h.stalled != (want == "Refused") || h.stalled && h.progressing {
				t.Errorf("%s, changing=%t: got %+v, want %s", name, changing, h, want)
			}
		}
	}
}

func TestBestStatus_SilenceIsNoProofOfLostLeader(t *testing.T) {
	c, o := healthyCluster()
	for i, tt := range []struct {
		status report.Status
		want   string
	}{
		{report.Status{Epoch: 1, Writable: true}, "NoHeartbeat"},
		{report.Status{Epoch: 1}, "NoLeader"}, // a standby has seen the lease expire
	} {
		text, _ := json.Marshal(tt.status)
		o.pods[i].Annotations = map[string]string{report.StatusAnnotation: string(text)}
		o.status, o.silent = bestStatus(o.pods, func(*corev1.Pod) bool { return true })
		if h := o.assess(c, false); h.reason != tt.want || h.ready {
			t.Errorf("got %+v, want %s", h, tt.want)
		}
	}
}

func TestBestStatus_IgnoresFormerLeaders(t *testing.T) {
	_, o := healthyCluster()
	publish := func(pod int, epoch uint64, leader string) {
		text, _ := json.Marshal(report.Status{
			Epoch: epoch, Writable: leader != "", Cluster: report.Cluster{Leader: leader},
		})
		o.pods[pod].Annotations = map[string]string{report.StatusAnnotation: string(text)}
	}
	want := func(situation, leader string) {
		t.Helper()
		if got, _ := bestStatus(o.pods, new(heartbeats).overdue); got.Leader != leader {
			t.Errorf("%s: got the leader %q, want %q", situation, got.Leader, leader)
		}
	}
	publish(0, 1, "")
	publish(1, 1, "pg-1")
	want("an isolated standby", "pg-1")
	publish(0, 1, "pg-0")
	publish(1, 2, "pg-1")
	want("a frozen former leader", "pg-1")
	o.pods[1].Annotations, o.pods[0].Status.Conditions = nil, nil
	want("a lost leader", "")
}

func TestAssess_RefusalHidesNoFault(t *testing.T) {
	c, o := healthyCluster()
	o.status.Refused, o.status.Healthy = "work_mem", o.status.Healthy[:1]
	if h := o.assess(c, false); !h.stalled || !h.degraded || !strings.Contains(h.message, "pg-1") {
		t.Errorf("got %+v", h)
	}
}
