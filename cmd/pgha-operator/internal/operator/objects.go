package operator

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

const (
	// inventoryAnnotation on the main StatefulSet lists the objects that were applied with it, so that a missing one
	// is detected without rendering the spec, which may have become invalid.
	inventoryAnnotation = "pgha/objects"
	maxEvents           = 100
)

func inventory(objects []*unstructured.Unstructured) string {
	names := make([]string, len(objects))
	for i, o := range objects {
		names[i] = describe(o)
	}
	return strings.Join(names, ",")
}

// watched returns the kinds whose metadata is cached. The kinds for monitoring may not be installed, and StatefulSets
// are cached in full.
func (r rights) watched() (kinds []*metav1.PartialObjectMetadata) {
	for _, k := range r.Objects {
		if k.Monitoring == "" && k.Kind != "StatefulSet" {
			kinds = append(kinds,
				&metav1.PartialObjectMetadata{TypeMeta: metav1.TypeMeta{APIVersion: k.APIVersion, Kind: k.Kind}})
		}
	}
	return kinds
}

// readMissing sets c.missing to the applied objects that no longer exist.
func (r *reconciler) readMissing(ctx context.Context, c *cluster) error {
	c.missing = nil
	main := c.mainSet()
	if main == nil {
		if c.status.Name != "" {
			c.missing = []string{"StatefulSet " + c.status.Name}
		}
		return nil
	}
	kinds := r.rights.watched()
	for entry := range strings.SplitSeq(main.Annotations[inventoryAnnotation], ",") {
		kind, name, _ := strings.Cut(entry, " ")
		missing := kind == "StatefulSet" &&
			!slices.ContainsFunc(c.sets, func(set appsv1.StatefulSet) bool { return set.Name == name })
		if i := slices.IndexFunc(kinds, func(o *metav1.PartialObjectMetadata) bool { return o.Kind == kind }); i >= 0 {
			key := client.ObjectKey{Namespace: c.GetNamespace(), Name: name}
			err := r.cached(key.Namespace).Get(ctx, key, kinds[i].DeepCopy())
			if err != nil { // the cache may be behind
				err = r.api.Get(ctx, key, kinds[i].DeepCopy())
			}
			missing = apierrors.IsNotFound(err)
			if err != nil && !missing {
				return fmt.Errorf("could not read %s: %w", entry, err)
			}
		}
		if missing {
			c.missing = append(c.missing, entry)
		}
	}
	return nil
}

// describeMissing names the first missing objects, or returns "".
func (c *cluster) describeMissing() string {
	const shown = 5
	switch n := len(c.missing); {
	case n == 0:
		return ""
	case n == 1:
		return c.missing[0] + " is missing"
	case n > shown:
		return fmt.Sprintf("%s and %d more objects are missing", strings.Join(c.missing[:shown], ", "), n-shown)
	}
	return strings.Join(c.missing, ", ") + " are missing"
}

// unservedService returns a Service for applications that has no endpoint, or "".
func (r *reconciler) unservedService(ctx context.Context, c *cluster) (string, error) {
	names := []string{c.status.Name}
	for _, set := range c.setsOf("pooler") {
		names = append(names, set.Name)
	}
	ready := func(e discoveryv1.Endpoint) bool { return e.Conditions.Ready == nil || *e.Conditions.Ready }
	serves := func(s discoveryv1.EndpointSlice) bool { return slices.ContainsFunc(s.Endpoints, ready) }
	for _, name := range names {
		var list discoveryv1.EndpointSliceList
		selector := client.MatchingLabels{discoveryv1.LabelServiceName: name}
		err := r.cached(c.GetNamespace()).List(ctx, &list, client.InNamespace(c.GetNamespace()), selector)
		if err != nil {
			return "", fmt.Errorf("could not list the endpoints of Service %s: %w", name, err)
		}
		if !slices.ContainsFunc(list.Items, serves) {
			return name, nil
		}
	}
	return "", nil
}

// lacksPods reports whether a StatefulSet has not created all of its pods.
func lacksPods(set appsv1.StatefulSet) bool { return set.Status.Replicas < *set.Spec.Replicas }

// refusedPod describes why a StatefulSet could not create a pod or its claim, or returns "". Kubernetes reports that
// only in an Event.
func (r *reconciler) refusedPod(ctx context.Context, c *cluster, pods []corev1.Pod) (string, error) {
	for _, set := range c.sets {
		if !lacksPods(set) {
			continue
		}
		var events corev1.EventList
		selector := client.MatchingFields{"involvedObject.uid": string(set.UID), "reason": "FailedCreate"}
		err := r.api.List(ctx, &events, client.InNamespace(set.Namespace), selector, client.Limit(maxEvents))
		if err != nil {
			return "", fmt.Errorf("could not list the Events of StatefulSet %s: %w", set.Name, err)
		}
		if len(events.Items) == 0 {
			continue
		}
		last := slices.MaxFunc(events.Items, func(a, b corev1.Event) int {
			return a.LastTimestamp.Compare(b.LastTimestamp.Time)
		})
		// An Event outlasts its cause by an hour.
		resolved := slices.ContainsFunc(pods, func(p corev1.Pod) bool {
			return p.GenerateName == set.Name+"-" && p.CreationTimestamp.After(last.LastTimestamp.Time)
		})
		if !resolved {
			return last.Message, nil
		}
	}
	return "", nil
}

// A rolling update needs a working cluster: the leader replaces the members' pods, and Kubernetes replaces the next
// etcd pod only when the last one has a quorum. The operator therefore replaces the outdated pods that do not run. It
// leaves a running member to the agents, because only they can tell a long recovery or clone from a mistake.

const (
	// startTimeout is how long a pod may take to start its main container before a newer template is preferred.
	startTimeout = 30 * time.Second
	// joinTimeout is how long an etcd member may take to become ready. Its first probe is after 25 seconds.
	joinTimeout = 90 * time.Second
	// stopSeconds replaces the long grace period of a pod without a server, whose other containers may ignore SIGTERM.
	stopSeconds = 30
	// rolloutInterval is how often the pods are checked during a rolling update, because those times pass silently.
	rolloutInterval = 10 * time.Second
)

// replaceStuckPods deletes the outdated pods of c that cannot run. It reports whether any pod is outdated.
func (r *reconciler) replaceStuckPods(ctx context.Context, c *cluster) (outdated bool, _ error) {
	for _, set := range c.sets {
		s := set.Status
		if s.ObservedGeneration < set.Generation || s.UpdateRevision == "" || s.UpdatedReplicas >= s.Replicas {
			continue
		}
		outdated = true
		pods, err := r.readPods(ctx, &set)
		if err != nil {
			return true, err
		}
		for _, p := range stuckPods(pods, s.UpdateRevision, time.Now()) {
			options := []client.DeleteOption{unchanged(&p)}
			if mainContainer(&p).State.Running == nil {
				options = append(options, client.GracePeriodSeconds(stopSeconds))
			}
			// After a conflict the pod may have started, and that change causes another reconciliation.
			if err := r.api.Delete(ctx, &p, options...); err == nil {
				ctrl.LoggerFrom(ctx).Info("deleted outdated pod that cannot run", "pod", p.Name)
			} else if !apierrors.IsConflict(err) && !apierrors.IsNotFound(err) {
				return true, fmt.Errorf("could not delete pod %s: %w", p.Name, err)
			}
		}
	}
	return outdated, nil
}

// readPods returns the pods of a StatefulSet that are not terminating. It does not use the cache.
func (r *reconciler) readPods(ctx context.Context, set *appsv1.StatefulSet) (pods []corev1.Pod, _ error) {
	for i := range min(*set.Spec.Replicas, maxReplicas) {
		var p corev1.Pod
		key := client.ObjectKey{Namespace: set.Namespace, Name: fmt.Sprintf("%s-%d", set.Name, i)}
		if err := r.api.Get(ctx, key, &p); client.IgnoreNotFound(err) != nil {
			return nil, fmt.Errorf("could not read pod %s: %w", key.Name, err)
		}
		if metav1.IsControlledBy(&p, set) && p.DeletionTimestamp == nil {
			p.Spec.Containers = set.Spec.Template.Spec.Containers // a service mesh may have put its own first
			pods = append(pods, p)
		}
	}
	return pods, nil
}

// stuckPods returns those pods of one StatefulSet that should be created again with the template of revision.
func stuckPods(pods []corev1.Pod, revision string, now time.Time) (stuck []corev1.Pod) {
	current := func(p corev1.Pod) bool { return p.Labels[appsv1.ControllerRevisionHashLabelKey] == revision }
	// The new template may be the mistake. A pod that has run may recover, so it waits until the new ones run.
	doubtful := slices.ContainsFunc(pods, func(p corev1.Pod) bool {
		return current(p) && mainContainer(&p).State.Running == nil
	})
	// A ready etcd pod proves a quorum. An unready one may then serve, and only fail its probe on a busy node.
	quorum := slices.ContainsFunc(pods, func(p corev1.Pod) bool { return isReady(&p) })
	for _, p := range pods {
		failed := crashLoops(&p) || !quorum && neverJoined(&p, now)
		if !current(p) && (neverStarted(&p, now) || failed && !doubtful) {
			stuck = append(stuck, p)
		}
	}
	return stuck
}

// mainContainer returns the status of the container with PostgreSQL, etcd, HAProxy or PgBouncer. It is zero until a
// node has reported it.
func mainContainer(p *corev1.Pod) corev1.ContainerStatus {
	for _, s := range p.Status.ContainerStatuses {
		if s.Name == p.Spec.Containers[0].Name {
			return s
		}
	}
	return corev1.ContainerStatus{}
}

// neverStarted reports whether a pod has no node, or its node has failed to start the main container.
func neverStarted(p *corev1.Pod, now time.Time) bool {
	s := mainContainer(p)
	waiting := s.State.Waiting != nil && s.RestartCount == 0 && s.LastTerminationState.Terminated == nil
	late := p.Status.StartTime != nil && now.Sub(p.Status.StartTime.Time) > startTimeout
	return p.Spec.NodeName == "" || waiting && (late || observation{pods: []corev1.Pod{*p}}.blockedPod() != "")
}

// crashLoops reports whether the main container has ended repeatedly, and is not running. One crash does not count,
// because the failover that follows is the agents' business.
func crashLoops(p *corev1.Pod) bool {
	s := mainContainer(p)
	return s.RestartCount >= 2 && s.State.Waiting != nil && s.State.Waiting.Reason == "CrashLoopBackOff"
}

// neverJoined reports whether an etcd member runs, but has not had a leader since it started.
func neverJoined(p *corev1.Pod, now time.Time) bool {
	running := mainContainer(p).State.Running
	return p.Labels[componentLabel] == "etcd" && running != nil && now.Sub(running.StartedAt.Time) > joinTimeout &&
		slices.ContainsFunc(p.Status.Conditions, func(c corev1.PodCondition) bool {
			return c.Type == corev1.ContainersReady && c.Status == corev1.ConditionFalse &&
				!c.LastTransitionTime.After(running.StartedAt.Time)
		})
}

// waitingPod describes a pod that has no node or lacks a volume, or returns "".
func (r *reconciler) waitingPod(ctx context.Context, o observation) string {
	for _, p := range o.pods {
		for _, c := range p.Status.Conditions {
			if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse {
				message := fmt.Sprintf("pod %s is not scheduled: %s", p.Name, c.Message)
				return strings.Join(append([]string{message}, r.missingVolumes(ctx, &p)...), "; ")
			}
		}
	}
	// Only the first pod is checked, because later ones may lack the Secrets that a member generates.
	i := slices.IndexFunc(o.pods, func(p corev1.Pod) bool { return p.Status.Phase == corev1.PodPending })
	if i < 0 || o.blockedPod() != "" {
		return ""
	}
	return strings.Join(r.missingVolumes(ctx, &o.pods[i]), "; ")
}
