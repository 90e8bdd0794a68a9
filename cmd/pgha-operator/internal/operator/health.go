package operator

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pgha/pgha/internal/feature/kube/report"
)

const (
	maxProblems = 10
	// maxReplicas is the limit of the resource's schema. `kubectl scale` could exceed it.
	maxReplicas = 100
)

// health is the state of a cluster, from which the conditions follow.
type health struct {
	reason, message                       string
	ready, progressing, degraded, stalled bool
}

// observation is what the pods report.
type observation struct {
	pods []corev1.Pod
	// status is the most authoritative one that a member has published. It is zero if there is none.
	status report.Status
	// config is the report.Checksum of the ConfigMap.
	config string
	// refused is why a pod could not be created, and unserved a Service without endpoints. Both may be empty.
	refused, unserved string
}

// bestStatus prefers the status of a leader that accepts writes, and then the newest epoch. A failed leader cannot
// withdraw its status, so that counts only while its pod is ready.
func bestStatus(pods []corev1.Pod) (best report.Status) {
	found := false
	for _, p := range pods {
		var s report.Status
		if json.Unmarshal([]byte(p.Annotations[report.StatusAnnotation]), &s) != nil || s.Leader != "" && !isReady(&p) {
			continue
		}
		if !found || s.Epoch > best.Epoch || s.Epoch == best.Epoch && s.Writable && !best.Writable {
			best, found = s, true
		}
	}
	return limited(best)
}

// limited bounds what a compromised member can make the operator store and report.
func limited(s report.Status) report.Status {
	var requests []report.Result
	for _, action := range agentActions() {
		if r := findRequest(s.Requests, action); r.ID != "" {
			requests = append(requests, r)
		}
	}
	s.Requests, s.Problems = requests, s.Problems[:min(len(s.Problems), maxProblems)]
	if time.Until(s.LastBackup) > time.Minute {
		s.LastBackup = time.Time{}
	}
	return s
}

func isReady(p *corev1.Pod) bool {
	return slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// members returns the names of the members that c should have, divided by whether they run and replicate. The readiness
// of their pods does not count, because it also fails during a burst of writes, and always with the tag nostream.
func (o observation) members(c *cluster) (healthy, others []string) {
	for _, set := range c.setsOf("member") {
		for i := range min(*set.Spec.Replicas, maxReplicas) {
			name := fmt.Sprintf("%s-%d", set.Name, i)
			running := slices.ContainsFunc(o.pods, func(p corev1.Pod) bool {
				return p.Name == name && p.Status.Phase == corev1.PodRunning && p.DeletionTimestamp == nil
			})
			if running && slices.Contains(o.status.Healthy, name) {
				healthy = append(healthy, name)
			} else {
				others = append(others, name)
			}
		}
	}
	return healthy, others
}

// assess returns the health of a cluster whose spec has been applied. changing is true from a change of the spec until
// the cluster is ready. A missing member is then expected; at other times it is a fault.
func (o observation) assess(c *cluster, changing bool) health {
	if c.values["shutdown"] == true {
		if len(o.pods) > 0 {
			return health{
				reason: "Stopping", message: "waiting for pod " + o.pods[0].Name + " to stop", progressing: true,
			}
		}
		return health{reason: "Stopped", message: "spec.shutdown is true", ready: true}
	}
	if message := c.describeMissing(); message != "" {
		return health{reason: "ObjectMissing", message: message, degraded: true, progressing: changing}
	}
	if o.refused != "" {
		return health{reason: "PodRefused", message: o.refused, degraded: true, progressing: changing}
	}
	if message := o.blockedPod(); message != "" {
		return health{reason: "PodFailing", message: message, degraded: true, progressing: changing}
	}
	rollout := ""
	for _, set := range c.sets {
		if !c.updated(&set) {
			rollout = fmt.Sprintf("%d of %d pods of StatefulSet %s are up to date",
				set.Status.UpdatedReplicas, *set.Spec.Replicas, set.Name)
		}
	}
	changing = changing || o.status.Pending != "" || o.replacingPods(c)
	reason, shortfall := o.shortfall(c)
	if reason != "" && !changing {
		return health{reason: reason, message: shortfall, degraded: true}
	}
	if message := cmp.Or(o.pendingSettings(), shortfall, rollout); message != "" {
		return health{reason: "Progressing", message: message, progressing: true}
	}
	return health{reason: "Ready", message: o.status.Headline, ready: true}
}

// updated reports whether a StatefulSet has exactly its pods, all from the current template.
func (c *cluster) updated(set *appsv1.StatefulSet) bool {
	s := set.Status
	counted := s.Replicas == *set.Spec.Replicas || c.autoscaled(set)
	return s.ObservedGeneration >= set.Generation && s.UpdatedReplicas == s.Replicas && counted
}

// autoscaled reports whether the number of a set's pods changes in normal operation.
func (c *cluster) autoscaled(set *appsv1.StatefulSet) bool {
	limit, _, _ := unstructured.NestedFloat64(c.values, "proxy", "maxReplicas")
	return set.Labels[componentLabel] == "proxy" && limit > 0
}

// replacingPods reports whether a rolling update is in progress, which `kubectl rollout restart` can also start.
func (o observation) replacingPods(c *cluster) bool {
	return slices.ContainsFunc(c.sets, func(set appsv1.StatefulSet) bool {
		return slices.ContainsFunc(o.pods, func(p corev1.Pod) bool {
			revision := p.Labels[appsv1.ControllerRevisionHashLabelKey]
			return p.GenerateName == set.Name+"-" && revision != set.Status.UpdateRevision
		})
	})
}

func (o observation) pendingSettings() string {
	if o.status.Writable && o.status.Config != o.config {
		return "waiting for the leader to load the new settings"
	}
	return o.status.Pending
}

// shortfall returns the most important way in which the cluster is not whole, or "".
func (o observation) shortfall(c *cluster) (reason, message string) {
	if !o.status.Writable {
		return "NoLeader", cmp.Or(o.status.Critical, "no member accepts writes")
	}
	if _, others := o.members(c); len(others) > 0 {
		message = "members that are not running or not replicating: " + strings.Join(others, ", ")
		if len(o.status.Problems) > 0 { // the most urgent incident, with its remedy
			message += "; " + o.status.Problems[0]
		}
		return "MemberNotReady", message
	}
	for _, set := range c.sets {
		enough := set.Status.ReadyReplicas >= *set.Spec.Replicas || c.autoscaled(&set) && set.Status.ReadyReplicas > 0
		if !enough && set.Labels[componentLabel] != "member" {
			return "PodNotReady", fmt.Sprintf("%d of %d pods of StatefulSet %s are ready",
				set.Status.ReadyReplicas, *set.Spec.Replicas, set.Name)
		}
	}
	if o.unserved != "" {
		return "NoEndpoint", "Service " + o.unserved + " has no endpoint"
	}
	if o.status.Critical != "" {
		return "Problem", o.status.Critical
	}
	return "", ""
}

// blockedPod describes a pod that is unlikely to start without help, or returns "".
func (o observation) blockedPod() string {
	blocking := []string{
		"ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull", "CrashLoopBackOff", "CreateContainerConfigError",
	}
	for _, p := range o.pods {
		for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
			w := s.State.Waiting
			// Other pods need the Secrets that the first member generates.
			early := w != nil && w.Reason == "CreateContainerConfigError" && p.Labels[componentLabel] != "member"
			if w != nil && slices.Contains(blocking, w.Reason) && !early {
				return fmt.Sprintf("container %s of pod %s: %s: %s", s.Name, p.Name, w.Reason, w.Message)
			}
		}
	}
	return ""
}
