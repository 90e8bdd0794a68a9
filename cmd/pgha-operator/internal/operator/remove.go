package operator

import (
	"context"
	"errors"
	"fmt"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller/controllerutil"
)

// remove deletes the objects of a deleted resource, and then its finalizer.
//
// The objects have no owner references. With those, deleting the operator's manifest would delete the
// CustomResourceDefinition, and the garbage collector would then delete every database.
func (r *reconciler) remove(ctx context.Context, c *cluster) error {
	if !controllerutil.ContainsFinalizer(c, finalizer) {
		return nil
	}
	definition := newObject("apiextensions.k8s.io/v1", "CustomResourceDefinition")
	if err := r.api.Get(ctx, client.ObjectKey{Name: crdName}, definition); err != nil {
		return fmt.Errorf("could not read the CustomResourceDefinition: %w", err)
	}
	if definition.GetDeletionTimestamp() == nil && c.deletionPolicy != "Orphan" {
		if done, err := r.deleteCluster(ctx, c); !done {
			return err
		}
	}
	r.attempts.Delete(c.GetUID())
	return r.setFinalizer(ctx, c.Unstructured, controllerutil.RemoveFinalizer)
}

// deleteCluster stops the members first, because they need the consensus store and their Role to shut down cleanly.
func (r *reconciler) deleteCluster(ctx context.Context, c *cluster) (done bool, _ error) {
	if err := r.deleteObjects(ctx, c, isMemberSet); err != nil {
		return false, err
	}
	var pods corev1.PodList
	if err := r.api.List(ctx, &pods, c.pods()...); err != nil {
		return false, fmt.Errorf("could not list the pods: %w", err)
	}
	for _, p := range pods.Items {
		if p.Labels[componentLabel] == "member" {
			before := c.status
			c.setConditions(health{
				reason: "Deleting", message: "waiting for pod " + p.Name + " to stop", progressing: true,
			})
			return false, r.writeStatus(ctx, c, before)
		}
	}
	deleteData := c.deletionPolicy == "Delete"
	err := r.deleteObjects(ctx, c, func(o *unstructured.Unstructured) bool { return deleteData || !isKept(o) })
	if err == nil && deleteData && c.status.Name != "" {
		err = r.deleteState(ctx, c)
	}
	return err == nil, err
}

// deleteState deletes what the chart does not create itself: the claims of the StatefulSets, the generated Secrets and
// the Lease.
func (r *reconciler) deleteState(ctx context.Context, c *cluster) (err error) {
	selector := client.MatchingLabels{instanceLabel: c.GetName(), clusterLabel: c.status.Name}
	for _, kind := range []client.Object{&corev1.PersistentVolumeClaim{}, &corev1.Secret{}} {
		err = errors.Join(err, r.api.DeleteAllOf(ctx, kind, client.InNamespace(c.GetNamespace()), selector))
	}
	if err == nil && c.status.Lease != "" {
		lease := &coordinationv1.Lease{ObjectMeta: metav1.ObjectMeta{Namespace: c.GetNamespace(), Name: c.status.Lease}}
		err = client.IgnoreNotFound(r.api.Delete(ctx, lease))
	}
	if err != nil {
		return fmt.Errorf("could not delete the data: %w", err)
	}
	return nil
}
