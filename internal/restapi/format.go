package restapi

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// tagText formats a tag's value for comparison with a tag_ parameter (row R-031). Strings are unchanged and other
// values are lowercase.
func tagText(v any) string {
	switch v := v.(type) {
	case string:
		return v
	case nil:
		return "none"
	case bool:
		return strconv.FormatBool(v)
	case float64: // 1.0 keeps its decimal point
		text := strconv.FormatFloat(v, 'f', -1, 64)
		if !strings.Contains(text, ".") {
			text += ".0"
		}
		return text
	default:
		return strings.ToLower(fmt.Sprint(v))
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
