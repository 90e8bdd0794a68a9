package notify

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
)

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
	text, err := os.ReadFile(file)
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
