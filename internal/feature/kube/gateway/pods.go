package gateway

import (
	"encoding/json"
	"net/http"
	"slices"

	"k8s.io/apimachinery/pkg/types"

	"github.com/pgha/pgha/internal/api/kube/report"
	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

func (g *gateway) forwardLabels(r *http.Request, name string, out *json.RawMessage) error {
	var patch struct {
		Metadata struct {
			Labels      map[string]*string `json:"labels,omitempty"` // null would delete all of them
			Annotations map[string]*string `json:"annotations,omitempty"`
		} `json:"metadata"`
	}
	decoder := bodyDecoder(r)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&patch); err != nil || len(patch.Metadata.Labels)+len(patch.Metadata.Annotations) == 0 {
		return refuse("a patch of anything but labels")
	}
	for key := range patch.Metadata.Annotations {
		own := key == report.StatusAnnotation || key == report.HeartbeatAnnotation || key == kubeclient.VersionAnnotation
		if !own || name != g.pod {
			return refuse("a change of the annotation %q", key)
		}
	}
	for key := range patch.Metadata.Labels {
		if key != g.roleLabel && key != kubeclient.ServesLabel {
			return refuse("a change of the label %q", key)
		}
	}
	return g.api.Call(r.Context(), http.MethodPatch, kubeclient.PodsPath, name, kubeapi.ContentMergePatch, patch, out)
}

func (g *gateway) forwardDeletion(r *http.Request, name string, _ *json.RawMessage) error {
	var options struct{ Preconditions struct{ UID types.UID } }
	if err := bodyDecoder(r).Decode(&options); err != nil || options.Preconditions.UID == "" {
		return refuse("a deletion without the pod's UID")
	}
	return g.api.DeletePod(r.Context(), name, options.Preconditions.UID)
}

func (g *gateway) forwardEvent(r *http.Request) error {
	var event struct {
		Reason, Message string
		InvolvedObject  struct{ Name string }
	}
	if err := bodyDecoder(r).Decode(&event); err != nil || !objectName.MatchString(event.InvolvedObject.Name) {
		return refuse("an Event without the name of a pod")
	}
	reasons := []string{kubeclient.ReasonProblem, kubeclient.ReasonSwitchover, kubeclient.ReasonFailover}
	if !slices.Contains(reasons, event.Reason) {
		return refuse("an Event with the reason %q", event.Reason)
	}
	return g.api.CreateEvent(r.Context(), event.InvolvedObject.Name, event.Reason, event.Message)
}
