package main

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/restapi"
)

// parseSchedule reads a time of day for something to be scheduled (row L-16). Empty and "now" mean at
// once, which is the zero time. A time without a zone is meant in the local one, one without a day is
// today; "+30m" counts from now. The result is in UTC.
func parseSchedule(text string, now time.Time) (time.Time, error) {
	text = strings.TrimSpace(text)
	if text == "" || strings.EqualFold(text, "now") {
		return time.Time{}, nil
	}
	if rest, ok := strings.CutPrefix(text, "+"); ok {
		d, err := time.ParseDuration(rest)
		if err != nil || d <= 0 {
			return time.Time{}, admin.WithHint(usagef("cannot read the time %q", text), "write a delay such as +30m or +2h")
		}
		return now.Add(d).UTC().Truncate(time.Second), nil
	}
	if _, err := time.Parse("15:04", text); err == nil {
		text = now.Format(time.DateOnly) + " " + text
	}
	var at time.Time
	for _, layout := range slices.Concat(restapi.TimeLayouts(), restapi.TimeLayouts("")) {
		t, err := time.ParseInLocation(layout, text, now.Location())
		if err != nil {
			continue
		}
		// An abbreviation that is not known here reads as if it were UTC.
		if zone, offset := t.Zone(); strings.HasSuffix(layout, "MST") && offset == 0 && zone != "UTC" && zone != "GMT" {
			return time.Time{}, admin.WithHint(usagef("cannot read the time zone %q", zone), "write the offset, such as 2031-05-04T03:00+02:00")
		}
		at = t
		break
	}
	if at.IsZero() {
		return time.Time{}, admin.WithHint(usagef("cannot read the time %q", text),
			"write it like 2031-05-04T03:00Z, 2031-05-04T03:00+02:00, \"2031-05-04 03:00\" (local time) or +30m")
	}
	if !at.After(now) {
		return time.Time{}, admin.WithHint(usagef("the time %s is in the past", at.UTC().Format(time.RFC3339)), "it is now %s", now.UTC().Format(time.RFC3339))
	}
	return at.UTC(), nil
}
