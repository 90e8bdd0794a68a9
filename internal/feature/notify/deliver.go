package notify

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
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
		Method: http.MethodPost, Path: TestPath, Access: api.Admin, Timeout: 2 * SendTimeout, Serve: n.sendTest,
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

// Names of targets, as in the configuration. The third is "webhook".
const (
	ntfy         = "ntfy"
	alertmanager = "alertmanager"
)

const (
	// maxNtfyBytes keeps a message below the size at which ntfy turns it into an attachment.
	maxNtfyBytes = 4000
	// An alert ends after alertLifetime unless it is refreshed. That is long, because the loss of all members must not
	// look like a recovery. An event lasts long enough for the usual group_wait and group_interval.
	alertLifetime = 6 * time.Hour
	eventLifetime = 15 * time.Minute
)

// rejectedError is the status code of a response other than 2xx. The body is omitted, because it may echo a secret.
type rejectedError int

func (e rejectedError) Error() string {
	return fmt.Sprintf("it responded with status %d %s", int(e), http.StatusText(int(e)))
}

// send delivers one message. Its error contains neither the token nor the path of the URL.
func (n *Notifier) send(ctx context.Context, name string, target config.NotifyTarget, key string, e entry) error {
	address, err := readSecret(target.URL, target.URLFile)
	if err != nil {
		return fmt.Errorf("could not read url_file: %w", err)
	}
	if !config.IsHTTPURL(address) {
		return fmt.Errorf("%s does not contain an http or https URL", target.URLFile)
	}
	token, err := readSecret(target.Token, target.TokenFile)
	if err != nil {
		return fmt.Errorf("could not read token_file: %w", err)
	}
	header := http.Header{"Content-Type": {"application/json"}, "User-Agent": {"pgha-agent"}}
	var body []byte
	switch name {
	case ntfy:
		body = ntfyMessage(e.Message, header)
	case alertmanager:
		address = strings.TrimSuffix(strings.TrimSuffix(address, "/"), "/api/v2/alerts") + "/api/v2/alerts"
		body, err = json.Marshal(alerts(key, e, time.Now()))
	default:
		body, err = json.Marshal(struct {
			Message
			Text string `json:"text"` // what chat services display
		}{e.Message, e.headline() + "\n" + e.Details})
	}
	if err != nil {
		return err
	}
	if token != "" {
		header.Set("Authorization", "Bearer "+token)
	}
	return n.post(ctx, address, header, body)
}

func (n *Notifier) post(ctx context.Context, address string, header http.Header, body []byte) error {
	ctx, cancel := context.WithTimeout(ctx, SendTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(body))
	if err != nil {
		return errors.New("the URL is invalid")
	}
	req.Header, req.Close = header, true
	// A redirect would drop the body or pass on the token.
	client := http.Client{
		Transport:     n.opt.Transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	resp, err := client.Do(req)
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("no response from %s within %s", req.URL.Host, SendTimeout)
	}
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		return wrapped.Err // without the URL
	} else if err != nil {
		return err
	}
	_ = resp.Body.Close() // only the status matters
	if resp.StatusCode/100 != 2 {
		return rejectedError(resp.StatusCode)
	}
	return nil
}

func readSecret(value config.Secret, file string) (string, error) {
	if file == "" {
		return strings.TrimSpace(value.Reveal()), nil
	}
	text, err := textfile.ReadFile(file)
	return strings.TrimSpace(string(text)), err
}

func (m Message) headline() string { return "[" + m.Cluster + "] " + m.Title }

// ntfyMessage sets ntfy's headers and returns the body.
func ntfyMessage(m Message, header http.Header) []byte {
	priority, emoji := "default", "information_source"
	switch {
	case m.Status == Resolved:
		emoji = "white_check_mark"
	case m.Severity == problem.Critical:
		priority, emoji = "urgent", "rotating_light"
	case m.Severity == problem.Warning:
		priority, emoji = "high", "warning"
	}
	header.Set("Content-Type", "text/plain; charset=utf-8")
	header.Set("Title", mime.BEncoding.Encode("utf-8", m.headline()))
	header.Set("Priority", priority)
	header.Set("Tags", emoji+","+m.Code)
	return []byte(strings.ToValidUTF8(m.Details[:min(len(m.Details), maxNtfyBytes)], ""))
}

// alert is an alert in version 2 of Alertmanager's API.
type alert struct {
	Labels      map[string]string `json:"labels"`
	Annotations map[string]string `json:"annotations"`
	StartsAt    time.Time         `json:"startsAt"`
	EndsAt      time.Time         `json:"endsAt"`
}

// alerts returns the alert for an entry. Labels identify an alert, so those with an earlier severity are ended.
func alerts(key string, e entry, now time.Time) []alert {
	with := func(severity problem.Severity, lifetime time.Duration) alert {
		a := alert{
			Labels: map[string]string{
				"alertname": "pgha_" + e.Code,
				"cluster":   e.Cluster,
				"severity":  string(severity),
				"key":       key,
			},
			Annotations: map[string]string{
				"summary":     e.headline(),
				"description": e.Details,
				"members":     strings.Join(e.Members, ", "),
			},
			StartsAt: e.Since, EndsAt: now.Add(lifetime),
		}
		if a.StartsAt.After(now) { // it comes from another member's clock
			a.StartsAt = now
		}
		return a
	}
	list := []alert{with(e.Severity, map[Status]time.Duration{Firing: alertLifetime, Event: eventLifetime}[e.Status])}
	for _, severity := range e.Escalated {
		list = append(list, with(severity, 0))
	}
	return list
}
