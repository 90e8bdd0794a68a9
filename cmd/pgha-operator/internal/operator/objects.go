package operator

import (
	"context"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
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
			err := r.pods.Get(ctx, key, kinds[i].DeepCopy())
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
		if err := r.pods.List(ctx, &list, client.InNamespace(c.GetNamespace()), selector); err != nil {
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
