package kube

import (
	"context"
	"fmt"
	"math"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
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
	API *kubeclient.Client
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
	policies, err := v.API.VolumePolicies(ctx, v.Pod)
	if err != nil {
		return err
	}
	if v.states == nil {
		v.states = map[string]*volumeState{}
	}
	var problems []problem.Problem
	for _, policy := range policies {
		name := policy.Template + "-" + v.Pod
		current, err := v.API.GetClaim(ctx, name)
		if err != nil {
			return err
		}
		if v.states[name] == nil {
			v.states[name] = &volumeState{}
		}
		observed := volume{name: name, policy: policy, claim: current, leaderSize: v.leaderSize(ctx, policy)}
		observed.size, observed.free = v.Space(policy.Volume)
		problems = append(problems, v.grow(ctx, observed)...)
	}
	v.Problems.Set(volumeSource, problems...)
	return nil
}

// growth is the state of a claim.
type growth int

const (
	// largeEnough needs nothing, but the next step of autoscaling is tested in advance.
	largeEnough growth = iota
	// tooSmall is smaller than the policy's size, the leader's volume, or the next step of autoscaling.
	tooSmall
	// expanding waits for the storage driver to expand the volume, and then the file system. Free space stays low
	// meanwhile, and further steps would run up to the limit.
	expanding
	// atLimit has too little free space, and may not grow.
	atLimit
)

// volume is one observation of a claim and its file system.
type volume struct {
	name       string
	policy     kubeclient.VolumePolicy
	claim      kubeclient.Claim
	size, free int64           // of the file system, in bytes
	leaderSize kubeclient.Size // see Volumes.leaderSize
}

// current returns the size that the claim has, or will have.
func (o volume) current() kubeclient.Size { return max(o.claim.Requested(), o.claim.Capacity()) }

// nextSize returns the size after one step of autoscaling, rounded up to whole gibibytes as most drivers do.
func (o volume) nextSize() kubeclient.Size {
	const gibibyte = 1 << 30
	next := math.Ceil(float64(o.current())*o.policy.ScalingFactor/gibibyte-1e-9) * gibibyte
	return kubeclient.Size(min(next, float64(o.policy.MaxCapacity)))
}

// growth returns the state of the claim, and the size that it should have. For grownFrom, see volumeState.
func (o volume) growth(grownFrom int64) (growth, kubeclient.Size) {
	low := o.policy.MaxCapacity > 0 && float64(o.free) < float64(o.size)*o.policy.MinFreePercentage/100
	waiting := o.claim.Capacity() < o.claim.Requested() || low && o.size <= grownFrom
	want := max(kubeclient.Size(o.policy.Size), o.leaderSize)
	if low && !waiting {
		want = max(want, o.nextSize())
	}
	switch {
	case want > o.current():
		return tooSmall, want
	case waiting:
		return expanding, want
	case low:
		return atLimit, want
	}
	return largeEnough, want
}

// grow enlarges one claim if necessary, and returns its problem, if it has one.
func (v *Volumes) grow(ctx context.Context, o volume) []problem.Problem {
	state := v.states[o.name]
	growth, want := o.growth(state.grownFrom)
	switch growth {
	case tooSmall:
		if err := v.API.ResizeClaim(ctx, o.name, want, false); err != nil {
			return resizeProblem(o.name, o.claim, want, err)
		}
		v.Log.Info("requested a larger volume", zap.String("claim", o.name), zap.Stringer("from", o.claim.Requested()),
			zap.Stringer("to", want), zap.Int64("free_bytes", o.free))
		state.grownFrom = o.size
		state.waitingSince = time.Now()
	case expanding:
		if state.waitingSince.IsZero() {
			state.waitingSince = time.Now()
		}
		if time.Since(state.waitingSince) >= growthDelay {
			return []problem.Problem{stalledProblem(o.name, o.claim)}
		}
	case atLimit:
		return []problem.Problem{limitProblem(o)}
	case largeEnough:
		state.waitingSince = time.Time{}
		return v.probe(ctx, o)
	}
	return nil
}

// leaderSize returns the size to which autoscaling has grown the leader's volume, within this member's limit, or zero.
// A new member needs that much before it can take a base backup.
func (v *Volumes) leaderSize(ctx context.Context, policy kubeclient.VolumePolicy) kubeclient.Size {
	leader := v.Leader()
	if policy.MaxCapacity == 0 || leader == "" || leader == v.Pod {
		return 0
	}
	c, _ := v.API.GetClaim(ctx, policy.Template+"-"+leader) // the next round tries again
	return min(c.Requested(), kubeclient.Size(policy.MaxCapacity))
}

// probe reports in advance that the next step of autoscaling would be refused.
func (v *Volumes) probe(ctx context.Context, o volume) []problem.Problem {
	next := o.nextSize()
	if next <= o.current() {
		return nil
	}
	state := v.states[o.name]
	if time.Since(state.probed) >= probeInterval || kubeclient.NotExpandable(state.probeResult) {
		state.probed = time.Now()
		state.probeResult = v.API.ResizeClaim(ctx, o.name, next, true)
	}
	if !kubeclient.NotExpandable(state.probeResult) {
		return nil
	}
	return resizeProblem(o.name, o.claim, next, state.probeResult)
}

func limitProblem(o volume) problem.Problem {
	return Codes().New(VolumeAtLimit, "claim %s has less than %g%% free, and has reached autoscaling.maxCapacity (%s)",
		o.name, o.policy.MinFreePercentage, kubeclient.Size(o.policy.MaxCapacity)).
		WithRemedy("raise maxCapacity with helm upgrade, or free space").WithField("free_bytes", float64(o.free))
}

func resizeProblem(name string, c kubeclient.Claim, want kubeclient.Size, err error) []problem.Problem {
	if kubeclient.NotExpandable(err) {
		return []problem.Problem{Codes().New(VolumeGrowthFailed,
			"claim %s cannot grow to %s: its storage class %q does not allow volume expansion",
			name, want, c.Spec.StorageClassName).
			WithRemedy("set allowVolumeExpansion in the StorageClass if its driver supports that; otherwise move " +
				"to another StorageClass, or restore the previous size and turn off autoscaling")}
	}
	return []problem.Problem{Codes().New(VolumeGrowthFailed, "could not enlarge claim %s to %s: %v", name, want, err).
		WithRemedy("check the namespace's ResourceQuota and the members' Role")}
}

func stalledProblem(name string, c kubeclient.Claim) problem.Problem {
	p := Codes().New(VolumeGrowthFailed, "the volume of claim %s has not grown to %s within %.0f minutes", name,
		c.Requested(), growthDelay.Minutes()).WithRemedy("kubectl describe pvc %s", name)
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
