package kubeclient

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/pgha/pgha/internal/api/kube/report"
)

// Requests returns the requests for the cluster of the named pod. managed is false if no operator manages the cluster.
func (c *Client) Requests(ctx context.Context, podName string) (requests []report.Request, managed bool, err error) {
	set, err := c.GetStatefulSet(ctx, StatefulSetOf(podName))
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
	return c.Annotate(ctx, podName, report.StatusAnnotation, text)
}

// PublishHeartbeat sets report.HeartbeatAnnotation on the local pod.
func (c *Client) PublishHeartbeat(ctx context.Context, podName, value string) error {
	return c.Annotate(ctx, podName, report.HeartbeatAnnotation, value)
}
