package history

import (
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
)

// Event is a record in the words that pghactl and the web UI show.
type Event struct {
	Time     time.Time
	Severity problem.Severity
	Summary  string
	Notes    []string
	// RoleChange is set if the event is one.
	RoleChange *RoleChange
}

// Events returns all records of l and the given events, oldest first.
func (l Log) Events(more ...Event) []Event {
	losses := slices.DeleteFunc(slices.Clone(l.Losses), func(loss Loss) bool { return loss.Bytes == 0 })
	all := slices.Concat(eventsOf(l.Changes), eventsOf(l.Refusals), eventsOf(l.Unauthenticated),
		eventsOf(l.RoleChanges), eventsOf(l.Interruptions), eventsOf(l.Unprotected), eventsOf(losses), more)
	slices.SortStableFunc(all, func(a, b Event) int { return a.Time.Compare(b.Time) })
	return all
}

func eventsOf[T interface{ event() Event }](records []T) (events []Event) {
	for _, record := range records {
		e := record.event()
		e.Notes = slices.DeleteFunc(e.Notes, func(note string) bool { return note == "" })
		events = append(events, e)
	}
	return events
}

// prefixed returns prefix and text, or "" if text is empty.
func prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}
