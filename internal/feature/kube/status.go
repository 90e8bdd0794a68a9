package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube/report"
)

// Requests returns the requests for the cluster of the named pod. managed is false if no operator manages the cluster.
func (c *Client) Requests(ctx context.Context, podName string) (requests []report.Request, managed bool, err error) {
	set, err := c.getStatefulSet(ctx, statefulSetOf(podName))
	text, managed := set.Metadata.Annotations[report.RequestsAnnotation]
	if err != nil || !managed {
		return nil, false, err
	}
	if err := json.Unmarshal([]byte(text), &requests); err != nil {
		return nil, true, fmt.Errorf("could not parse the annotation %s: %w", report.RequestsAnnotation, err)
	}
	return requests, true, nil
}

// PublishFailure makes text the status of a member whose agent cannot start, if an operator manages the cluster.
func (c *Client) PublishFailure(ctx context.Context, podName, text string) error {
	if _, managed, err := c.Requests(ctx, podName); !managed {
		return err
	}
	status, _ := json.Marshal(report.Status{Critical: podName + ": " + text}) // plain structs always have a JSON form
	return c.PublishStatus(ctx, podName, string(status))
}

// PublishStatus sets report.StatusAnnotation on the local pod. An empty text removes it.
func (c *Client) PublishStatus(ctx context.Context, podName, text string) error {
	return c.annotate(ctx, podName, report.StatusAnnotation, text)
}

// PublishHeartbeat sets report.HeartbeatAnnotation on the local pod.
func (c *Client) PublishHeartbeat(ctx context.Context, podName, value string) error {
	return c.annotate(ctx, podName, report.HeartbeatAnnotation, value)
}

func (c *Client) annotate(ctx context.Context, podName, key, text string) error {
	var value any // JSON null
	if text != "" {
		value = text
	}
	patch := map[string]any{"metadata": map[string]any{"annotations": map[string]any{key: value}}}
	if err := c.call(ctx, http.MethodPatch, podsPath, podName, contentMergePatch, patch, nil); err != nil {
		return fmt.Errorf("could not annotate pod %s: %w", podName, err)
	}
	return nil
}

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

// PublishProblems publishes each persistent problem as an Event of the pod, until ctx is canceled.
func (c *Client) PublishProblems(
	ctx context.Context, env feature.Env, podName string, problems func() []problem.Problem,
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
				if err := c.CreateEvent(ctx, podName, ReasonProblem, p); err != nil {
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

// maxMessageBytes is the size limit of an Event's message.
const maxMessageBytes = 1024

// The reasons of Events. All but ReasonSwitchover are warnings.
const (
	ReasonProblem    = "Problem"
	ReasonSwitchover = "Switchover"
	ReasonFailover   = "Failover"
)

// RoleChangeReason returns ReasonSwitchover or ReasonFailover.
func RoleChangeReason(change history.RoleChange) string {
	if change.Cause.Planned() {
		return ReasonSwitchover
	}
	return ReasonFailover
}

// roleChangeService returns a service that publishes each promotion of the member self as an Event of its pod.
func roleChangeService(api *Client, self string) feature.Service {
	published := time.Now() // an earlier process has published the earlier ones
	run := func(ctx context.Context, env feature.Env) error {
		for _, change := range history.Decode(env.Snapshot()).RoleChanges {
			if change.To != self || !change.Time.After(published) {
				continue
			}
			if err := api.CreateEvent(ctx, self, RoleChangeReason(change), change.Summary()); err != nil {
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

// CreateEvent creates an Event for a pod. A message that exceeds the size limit is truncated.
func (c *Client) CreateEvent(ctx context.Context, podName, reason, message string) error {
	var p pod // `kubectl describe` shows only Events that carry the pod's UID
	if err := c.call(ctx, http.MethodGet, podsPath, podName, "", nil, &p); err != nil {
		return fmt.Errorf("could not read pod %s: %w", podName, err)
	}
	if len(message) > maxMessageBytes {
		// Drop an incomplete character, which JSON encoding would expand to three bytes per byte.
		message = strings.ToValidUTF8(message[:maxMessageBytes-3], "") + "..."
	}
	eventType := "Warning"
	if reason == ReasonSwitchover {
		eventType = "Normal"
	}
	event := map[string]any{
		"metadata":  map[string]any{"generateName": podName + "-"},
		"eventTime": time.Now().UTC().Format("2006-01-02T15:04:05.000000Z07:00"),
		"type":      eventType, "reason": reason, "action": "Report", "message": message,
		"reportingComponent": "pgha-agent", "reportingInstance": podName,
		"involvedObject": map[string]any{
			"apiVersion": "v1", "kind": "Pod", "namespace": c.namespace, "name": podName, "uid": p.Metadata.UID,
		},
	}
	if err := c.call(ctx, http.MethodPost, eventsPath, "", contentJSON, event, nil); err != nil {
		return fmt.Errorf("could not create Event: %w", err)
	}
	return nil
}
