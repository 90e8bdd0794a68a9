package operator

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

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
			return health{reason: "VolumesNotMoved", message: fmt.Sprintf(
				"claim %s has StorageClass %q, but the spec has %q; correct the spec, or follow "+
					`"Move to another StorageClass" in docs/how-to/kubernetes.md`, claim.Name, have, want)}, nil
		}
	}
	return h, nil
}
