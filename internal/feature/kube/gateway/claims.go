package gateway

import (
	"encoding/json"
	"net/http"
	"slices"

	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// forwardResize lets an agent enlarge the claims of its own pod, up to the limit in the StatefulSet's annotation. RBAC
// alone would allow any size, and changes to other fields.
func (g *gateway) forwardResize(r *http.Request, name string, _ *json.RawMessage) error {
	var patch kubeclient.ClaimPatch
	decoder := bodyDecoder(r)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&patch); err != nil {
		return refuse("a patch of anything but the size of a claim")
	}
	policies, err := g.api.VolumePolicies(r.Context(), g.pod)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(policies, func(p kubeclient.VolumePolicy) bool { return p.Template+"-"+g.pod == name })
	if i < 0 {
		return refuse("a change of the claim %q of another pod", name)
	}
	current, err := g.api.GetClaim(r.Context(), name)
	if err != nil {
		return err
	}
	size := patch.Spec.Resources.Requests.Storage
	limit := kubeclient.Size(max(policies[i].Size, policies[i].MaxCapacity))
	if size <= current.Requested() || size > limit {
		return refuse("the size %s; it must be above %s and at most %s", size, current.Requested(), limit)
	}
	return g.api.ResizeClaim(r.Context(), name, size, r.URL.Query().Has("dryRun"))
}
