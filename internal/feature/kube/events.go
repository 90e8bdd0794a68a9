package kube

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

// problemState tracks one active problem.
type problemState struct{ since, published time.Time }

const (
	eventPollInterval = time.Second
	// eventDelay is how long a problem must last before it is published.
	eventDelay = 5 * time.Second
	// configMapDelay covers the time that kubelets need to deliver a changed ConfigMap to all pods.
	configMapDelay = 2 * time.Minute
	// eventRepeatInterval is shorter than the hour for which Kubernetes retains an Event.
	eventRepeatInterval = 45 * time.Minute
)

// delayFor returns how long a problem must last before it is published. After every upgrade of the settings, the
// members' files differ until all kubelets have delivered the new ConfigMap.
func delayFor(code problem.Code) time.Duration {
	if code == problem.DeclaredConfigNotApplied {
		return configMapDelay
	}
	return eventDelay
}

// publishProblems publishes each persistent problem as an Event of the pod, until ctx is canceled.
func publishProblems(
	ctx context.Context, client *kubeclient.Client, env feature.Env, podName string, problems func() []problem.Problem,
) {
	known := map[string]problemState{}
	var lastError feature.LastError
	for range env.Every(ctx, eventPollInterval, func() bool { return len(problems()) > 0 }) {
		now, active := time.Now(), problems()
		messages := problem.Strings(active)
		maps.DeleteFunc(known, func(p string, _ problemState) bool { return !slices.Contains(messages, p) })
		for i, p := range messages {
			s, ok := known[p]
			if !ok {
				s.since = now
			}
			if now.Sub(s.since) >= delayFor(active[i].Code) && now.Sub(s.published) >= eventRepeatInterval {
				s.published = now
				if err := client.CreateEvent(ctx, podName, kubeclient.ReasonProblem, p); err != nil {
					if lastError.Record(err) {
						env.Log.Warn("could not publish a problem as a Kubernetes Event", zap.String("problem", p),
							zap.Error(err))
					}
					s = problemState{since: now} // retry after the delay
				}
			}
			known[p] = s
		}
	}
}

// RoleChangeReason returns ReasonSwitchover or ReasonFailover.
func RoleChangeReason(change history.RoleChange) string {
	if change.Cause.Planned() {
		return kubeclient.ReasonSwitchover
	}
	return kubeclient.ReasonFailover
}

// roleChangeService returns a service that publishes each promotion of the member self as an Event of its pod.
func roleChangeService(client *kubeclient.Client, self string) feature.Service {
	published := time.Now() // an earlier process has published the earlier ones
	run := func(ctx context.Context, env feature.Env) error {
		for _, change := range history.Decode(env.Snapshot()).RoleChanges {
			if change.To != self || !change.Time.After(published) {
				continue
			}
			if err := client.CreateEvent(ctx, self, RoleChangeReason(change), change.Summary()); err != nil {
				env.Log.Debug("could not publish a role change as a Kubernetes Event", zap.Error(err))
				break // the Controller warns of an unreachable API server
			}
			published = change.Time
		}
		return nil
	}
	return feature.Service{
		Name: "publish role changes", LeaderOnly: true,
		Run: feature.Repeat(2*feature.TickInterval, feature.DefaultTimeout, run),
	}
}
