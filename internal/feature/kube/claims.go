package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const claimsPath = "/api/v1/namespaces/%s/persistentvolumeclaims/"

// volumesAnnotation on a StatefulSet holds its VolumePolicy list as JSON. Unlike the claim templates it can change, and
// unlike the configuration file it reaches the gateway, which enforces its limits.
const volumesAnnotation = "pgha/volumes"

// VolumePolicy is the wanted size of one volume of each member.
type VolumePolicy struct {
	// Volume is "data" or "wal", and Template the name of its claim template.
	Volume   string `json:"volume"`
	Template string `json:"template"`
	// Size is the minimum, and MaxCapacity the limit of autoscaling, which is off if it is zero. Both are in bytes.
	Size              int64   `json:"size"`
	MaxCapacity       int64   `json:"maxCapacity"`
	MinFreePercentage float64 `json:"minFreePercentage"`
	ScalingFactor     float64 `json:"scalingFactor"`
}

// claim holds the fields of a PersistentVolumeClaim that this package uses.
type claim struct {
	Metadata struct {
		Annotations map[string]string `json:"annotations"`
	} `json:"metadata"`
	Spec struct {
		StorageClassName string         `json:"storageClassName"`
		Resources        claimResources `json:"resources"`
	} `json:"spec"`
	Status struct {
		Capacity   storage `json:"capacity"`
		Conditions []struct {
			Type    string `json:"type"`
			Message string `json:"message"`
		} `json:"conditions"`
	} `json:"status"`
}

type claimResources struct {
	Requests storage `json:"requests"`
}

type storage struct {
	Storage quantity `json:"storage"`
}

// claimPatch is the only change of a claim that an agent can make.
type claimPatch struct {
	Spec struct {
		Resources claimResources `json:"resources"`
	} `json:"spec"`
}

// quantity is a number of bytes, which JSON holds in the notation of Kubernetes, such as "10Gi".
type quantity int64

var quantityPattern = regexp.MustCompile(`^([0-9.]+(?:[eE][0-9]+)?)(m|k|[KMGTP]i|[MGTP])?$`)

// UnmarshalText parses a quantity of less than one exbibyte, rounding up.
func (q *quantity) UnmarshalText(text []byte) error {
	m := quantityPattern.FindStringSubmatch(string(text))
	if m == nil {
		return fmt.Errorf("invalid quantity %q", text)
	}
	n, err := strconv.ParseFloat(m[1], 64)
	n *= map[string]float64{
		"": 1, "m": 1e-3, "k": 1e3, "M": 1e6, "G": 1e9, "T": 1e12, "P": 1e15,
		"Ki": 1 << 10, "Mi": 1 << 20, "Gi": 1 << 30, "Ti": 1 << 40, "Pi": 1 << 50,
	}[m[2]]
	if err != nil || n >= 1<<60 {
		return fmt.Errorf("invalid quantity %q", text)
	}
	*q = quantity(math.Ceil(n))
	return nil
}

// MarshalText returns the same text as String.
func (q quantity) MarshalText() ([]byte, error) { return []byte(q.String()), nil }

// String uses the largest binary unit that is exact.
func (q quantity) String() string {
	n, unit := int64(q), ""
	for _, next := range []string{"Ki", "Mi", "Gi", "Ti"} {
		if n == 0 || n%1024 != 0 {
			break
		}
		n, unit = n/1024, next
	}
	return strconv.FormatInt(n, 10) + unit
}

// volumePolicies returns the policies of the StatefulSet that has the named pod.
func (c *Client) volumePolicies(ctx context.Context, podName string) (policies []VolumePolicy, err error) {
	set, err := c.getStatefulSet(ctx, statefulSetOf(podName))
	text := set.Metadata.Annotations[volumesAnnotation]
	if err != nil || text == "" {
		return nil, err
	}
	if err := json.Unmarshal([]byte(text), &policies); err != nil {
		return nil, fmt.Errorf("could not parse the annotation %s: %w", volumesAnnotation, err)
	}
	return policies, nil
}

func (c *Client) getClaim(ctx context.Context, name string) (claim, error) {
	var out claim
	if err := c.call(ctx, http.MethodGet, claimsPath, name, "", nil, &out); err != nil {
		return out, fmt.Errorf("could not read PersistentVolumeClaim %s: %w", name, err)
	}
	return out, nil
}

// resizeClaim sets the requested size. With dryRun, the API server only checks the request.
func (c *Client) resizeClaim(ctx context.Context, name string, size quantity, dryRun bool) error {
	var patch claimPatch
	patch.Spec.Resources.Requests.Storage = size
	if dryRun {
		name += "?dryRun=All"
	}
	return c.call(ctx, http.MethodPatch, claimsPath, name, contentMergePatch, patch, nil)
}

// notExpandable reports whether the API server has refused a resize because of the claim's storage class. It uses the
// same status for that as for a missing permission or an exceeded quota.
func notExpandable(err error) bool {
	s, ok := errors.AsType[*StatusError](err)
	return ok && s.Code == http.StatusForbidden && strings.Contains(s.Message, "must support resize")
}

// forwardResize lets an agent enlarge the claims of its own pod, up to the limit in the StatefulSet's annotation. RBAC
// alone would allow any size, and changes to other fields.
func (c *Client) forwardResize(r *http.Request, name string, _ *json.RawMessage) error {
	var patch claimPatch
	decoder := bodyDecoder(r)
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&patch); err != nil {
		return refuse("a patch of anything but the size of a claim")
	}
	policies, err := c.volumePolicies(r.Context(), c.pod)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(policies, func(p VolumePolicy) bool { return p.Template+"-"+c.pod == name })
	if i < 0 {
		return refuse("a change of the claim %q of another pod", name)
	}
	current, err := c.getClaim(r.Context(), name)
	if err != nil {
		return err
	}
	size, limit := patch.Spec.Resources.Requests.Storage, quantity(max(policies[i].Size, policies[i].MaxCapacity))
	if size <= current.Spec.Resources.Requests.Storage || size > limit {
		return refuse("the size %s; it must be above %s and at most %s",
			size, current.Spec.Resources.Requests.Storage, limit)
	}
	return c.resizeClaim(r.Context(), name, size, r.URL.Query().Has("dryRun"))
}
