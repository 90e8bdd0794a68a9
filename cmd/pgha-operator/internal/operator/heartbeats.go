package operator

import (
	"context"
	"maps"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/workqueue"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/event"
	"sigs.k8s.io/controller-runtime/pkg/handler"

	"github.com/pgha/pgha/internal/api/kube/report"
)

// heartbeatTimeout is how long the status of a leader counts after its last heartbeat. Kubernetes needs almost a minute
// to mark the pods of a lost node.
const heartbeatTimeout = 8 * time.Second

// heartbeats times the changes of report.HeartbeatAnnotation with this process's clock, so the nodes' clocks do not
// matter. The zero value is ready for use.
type heartbeats struct {
	mu   sync.Mutex
	pods map[types.UID]heartbeat
}

type heartbeat struct {
	value    string
	deadline time.Time
	timer    *time.Timer
}

// overdue reports whether a pod has stopped sending heartbeats. It is false for an agent that has never sent one.
func (h *heartbeats) overdue(pod *corev1.Pod) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	last, found := h.pods[pod.UID]
	return found && !time.Now().Before(last.deadline)
}

// record notes the heartbeat of a pod, and calls wake when the result of overdue changes. An empty value forgets
// the pod.
func (h *heartbeats) record(pod types.UID, value string, wake func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	last, found := h.pods[pod]
	if value == last.value {
		return
	}
	if found && !last.timer.Stop() {
		wake()
	}
	delete(h.pods, pod)
	if value == "" {
		return
	}
	if h.pods == nil {
		h.pods = map[types.UID]heartbeat{}
	}
	h.pods[pod] = heartbeat{value, time.Now().Add(heartbeatTimeout), time.AfterFunc(heartbeatTimeout, wake)}
}

// handler reconciles the resource of a pod after each event except a punctual heartbeat, and when one is overdue.
func (h *heartbeats) handler(owner func(client.Object) ctrl.Request) handler.Funcs {
	type queue = workqueue.TypedRateLimitingInterface[ctrl.Request]
	record := func(pod client.Object, q queue) {
		request := owner(pod)
		h.record(pod.GetUID(), pod.GetAnnotations()[report.HeartbeatAnnotation], func() { q.Add(request) })
	}
	return handler.Funcs{
		CreateFunc: func(_ context.Context, e event.CreateEvent, q queue) {
			record(e.Object, q)
			q.Add(owner(e.Object))
		},
		UpdateFunc: func(_ context.Context, e event.UpdateEvent, q queue) {
			record(e.ObjectNew, q)
			if !equality.Semantic.DeepEqual(withoutHeartbeat(e.ObjectOld), withoutHeartbeat(e.ObjectNew)) {
				q.Add(owner(e.ObjectNew))
			}
		},
		DeleteFunc: func(_ context.Context, e event.DeleteEvent, q queue) {
			h.record(e.Object.GetUID(), "", func() {})
			q.Add(owner(e.Object))
		},
	}
}

func withoutHeartbeat(o client.Object) corev1.Pod {
	pod := *o.(*corev1.Pod)
	pod.ResourceVersion, pod.Annotations = "", maps.Clone(pod.Annotations)
	delete(pod.Annotations, report.HeartbeatAnnotation)
	return pod
}
