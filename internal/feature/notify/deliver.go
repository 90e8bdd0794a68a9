package notify

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	// SendTimeout limits one request to a target.
	SendTimeout = 10 * time.Second
	// The delay before a failed delivery is repeated doubles from pollInterval to maxRetryDelay.
	maxRetryDelay = time.Minute
	// refreshInterval is how often Alertmanager receives the conditions that last, because it keeps them only in
	// memory.
	refreshInterval = time.Minute
)

func enabledTargets(settings config.Notify) map[string]config.NotifyTarget {
	targets := settings.Targets()
	maps.DeleteFunc(targets, func(_ string, t config.NotifyTarget) bool { return !t.Enabled() })
	return targets
}

// deliver sends the pending messages to one target until ctx ends.
func (n *Notifier) deliver(ctx context.Context, env feature.Env, name string) error {
	var retryAt, refreshAt time.Time
	backoff := wait.Backoff{Min: pollInterval, Max: maxRetryDelay}
	var failures int
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-n.wake[name]:
		}
		if time.Now().Before(retryAt) && n.opt.Settings().Targets()[name].Enabled() {
			continue
		}
		refresh := name == alertmanager && time.Now().After(refreshAt)
		if err := n.deliverPending(ctx, env.Log, name, refresh); err != nil {
			failures++
			retryAt = time.Now().Add(backoff.After(failures))
			env.Problems.Set("delivery",
				Codes().New(NotificationFailed, "could not send a notification to %s: %v", name, err).
					WithRemedy("check pgha.notify.%s, and run pghactl notify --test", name))
			continue
		}
		if refresh {
			refreshAt = time.Now().Add(refreshInterval)
		}
		if failures != 0 {
			failures = 0
			env.Problems.Clear("delivery")
		}
	}
}

// deliverPending makes one attempt for each pending message and, with refresh, for each condition that lasts.
func (n *Notifier) deliverPending(ctx context.Context, log *zap.Logger, name string, refresh bool) (failure error) {
	settings := n.opt.Settings()
	target := settings.Targets()[name]
	if !target.Enabled() {
		return nil
	}
	least, recipient := problem.Severity(cmp.Or(target.MinSeverity, settings.MinSeverity, string(problem.Warning))),
		name
	if refresh {
		recipient = "" // has received nothing
	}
	n.mu.Lock()
	keys := n.ledger.pending(recipient, least, time.Now())
	n.mu.Unlock()
	for _, key := range keys {
		e, ok := n.deliverable(key)
		repeated := slices.Contains(e.Delivered, name)
		if !ok || repeated && e.Status != Firing {
			continue
		}
		err := n.send(ctx, name, target, key, e)
		if _, rejected := errors.AsType[rejectedError](err); rejected {
			failure = err // the target may accept the other messages
			continue
		} else if err != nil {
			return err
		}
		if !repeated {
			log.Info("notification sent", zap.String("target", name), zap.String("title", e.Title))
			e.Delivered = []string{name}
			n.mu.Lock()
			n.ledger.merge(ledger{Entries: map[string]entry{key: e}})
			n.mu.Unlock()
		}
	}
	return failure
}

// deliverable returns the current entry of a key, and whether this member may deliver it now.
func (n *Notifier) deliverable(key string) (entry, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	e, ok := n.ledger.Entries[key]
	return e, ok && n.mayDeliver != nil && n.mayDeliver(key) && time.Now().Before(n.deliverUntil)
}

// TestResult is the outcome of a test message. Its JSON form is documented output of pghactl.
type TestResult struct {
	Member string `json:"member"`
	// Target is empty if the member has none, or could not be reached.
	Target string `json:"target,omitempty"`
	Error  string `json:"error,omitempty"`
}

func (n *Notifier) testRoute() feature.Route[feature.NoBody, []TestResult] {
	return feature.Route[feature.NoBody, []TestResult]{
		Method: http.MethodPost, Path: TestPath, Access: restapi.Admin, Timeout: 2 * SendTimeout, Serve: n.sendTest,
		Action: "test the notifications of $member",
	}
}

// sendTest sends a test message to each target, whatever its minimum severity.
func (n *Notifier) sendTest(r *http.Request, _ feature.NoBody) ([]TestResult, error) {
	now, targets := time.Now().UTC(), enabledTargets(n.opt.Settings())
	key := "test/" + n.opt.Member + "/" + now.Format(time.RFC3339Nano)
	e := entry{Version: now.UnixMilli(), Message: Message{
		ID: n.opt.Scope + "/" + key, Cluster: n.opt.Scope, Code: "test", Status: Event, Severity: problem.Info,
		Since:   now,
		Members: []string{n.opt.Member}, Title: "test message from member " + n.opt.Member,
		Details: "Sent by pghactl notify --test.",
	}}
	return parallel.Map(slices.Sorted(maps.Keys(targets)), func(name string) TestResult {
		result := TestResult{Member: n.opt.Member, Target: name}
		if err := n.send(r.Context(), name, targets[name], key, e); err != nil {
			result.Error = err.Error()
		}
		return result
	}), nil
}
