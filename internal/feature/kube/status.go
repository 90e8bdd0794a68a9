package kube

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"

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
