package ctlcmd

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/restapi"
)

// parseSchedule parses the value of --scheduled (row L-16) and returns it in UTC. "" and "now" give the zero time. The
// zone defaults to local time and the date to today. "+30m" is relative to now.
func parseSchedule(text string, now time.Time) (time.Time, error) {
	text = strings.TrimSpace(text)
	if text == "" || strings.EqualFold(text, "now") {
		return time.Time{}, nil
	}
	if rest, ok := strings.CutPrefix(text, "+"); ok {
		d, err := time.ParseDuration(rest)
		if err != nil || d <= 0 {
			return time.Time{}, errhint.With(usagef("invalid time %q", text), "use a delay such as +30m or +2h")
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
		// Go parses an unknown zone abbreviation as UTC, which would silently shift the time.
		if zone, offset := t.Zone(); strings.HasSuffix(layout, "MST") && offset == 0 && zone != "UTC" && zone != "GMT" {
			return time.Time{}, errhint.With(usagef("unknown time zone %q", zone),
				"use a numeric offset, such as 2031-05-04T03:00+02:00")
		}
		at = t
		break
	}
	if at.IsZero() {
		return time.Time{}, errhint.With(usagef("invalid time %q", text),
			`use 2031-05-04T03:00Z, 2031-05-04T03:00+02:00, "2031-05-04 03:00" (local time) or +30m`)
	}
	if !at.After(now) {
		return time.Time{}, errhint.With(usagef("the time %s is in the past", at.UTC().Format(time.RFC3339)),
			"the current time is %s", now.UTC().Format(time.RFC3339))
	}
	return at.UTC(), nil
}
