package kubeclient

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/kubeapi"
)

// maxMessageBytes is the size limit of an Event's message.
const maxMessageBytes = 1024

// The reasons of Events. All but ReasonSwitchover are warnings.
const (
	ReasonProblem    = "Problem"
	ReasonSwitchover = "Switchover"
	ReasonFailover   = "Failover"
)

// CreateEvent creates an Event for a pod. A message that exceeds the size limit is truncated.
func (c *Client) CreateEvent(ctx context.Context, podName, reason, message string) error {
	var p Pod // `kubectl describe` shows only Events that carry the pod's UID
	if err := c.Call(ctx, http.MethodGet, PodsPath, podName, "", nil, &p); err != nil {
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
			"apiVersion": "v1", "kind": "Pod", "namespace": c.Namespace(), "name": podName, "uid": p.Metadata.UID,
		},
	}
	if err := c.Call(ctx, http.MethodPost, EventsPath, "", kubeapi.ContentJSON, event, nil); err != nil {
		return fmt.Errorf("could not create Event: %w", err)
	}
	return nil
}
