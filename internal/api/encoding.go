package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// DecodeObject decodes data into v, and reports whether it is a JSON object. A field of an unexpected type is skipped,
// and does not affect the others (row D-75).
func DecodeObject(data []byte, v any) bool {
	err := json.Unmarshal(data, v)
	_, skipped := errors.AsType[*json.UnmarshalTypeError](err)
	return (err == nil || skipped) && bytes.HasPrefix(bytes.TrimSpace(data), []byte("{"))
}

// EncodableTags returns the tags that JSON can represent.
func EncodableTags(tags map[string]any) map[string]any {
	kept := make(map[string]any, len(tags))
	for k, v := range tags {
		if _, err := json.Marshal(v); err == nil {
			kept[k] = v
		}
	}
	return kept
}

// Tristate returns t as responses show it.
func Tristate(t pgstate.Tristate) string {
	switch t {
	case pgstate.Yes:
		return "yes"
	case pgstate.No:
		return "no"
	default:
		return "unknown"
	}
}

// Stamp formats a timestamp, such as a server's start time, as Patroni's responses do (row R-042).
func Stamp(t time.Time) string {
	return t.UTC().Format("2006-01-02 15:04:05.000000-07:00")
}

// ISOTime formats a schedule with a numeric zone, for the API and the consensus store. Not every client accepts the
// suffix Z.
func ISOTime(t time.Time) string {
	return t.Format("2006-01-02T15:04:05.999999-07:00")
}

// TimeLayouts returns the accepted timestamp layouts for the given zone formats, or for all zone formats if none is
// given. Fractional seconds are accepted in all layouts.
func TimeLayouts(zones ...string) (layouts []string) {
	if len(zones) == 0 {
		zones = []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07", " MST"}
	}
	for _, between := range []string{"T", " "} {
		for _, clock := range []string{"15:04:05", "15:04"} {
			for _, zone := range zones {
				layouts = append(layouts, "2006-01-02"+between+clock+zone)
			}
		}
	}
	return layouts
}
