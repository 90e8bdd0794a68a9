package kubeclient

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"

	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pgha/pgha/internal/base/kubeapi"
)

// VolumesAnnotation on a StatefulSet holds its VolumePolicy list as JSON. Unlike the claim templates it can change, and
// unlike the configuration file it reaches the gateway, which enforces its limits.
const VolumesAnnotation = "pgha/volumes"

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

// Claim holds the fields of a PersistentVolumeClaim that pgha uses.
type Claim struct {
	Metadata metav1.ObjectMeta `json:"metadata"`
	Spec     struct {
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
	Storage Size `json:"storage"`
}

// Requested returns the size that the claim requests.
func (c Claim) Requested() Size { return c.Spec.Resources.Requests.Storage }

// Capacity returns the size that the storage driver has provided.
func (c Claim) Capacity() Size { return c.Status.Capacity.Storage }

// ClaimPatch is the only change of a claim that an agent can make.
type ClaimPatch struct {
	Spec struct {
		Resources claimResources `json:"resources"`
	} `json:"spec"`
}

// Size is a number of bytes, which JSON holds as a quantity, such as "10Gi".
type Size int64

// longExponent matches the quantities for which resource.ParseQuantity can compute for minutes.
var longExponent = regexp.MustCompile(`[eE][-+]?[0-9]{3}`)

// UnmarshalText parses a quantity of less than one exbibyte, rounding up.
func (s *Size) UnmarshalText(text []byte) error {
	if longExponent.Match(text) {
		return fmt.Errorf("invalid quantity %q", text)
	}
	q, err := resource.ParseQuantity(string(text))
	if err != nil || q.Sign() < 0 || q.CmpInt64(1<<60) >= 0 {
		return fmt.Errorf("invalid quantity %q", text)
	}
	*s = Size(q.Value())
	return nil
}

// MarshalText returns the same text as String.
func (s Size) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// String uses the largest binary unit that is exact.
func (s Size) String() string { return resource.NewQuantity(int64(s), resource.BinarySI).String() }

// VolumePolicies returns the policies of the StatefulSet that has the named pod.
func (c *Client) VolumePolicies(ctx context.Context, podName string) (policies []VolumePolicy, err error) {
	set, err := c.GetStatefulSet(ctx, StatefulSetOf(podName))
	text := set.Metadata.Annotations[VolumesAnnotation]
	if err != nil || text == "" {
		return nil, err
	}
	if err := json.Unmarshal([]byte(text), &policies); err != nil {
		return nil, fmt.Errorf("could not parse the annotation %s: %w", VolumesAnnotation, err)
	}
	return policies, nil
}

// GetClaim reads a PersistentVolumeClaim.
func (c *Client) GetClaim(ctx context.Context, name string) (Claim, error) {
	var out Claim
	if err := c.Call(ctx, http.MethodGet, ClaimsPath, name, "", nil, &out); err != nil {
		return out, fmt.Errorf("could not read PersistentVolumeClaim %s: %w", name, err)
	}
	return out, nil
}

// ResizeClaim sets the requested size. With dryRun, the API server only checks the request.
func (c *Client) ResizeClaim(ctx context.Context, name string, size Size, dryRun bool) error {
	var patch ClaimPatch
	patch.Spec.Resources.Requests.Storage = size
	if dryRun {
		name += "?dryRun=All"
	}
	return c.Call(ctx, http.MethodPatch, ClaimsPath, name, kubeapi.ContentMergePatch, patch, nil)
}

// NotExpandable reports whether the API server has refused a resize because of the claim's storage class. It uses the
// same status for that as for a missing permission or an exceeded quota.
func NotExpandable(err error) bool {
	s, ok := errors.AsType[*kubeapi.StatusError](err)
	return ok && s.Code == http.StatusForbidden && strings.Contains(s.Message, "must support resize")
}
