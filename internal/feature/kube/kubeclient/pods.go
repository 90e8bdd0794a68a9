package kubeclient

import (
	"context"
	"fmt"
	"net/http"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/pgha/pgha/internal/base/kubeapi"
)

// RevisionLabel holds the revision of the template from which Kubernetes created a pod.
const RevisionLabel = "controller-revision-hash"

// Pod holds the fields of the API object that pgha uses. One that does not exist has only a name.
type Pod struct {
	Observed bool              `json:"-"` // false if the other fields may be stale
	Revision string            `json:"-"` // of its StatefulSet's current template
	Metadata metav1.ObjectMeta `json:"metadata"`
	Status   struct {
		PodIP string `json:"podIP"`
	} `json:"status"`
}

// MissingOrTerminating reports whether the pod does not exist or is being deleted.
func (p Pod) MissingOrTerminating() bool {
	return p.Metadata.UID == "" || p.Metadata.DeletionTimestamp != nil
}

// Outdated reports whether the pod is from an earlier template.
func (p Pod) Outdated() bool { return p.Metadata.Labels[RevisionLabel] != p.Revision }

// ReadPod reads p again. A missing pod is not an error.
func (c *Client) ReadPod(ctx context.Context, p *Pod) error {
	return c.podRequest(ctx, http.MethodGet, p, nil)
}

// podRequest sends a request for a pod and stores the response in p. A missing pod is not an error.
func (c *Client) podRequest(ctx context.Context, method string, p *Pod, patch any) error {
	current := Pod{Observed: true, Revision: p.Revision}
	err := c.Call(ctx, method, PodsPath, p.Metadata.Name, kubeapi.ContentMergePatch, patch, &current)
	if err != nil && !kubeapi.IsStatus(err, http.StatusNotFound) {
		return fmt.Errorf("could not %s pod %s: %w", method, p.Metadata.Name, err)
	}
	current.Metadata.Name = p.Metadata.Name
	current.Metadata.ManagedFields = nil // large, and unused
	*p = current
	return nil
}

// SetLabel sets a label on a pod. An empty value removes the label.
func (c *Client) SetLabel(ctx context.Context, p *Pod, key, value string) error {
	var v any // JSON null
	if value != "" {
		v = value
	}
	patch := map[string]any{"metadata": map[string]any{"labels": map[string]any{key: v}}}
	return c.podRequest(ctx, http.MethodPatch, p, patch)
}

// DeletePod deletes a pod gracefully, unless it has been replaced by one with another UID.
func (c *Client) DeletePod(ctx context.Context, name string, uid types.UID) error {
	options := metav1.DeleteOptions{
		TypeMeta:      metav1.TypeMeta{Kind: "DeleteOptions", APIVersion: "v1"},
		Preconditions: &metav1.Preconditions{UID: &uid},
	}
	return c.Call(ctx, http.MethodDelete, PodsPath, name, kubeapi.ContentJSON, options, nil)
}

// Annotate sets an annotation of a pod. An empty text removes it.
func (c *Client) Annotate(ctx context.Context, podName, key, text string) error {
	var value any // JSON null
	if text != "" {
		value = text
	}
	patch := map[string]any{"metadata": map[string]any{"annotations": map[string]any{key: value}}}
	if err := c.Call(ctx, http.MethodPatch, PodsPath, podName, kubeapi.ContentMergePatch, patch, nil); err != nil {
		return fmt.Errorf("could not Annotate pod %s: %w", podName, err)
	}
	return nil
}

// ServesLabel is "yes" from a proxy's first successful probe until it fails or terminates. The Service selects on this
// label and ignores readiness.
const ServesLabel = "serves"

// InService reports whether the Service routes clients to a proxy's pod.
func (p Pod) InService() bool { return p.Metadata.Labels[ServesLabel] == "yes" }

// VersionAnnotation on the leader's pod holds the major version of the data. The chart reads it, and rejects an image
// that could not start that data.
const VersionAnnotation = "pgha/postgres-version"

// ClusterLabel holds the name of the cluster on each of its objects.
const ClusterLabel = "pgha/cluster"
