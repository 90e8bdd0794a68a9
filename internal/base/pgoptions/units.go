package pgoptions

import (
	"encoding/json"
	"errors"
	"math"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// ParseBool parses on, off, true, false, yes, no, 1 and 0, case-insensitively. It rejects one-letter forms.
func ParseBool(s string) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(s)) {
	case "on", "true", "yes", "1":
		return true, nil
	case "off", "false", "no", "0":
		return false, nil
	default:
		return false, errors.New("expected true or false")
	}
}

// Truthy interprets a JSON or YAML value as Patroni interprets a flag (row C-130). Null, zero and empty values are
// false, so the string "false" is true.
func Truthy(v any) bool {
	if n, ok := v.(json.Number); ok {
		f, err := n.Float64()
		return err != nil || f != 0
	}
	r := reflect.ValueOf(v)
	if k := r.Kind(); k == reflect.Map || k == reflect.Slice {
		return r.Len() > 0
	}
	return r.IsValid() && !r.IsZero()
}

// SplitUnit splits a value such as "30 min".
func SplitUnit(s string) (number, unit string) {
	s = strings.TrimSpace(s)
	i := strings.IndexFunc(s, func(r rune) bool {
		return (r < '0' || r > '9') && r != '.' && r != '-' && r != '+'
	})
	if i < 0 {
		return s, ""
	}
	return s[:i], strings.TrimSpace(s[i:])
}

// ParseBytes parses a size with a binary unit. A number without a unit is multiplied by bare.
func ParseBytes(s string, bare int64) (int64, error) {
	bad := errors.New("expected a size, e.g. 16777216 or 16MB")
	number, unit := SplitUnit(s)
	scale := bare
	switch strings.ToLower(unit) {
	case "":
	case "b":
		scale = 1
	case "kb", "k":
		scale = 1 << 10
	case "mb", "m":
		scale = 1 << 20
	case "gb", "g":
		scale = 1 << 30
	case "tb", "t":
		scale = 1 << 40
	default:
		return 0, bad
	}
	f, err := strconv.ParseFloat(number, 64)
	if err != nil || math.IsNaN(f) || math.Abs(f*float64(scale)) > 1<<60 {
		return 0, bad
	}
	return int64(math.Round(f * float64(scale))), nil
}

// Longest bounds every duration. It is far above any sensible setting, and far below where arithmetic with
// time.Duration overflows.
const Longest = 365 * 24 * time.Hour

// ErrTooLong is returned for a duration above Longest.
var ErrTooLong = errors.New("expected at most 365 days")

// ParseDuration parses a number of seconds, or a number with a PostgreSQL or Go unit.
func ParseDuration(s string) (time.Duration, error) {
	bad := errors.New("expected seconds, or a number with a unit, e.g. 10, 1.5 or 300ms")
	number, unit := SplitUnit(s)
	var scale time.Duration
	switch unit {
	case "", "s", "sec":
		scale = time.Second
	case "us", "µs":
		scale = time.Microsecond
	case "ms":
		scale = time.Millisecond
	case "m", "min":
		scale = time.Minute
	case "h":
		scale = time.Hour
	case "d":
		scale = 24 * time.Hour
	default:
		// Go's own form may have several units, such as 1m30s.
		d, err := time.ParseDuration(strings.TrimSpace(s))
		if err != nil {
			return 0, bad
		}
		number, scale = strconv.FormatInt(int64(d), 10), time.Nanosecond
	}
	f, err := strconv.ParseFloat(number, 64)
	if err != nil || math.IsNaN(f) {
		return 0, bad
	}
	f = math.Round(f * float64(scale))
	if math.Abs(f) > float64(Longest) {
		return 0, ErrTooLong
	}
	return time.Duration(f), nil
}
