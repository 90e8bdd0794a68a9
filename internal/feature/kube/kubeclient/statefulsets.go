package kubeclient

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// EtcdAnnotation on the members' StatefulSet names the StatefulSet of the bundled etcd, if there is one.
const EtcdAnnotation = "pgha/etcd-statefulset"

// SetsAnnotation on each of the members' StatefulSets lists all of them, separated by commas.
const SetsAnnotation = "pgha/statefulsets"

// StatefulSet holds the fields of the API object that pgha uses.
type StatefulSet struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     struct {
		Replicas int `json:"replicas"`
		Template Pod `json:"template"`
	} `json:"spec"`
	Status struct {
		Replicas           int    `json:"replicas"`
		ObservedGeneration int64  `json:"observedGeneration"`
		UpdateRevision     string `json:"updateRevision"`
		UpdatedReplicas    int    `json:"updatedReplicas"`
		AvailableReplicas  int    `json:"availableReplicas"`
	} `json:"status"`
}

// StatusIsCurrent reports whether the status reflects the latest spec.
func (s StatefulSet) StatusIsCurrent() bool {
	return s.Status.ObservedGeneration >= s.Metadata.Generation
}

// RolledOut reports whether all pods run the current template and are available.
func (s StatefulSet) RolledOut() bool {
	return s.StatusIsCurrent() && min(s.Status.UpdatedReplicas, s.Status.AvailableReplicas) >= s.Spec.Replicas
}

// StatefulSetOf returns the name of the StatefulSet of a pod, which is named STATEFULSET-ORDINAL.
func StatefulSetOf(pod string) string { return pod[:max(0, strings.LastIndexByte(pod, '-'))] }

// GetStatefulSet reads a StatefulSet.
func (c *Client) GetStatefulSet(ctx context.Context, name string) (StatefulSet, error) {
	var set StatefulSet
	if err := c.Call(ctx, http.MethodGet, StatefulSetsPath, name, "", nil, &set); err != nil {
		return set, fmt.Errorf("could not read StatefulSet %s: %w", name, err)
	}
	return set, nil
}
