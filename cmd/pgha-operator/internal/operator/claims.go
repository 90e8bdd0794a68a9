package operator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/wait"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// deletionTimeout is how long Kubernetes may take to remove the finalizers of an object that is created again.
const deletionTimeout = 20 * time.Second

// neverBound reports whether a claim has had no volume, and names no data that it is waiting for. Kubernetes never
// clears VolumeName, not even when the volume is lost.
func neverBound(claim *corev1.PersistentVolumeClaim) bool {
	s := claim.Spec
	return claim.Status.Phase == corev1.ClaimPending && s.VolumeName == "" &&
		s.DataSource == nil && s.DataSourceRef == nil && s.Selector == nil
}

// mustRecreate reports whether live differs from o in immutable fields that describe volumes, and can be deleted
// without losing one. The chart's checks decide which changes of a StatefulSet's claim templates get this far.
func mustRecreate(live, o *unstructured.Unstructured) bool {
	switch o.GetKind() {
	case "StatefulSet":
		var before, after appsv1.StatefulSet
		return convert(live, &before) == nil && decodeAsServer(o, &after) == nil && (before.DeletionTimestamp != nil ||
			!slices.EqualFunc(before.Spec.VolumeClaimTemplates, after.Spec.VolumeClaimTemplates, sameTemplate))
	case "PersistentVolumeClaim":
		var before, after corev1.PersistentVolumeClaim
		if convert(live, &before) != nil || decodeAsServer(o, &after) != nil || !neverBound(&before) {
			return false
		}
		if after.Spec.StorageClassName == nil && !setsStorageClass(live) { // Kubernetes has added the default
			before.Spec.StorageClassName = nil
		}
		return !sameVolume(before.Spec, after.Spec)
	}
	return false
}

func setsStorageClass(claim client.Object) bool {
	return slices.ContainsFunc(claim.GetManagedFields(), func(e metav1.ManagedFieldsEntry) bool {
		return e.Manager == manager && e.FieldsV1 != nil &&
			strings.Contains(e.FieldsV1.GetRawString(), `"f:storageClassName"`)
	})
}

func sameTemplate(a, b corev1.PersistentVolumeClaim) bool {
	return a.Name == b.Name && maps.Equal(a.Annotations, b.Annotations) && sameVolume(a.Spec, b.Spec)
}

func sameVolume(a, b corev1.PersistentVolumeClaimSpec) bool {
	return equality.Semantic.DeepEqual([]any{a.StorageClassName, a.AccessModes, a.Resources},
		[]any{b.StorageClassName, b.AccessModes, b.Resources})
}

// makeWay deletes what would keep the volumes that o describes from being created. A StatefulSet is deleted without
// its pods, which its successor adopts.
func (r *reconciler) makeWay(ctx context.Context, c *cluster, o *unstructured.Unstructured) error {
	if o.GetKind() != "StatefulSet" && o.GetKind() != "PersistentVolumeClaim" {
		return nil
	}
	live := newObject(o.GetAPIVersion(), o.GetKind())
	err := r.api.Get(ctx, client.ObjectKeyFromObject(o), live)
	if err == nil {
		if !c.owns(live) || !mustRecreate(live, o) {
			return nil
		}
		err = r.deleteAndWait(ctx, live)
	}
	var set appsv1.StatefulSet
	if err = client.IgnoreNotFound(err); err != nil || o.GetKind() != "StatefulSet" {
		return err
	} else if err := decodeAsServer(o, &set); err != nil {
		return err
	}
	return r.deleteUnboundClaims(ctx, &set)
}

// deleteUnboundClaims deletes the claims that an earlier StatefulSet with the name of set has left without a volume.
// set must not exist, so that nothing creates them again from the old template.
func (r *reconciler) deleteUnboundClaims(ctx context.Context, set *appsv1.StatefulSet) error {
	var claims corev1.PersistentVolumeClaimList
	selector := client.MatchingLabels(set.Spec.Selector.MatchLabels) // Kubernetes copies these labels to the claims
	if err := r.api.List(ctx, &claims, client.InNamespace(set.Namespace), selector); err != nil {
		return fmt.Errorf("could not list the claims of StatefulSet %s: %w", set.Name, err)
	}
	for _, claim := range claims.Items {
		if neverBound(&claim) && strings.Contains(claim.Name, "-"+set.Name+"-") {
			if err := r.deleteAndWait(ctx, &claim); err != nil {
				return err
			}
		}
	}
	return nil
}

// deleteAndWait deletes an object unless it has changed since it was read, and waits until it is gone. It keeps the
// object's dependents.
func (r *reconciler) deleteAndWait(ctx context.Context, o client.Object) error {
	policy := metav1.DeletePropagationBackground
	if o.GetObjectKind().GroupVersionKind().Kind == "StatefulSet" {
		policy = metav1.DeletePropagationOrphan
	}
	ctrl.LoggerFrom(ctx).Info("deleting object to create it with other volumes", "object", o.GetName())
	err := r.api.Delete(ctx, o, unchanged(o), client.PropagationPolicy(policy))
	if err == nil {
		err = wait.PollUntilContextTimeout(ctx, 200*time.Millisecond, deletionTimeout, true,
			func(ctx context.Context) (bool, error) {
				err := r.api.Get(ctx, client.ObjectKeyFromObject(o), o)
				return apierrors.IsNotFound(err), client.IgnoreNotFound(err)
			})
	}
	if client.IgnoreNotFound(err) != nil {
		return fmt.Errorf("could not delete %s in order to create it with other volumes: %w", o.GetName(), err)
	}
	return nil
}

// unchanged makes a deletion fail with a conflict if the object is no longer as it was read.
func unchanged(o client.Object) client.Preconditions {
	return client.Preconditions{UID: new(o.GetUID()), ResourceVersion: new(o.GetResourceVersion())}
}

// missingVolumes describes the volumes for which a pod is waiting. Kubernetes reports those only in Events.
func (r *reconciler) missingVolumes(ctx context.Context, p *corev1.Pod) (missing []string) {
	for _, v := range p.Spec.Volumes {
		var kind, name string
		switch {
		case v.PersistentVolumeClaim != nil:
			kind, name = "PersistentVolumeClaim", v.PersistentVolumeClaim.ClaimName
		case v.Secret != nil && (v.Secret.Optional == nil || !*v.Secret.Optional):
			kind, name = "Secret", v.Secret.SecretName
		case v.ConfigMap != nil && (v.ConfigMap.Optional == nil || !*v.ConfigMap.Optional):
			kind, name = "ConfigMap", v.ConfigMap.Name
		default:
			continue
		}
		o := newObject("v1", kind)
		err := r.api.Get(ctx, client.ObjectKey{Namespace: p.Namespace, Name: name}, o)
		var claim corev1.PersistentVolumeClaim
		switch {
		case apierrors.IsNotFound(err):
			missing = append(missing, fmt.Sprintf("pod %s needs %s %s, which does not exist", p.Name, kind, name))
		case err == nil && v.PersistentVolumeClaim != nil && decodeAsServer(o, &claim) == nil && claim.Spec.VolumeName == "":
			class, _, _ := unstructured.NestedString(o.Object, "spec", "storageClassName")
			missing = append(missing, fmt.Sprintf("claim %s has no volume (StorageClass %q, %s, %s)",
				name, class, claim.Spec.Resources.Requests.Storage(), claim.Spec.AccessModes))
		}
	}
	return missing
}

// storageClass returns the class that a claim or a claim template names, or "".
func storageClass(claim *corev1.PersistentVolumeClaim) string {
	if name := claim.Spec.StorageClassName; name != nil {
		return *name
	}
	return ""
}

// checkStorageClasses returns h, unless that is ready although a pod's volume is not in the class of the spec. Only the
// user deletes such a claim. A claim without a class was bound by hand, and is accepted.
func (r *reconciler) checkStorageClasses(ctx context.Context, c *cluster, h health) (health, error) {
	wanted := map[string]string{}
	for _, set := range c.sets {
		for _, template := range set.Spec.VolumeClaimTemplates {
			for i := range min(*set.Spec.Replicas, maxReplicas) {
				if class := storageClass(&template); class != "" {
					wanted[fmt.Sprintf("%s-%s-%d", template.Name, set.Name, i)] = class
				}
			}
		}
	}
	if !h.ready || len(wanted) == 0 {
		return h, nil
	}
	var claims corev1.PersistentVolumeClaimList
	selector := client.MatchingLabels{instanceLabel: c.GetName(), clusterLabel: c.status.Name}
	if err := r.api.List(ctx, &claims, client.InNamespace(c.GetNamespace()), selector); err != nil {
		return h, fmt.Errorf("could not list the claims: %w", err)
	}
	for _, claim := range claims.Items {
		if have, want := storageClass(&claim), wanted[claim.Name]; have != "" && want != "" && have != want {
			return health{reason: "VolumesNotMoved", stalled: true, message: fmt.Sprintf(
				"claim %s has StorageClass %q, but the spec has %q; correct the spec, or follow "+
					`"Move to another StorageClass" in docs/how-to/kubernetes.md`, claim.Name, have, want)}, nil
		}
	}
	return h, nil
}
