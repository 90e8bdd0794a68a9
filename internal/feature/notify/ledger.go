package notify

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
)

const (
	// holdTime is how long a condition must last before it is sent, and how long it must be absent before it counts as
	// resolved. A switchover or a restart is shorter.
	holdTime = 10 * time.Second
	// Each recurrence within repeatWindow makes a condition wait four times as long before it counts as resolved, up to
	// maxResolveDelay. That folds a flapping condition into one message.
	repeatWindow    = time.Hour
	maxResolveDelay = 30 * time.Minute
	// deliveryWindow is how long events and resolutions are retried. A condition is retried as long as it lasts.
	deliveryWindow = time.Hour
	// memory is how long an entry or an absent member is remembered.
	memory = 24 * time.Hour
)

// Status is the kind of a Message.
type Status string

// The kinds of messages.
const (
	Firing   Status = "firing"   // a condition has begun or become worse
	Resolved Status = "resolved" // it has ended
	Event    Status = "event"    // something has happened, such as a failover
)

// Message is one notification. Its JSON form is the documented body of a webhook request.
type Message struct {
	// ID stays the same if the message is retried or sent by another member.
	ID      string `json:"id"`
	Cluster string `json:"cluster"`
	// Code is a problem code, "failover", "switchover" or "test".
	Code     string           `json:"code"`
	Service  problem.Service  `json:"service,omitempty"`
	Status   Status           `json:"status"`
	Severity problem.Severity `json:"severity"`
	Members  []string         `json:"members,omitempty"`
	Title    string           `json:"title"`
	Details  string           `json:"details,omitempty"`
	// Since is when the condition began or the event happened.
	Since time.Time `json:"since"`
}

// entry is the latest message about one condition or event.
type entry struct {
	Message
	// Version orders the entries with one key. It is the time of the change in milliseconds, unless clocks differ.
	Version int64 `json:"version"`
	// Repeats counts the recent recurrences of the condition.
	Repeats int `json:"repeats,omitempty"`
	// Escalated lists the lower severities that this occurrence has had.
	Escalated []problem.Severity `json:"escalated,omitempty"`
	// Delivered lists the targets that have accepted this version.
	Delivered []string `json:"delivered,omitempty"`
}

func (e entry) age(now time.Time) time.Duration { return now.Sub(time.UnixMilli(e.Version)) }

// ledger records what has been sent. Members copy it from each other, so that any of them can take over as the sender.
type ledger struct {
	// Started is when the first member began to keep this ledger. Earlier events are not sent.
	Started time.Time        `json:"started"`
	Entries map[string]entry `json:"entries"`
}

func (l ledger) clone() ledger { return ledger{l.Started, maps.Clone(l.Entries)} }

// merge adds what another member's ledger has. The result does not depend on the order of merges.
func (l *ledger) merge(other ledger) {
	if !other.Started.IsZero() && other.Started.Before(l.Started) {
		l.Started = other.Started
	}
	for key, theirs := range other.Entries {
		switch ours := l.Entries[key]; {
		case theirs.Version > ours.Version:
			l.Entries[key] = theirs
		case theirs.Version == ours.Version:
			ours.Delivered = union(ours.Delivered, theirs.Delivered)
			l.Entries[key] = ours
		}
	}
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// put stores a new version, which has not been delivered.
func (l *ledger) put(key string, e entry, now time.Time) {
	e.Version, e.Delivered = max(l.Entries[key].Version+1, now.UnixMilli()), nil
	e.ID = e.Cluster + "/" + key
	if e.Status != Event {
		e.ID += fmt.Sprint("/", e.Version)
	}
	l.Entries[key] = e
}

// forget removes old entries. current holds the conditions that exist now, and is nil if they are unknown.
func (l *ledger) forget(current map[string]Message, absent map[string]time.Time, now time.Time) {
	maps.DeleteFunc(l.Entries, func(key string, e entry) bool {
		if e.Status != Firing {
			return e.age(now) > memory
		}
		_, lasts := current[key]
		return current != nil && !lasts && e.age(now) > memory && absent[key].IsZero()
	})
}

// pending returns the keys of the messages that a target has yet to receive, oldest first.
func (l *ledger) pending(target string, least problem.Severity, now time.Time) (keys []string) {
	for key, e := range l.Entries {
		if e.Severity.Rank() <= least.Rank() && !slices.Contains(e.Delivered, target) &&
			(e.Status == Firing || e.age(now) < deliveryWindow) {
			keys = append(keys, key)
		}
	}
	slices.SortFunc(keys, func(a, b string) int {
		return cmp.Or(cmp.Compare(l.Entries[a].Version, l.Entries[b].Version), strings.Compare(a, b))
	})
	return keys
}

// timers holds, by key, since when a condition has differed from the ledger. Only the sender has them.
type timers struct {
	present, absent map[string]time.Time
}

// update enters the conditions that have begun, become worse or ended. ended reports whether the absence of a
// condition proves its end, which it does not if the affected member is unreachable.
func (l *ledger) update(t *timers, current map[string]Message, ended func(entry) bool, now time.Time) {
	before := *t
	*t = timers{present: map[string]time.Time{}, absent: map[string]time.Time{}}
	for key, m := range current {
		old := l.Entries[key]
		if old.Status == Firing && m.Severity.Rank() >= old.Severity.Rank() &&
			len(union(old.Members, m.Members)) == len(old.Members) {
			continue
		}
		m.Since = cmp.Or(before.present[key], now)
		if now.Sub(m.Since) < holdTime {
			t.present[key] = m.Since
			continue
		}
		l.put(key, old.fire(m, now), now)
	}
	for key, e := range l.Entries {
		if _, lasts := current[key]; lasts || e.Status != Firing || !ended(e) {
			continue
		}
		since := cmp.Or(before.absent[key], now)
		if now.Sub(since) < min(holdTime<<(2*min(e.Repeats, 4)), maxResolveDelay) {
			t.absent[key] = since
			continue
		}
		l.put(key, e.resolve(since), now)
	}
	l.forget(current, t.absent, now)
}

// fire returns the entry that follows e when a condition begins or becomes worse.
func (e entry) fire(m Message, now time.Time) entry {
	next := entry{Message: m}
	next.Status, next.Since = Firing, m.Since.UTC()
	switch {
	case e.Status == Firing:
		next.Since = e.Since
		next.Repeats = e.Repeats
		next.Escalated = e.Escalated
		next.Members = union(e.Members, m.Members)
		if m.Severity.Rank() < e.Severity.Rank() {
			next.Escalated = append(slices.Clone(e.Escalated), e.Severity)
		} else {
			next.Severity = e.Severity
		}
	case e.Status == Resolved && e.age(now) < repeatWindow:
		next.Repeats = e.Repeats + 1
	}
	return next
}

// resolve returns the entry for a condition that ended at the given time.
func (e entry) resolve(at time.Time) entry {
	e.Status, e.Details = Resolved,
		fmt.Sprintf("After about %s. It was: %s", at.Sub(e.Since).Round(time.Second), e.Title)
	e.Title = "resolved: " + e.Title
	return e
}
