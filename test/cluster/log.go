package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"
)

// Event selects entries of an agent's log by an identifier that is not reworded: a rule ID, a problem code or the kind
// of a job. Unlike the journal in GET /pgha/why, the log outlasts a restart of the agent.
type Event struct {
	field, value string
	// message tells the start of a job from its end.
	message string
	details []string
}

// Rule selects a decision or a removal by this rule of docs/reference/rules.md.
func Rule(id string) Event { return Event{field: "rule", value: id} }

// Problem selects the appearance of a problem with this code of docs/reference/problems.md.
func Problem(code string) Event { return Event{field: "code", value: code} }

// JournalEvent selects a one-time event by its ID in the journal.
func JournalEvent(id string) Event { return Event{field: "event", value: id} }

// JobStarted selects the start of a job, such as "clone".
func JobStarted(kind string) Event { return Event{field: "job", value: kind, message: "job started"} }

// JobCompleted selects the successful end of a job.
func JobCompleted(kind string) Event {
	return Event{field: "job", value: kind, message: "job completed"}
}

// JobFailed selects the failure of a job.
func JobFailed(kind string) Event { return Event{field: "job", value: kind, message: "job failed"} }

// With also requires these texts in the entry, ignoring case. It is for details that have no identifier, such as a
// member's name or another program's error.
func (e Event) With(details ...string) Event {
	e.details = details
	return e
}

func (e Event) String() string {
	return strings.TrimSpace(fmt.Sprintf("%s %s=%s %q", e.message, e.field, e.value, e.details))
}

// matches expects the default format of a line: a message, followed by the fields as a JSON object.
func (e Event) matches(line string) bool {
	message, rest, found := strings.Cut(line, ` {"`)
	if !found || !strings.HasSuffix(message, e.message) || !strings.Contains(rest, e.value) {
		return false
	}
	var fields map[string]any
	if err := json.Unmarshal([]byte(`{"`+rest), &fields); err != nil {
		return false
	}
	return fields[e.field] == e.value && containsAll(line, e.details)
}

// Reported reports whether the agent has logged the event since the last MarkLogs.
func (m *Member) Reported(e Event) bool { return m.logHas(e.matches) }

// WaitEvent waits until the agent has logged the event since the last MarkLogs.
func (c *Cluster) WaitEvent(ctx context.Context, m *Member, timeout time.Duration, e Event) error {
	return c.WaitFor(ctx, timeout, fmt.Sprintf("%s to report %s", m.Name, e), func(context.Context) (bool, string) {
		return m.Reported(e), "no such entry"
	})
}

// Logged reports whether a line of the agent's log since the last MarkLogs contains all of the words, ignoring case.
// Use it only for what no Event describes.
func (m *Member) Logged(words ...string) bool {
	return m.logHas(func(line string) bool { return containsAll(line, words) })
}

// WaitLog waits until Logged is true.
func (c *Cluster) WaitLog(ctx context.Context, m *Member, timeout time.Duration, words ...string) error {
	what := fmt.Sprintf("a log line of %s with %q", m.Name, words)
	return c.WaitFor(ctx, timeout, what, func(context.Context) (bool, string) {
		return m.Logged(words...), "no such line"
	})
}

// MarkLogs hides everything that has been logged so far from Reported and Logged.
func (c *Cluster) MarkLogs() {
	for _, m := range c.Members {
		if info, err := os.Stat(m.LogFile()); err == nil {
			m.logged = info.Size()
		}
	}
}

func (m *Member) logHas(match func(line string) bool) bool {
	text, err := os.ReadFile(m.LogFile())
	if err != nil {
		return false
	}
	for line := range strings.SplitSeq(string(text[min(m.logged, int64(len(text))):]), "\n") {
		if match(line) {
			return true
		}
	}
	return false
}

func containsAll(line string, words []string) bool {
	for _, word := range words {
		if !strings.Contains(strings.ToLower(line), strings.ToLower(word)) {
			return false
		}
	}
	return true
}
