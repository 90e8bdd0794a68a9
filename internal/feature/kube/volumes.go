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
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
)

const (
	volumeInterval = 10 * time.Second
	// growthDelay is how long a storage driver may take to expand a volume before that is reported.
	growthDelay = 10 * time.Minute
	// probeInterval is the time between two checks that autoscaling is still possible.
	probeInterval = 10 * time.Minute
	volumeSource  = "volumes"
)

// Volumes enlarges the claims of one pod, as its StatefulSet's VolumePolicy demands. It never shrinks one.
type Volumes struct {
	API *Client
	Pod string
	// Space returns the size and the free space in bytes of the file system "data" or "wal". The size is zero if
	// unknown.
	Space func(volume string) (size, free int64)
	// Leader returns the name of the leader's pod, or "".
	Leader   func() string
	Problems problem.Reporter
	Log      *zap.Logger

	states    map[string]*volumeState
	lastError feature.LastError
}

// volumeState is what Volumes remembers about one claim.
type volumeState struct {
	// grownFrom is the size of the file system when autoscaling last enlarged the claim.
	grownFrom int64
	// waitingSince is when the volume was first observed to be smaller than requested.
	waitingSince time.Time
	probed       time.Time
	probeResult  error
}

// run reconciles the claims until ctx is canceled.
func (v *Volumes) run(ctx context.Context, env feature.Env) {
	for ok := true; ok; ok = env.Tick(ctx, volumeInterval) {
		if err := v.reconcile(ctx); v.lastError.Record(err) && ctx.Err() == nil {
			v.Log.Warn("could not check the volumes in Kubernetes; their growth is delayed", zap.Error(err))
		}
	}
}

func (v *Volumes) reconcile(ctx context.Context) error {
	policies, err := v.API.volumePolicies(ctx, v.Pod)
	if err != nil {
		return err
	}
	if v.states == nil {
		v.states = map[string]*volumeState{}
	}
	var problems []problem.Problem
	for _, policy := range policies {
		name := policy.Template + "-" + v.Pod
		current, err := v.API.getClaim(ctx, name)
		if err != nil {
			return err
		}
		if v.states[name] == nil {
			v.states[name] = &volumeState{}
		}
		problems = append(problems, v.grow(ctx, name, policy, current)...)
	}
	v.Problems.Set(volumeSource, problems...)
	return nil
}

// grow enlarges one claim if necessary, and returns its problem, if it has one.
func (v *Volumes) grow(ctx context.Context, name string, policy VolumePolicy, c claim) []problem.Problem {
	state := v.states[name]
	requested, capacity := c.Spec.Resources.Requests.Storage, c.Status.Capacity.Storage
	size, free := v.Space(policy.Volume)
	low := policy.MaxCapacity > 0 && float64(free) < float64(size)*policy.MinFreePercentage/100
	// Free space stays low until the driver has expanded the volume and then the file system. Another step before that
	// would run up to the limit.
	waiting := capacity < requested || low && size <= state.grownFrom
	want := max(quantity(policy.Size), v.leaderSize(ctx, policy))
	if low && !waiting {
		want = max(want, policy.nextSize(max(requested, capacity)))
	}
	if want > max(requested, capacity) {
		if err := v.API.resizeClaim(ctx, name, want, false); err != nil {
			return resizeProblem(name, c, want, err)
		}
		v.Log.Info("requested a larger volume", zap.String("claim", name), zap.Stringer("from", requested),
			zap.Stringer("to", want), zap.Int64("free_bytes", free))
		state.grownFrom, state.waitingSince = size, time.Now()
		return nil
	}
	switch {
	case waiting && state.waitingSince.IsZero():
		state.waitingSince = time.Now()
	case waiting && time.Since(state.waitingSince) >= growthDelay:
		return []problem.Problem{stalledProblem(name, c)}
	case waiting:
	case low:
		return []problem.Problem{Codes().New(VolumeAtLimit, "claim %s has less than %g%% free, and has reached "+
			"autoscaling.maxCapacity (%s)", name, policy.MinFreePercentage, quantity(policy.MaxCapacity)).
			WithRemedy("raise maxCapacity with helm upgrade, or free space").WithField("free_bytes", float64(free))}
	default:
		state.waitingSince = time.Time{}
		return v.probe(ctx, name, policy, c)
	}
	return nil
}

// nextSize returns the size after one step of autoscaling, rounded up to whole gibibytes as most drivers do.
func (p VolumePolicy) nextSize(current quantity) quantity {
	const gibibyte = 1 << 30
	return quantity(min(math.Ceil(float64(current)*p.ScalingFactor/gibibyte-1e-9)*gibibyte, float64(p.MaxCapacity)))
}

// leaderSize returns the size to which autoscaling has grown the leader's volume, within this member's limit, or zero.
// A new member needs that much before it can take a base backup.
func (v *Volumes) leaderSize(ctx context.Context, policy VolumePolicy) quantity {
	leader := v.Leader()
	if policy.MaxCapacity == 0 || leader == "" || leader == v.Pod {
		return 0
	}
	c, _ := v.API.getClaim(ctx, policy.Template+"-"+leader) // the next round tries again
	return min(c.Spec.Resources.Requests.Storage, quantity(policy.MaxCapacity))
}

// probe reports in advance that the next step of autoscaling would be refused.
func (v *Volumes) probe(ctx context.Context, name string, policy VolumePolicy, c claim) []problem.Problem {
	state, current := v.states[name], max(c.Spec.Resources.Requests.Storage, c.Status.Capacity.Storage)
	next := policy.nextSize(current)
	if next <= current {
		return nil
	}
	if time.Since(state.probed) >= probeInterval || notExpandable(state.probeResult) {
		state.probed, state.probeResult = time.Now(), v.API.resizeClaim(ctx, name, next, true)
	}
	if !notExpandable(state.probeResult) {
		return nil
	}
	return resizeProblem(name, c, next, state.probeResult)
}

func resizeProblem(name string, c claim, want quantity, err error) []problem.Problem {
	if notExpandable(err) {
		return []problem.Problem{Codes().New(VolumeGrowthFailed,
			"claim %s cannot grow to %s: its storage class %q does not allow volume expansion",
			name, want, c.Spec.StorageClassName).
			WithRemedy("set allowVolumeExpansion in the StorageClass if its driver supports that; otherwise move " +
				"to another StorageClass, or restore the previous size and turn off autoscaling")}
	}
	return []problem.Problem{Codes().New(VolumeGrowthFailed, "could not enlarge claim %s to %s: %v", name, want, err).
		WithRemedy("check the namespace's ResourceQuota and the members' Role")}
}

func stalledProblem(name string, c claim) problem.Problem {
	p := Codes().New(VolumeGrowthFailed, "the volume of claim %s has not grown to %s within %.0f minutes", name,
		c.Spec.Resources.Requests.Storage, growthDelay.Minutes()).WithRemedy("kubectl describe pvc %s", name)
	for _, condition := range c.Status.Conditions {
		if condition.Type == "FileSystemResizePending" {
			p.Remedy = "the driver may expand only unmounted volumes: delete this member's pod"
		}
		if condition.Message != "" {
			p.Summary += fmt.Sprintf("; %s: %s", condition.Type, condition.Message)
		}
	}
	return p
}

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
