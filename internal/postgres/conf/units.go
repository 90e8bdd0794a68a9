package conf

import (
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// FormatBytes formats a size in the largest unit that yields an integer.
func FormatBytes(n int64) string {
	for _, u := range []struct {
		unit int64
		name string
	}{{1 << 40, "TB"}, {1 << 30, "GB"}, {1 << 20, "MB"}, {1 << 10, "kB"}} {
		if n != 0 && n%u.unit == 0 {
			return strconv.FormatInt(n/u.unit, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10) + "B"
}

// SameValue reports whether two values are equivalent for a parameter with the given vartype and unit from pg_settings.
func SameValue(a, b, vartype, unit string) bool {
	if strings.EqualFold(strings.TrimSpace(a), strings.TrimSpace(b)) {
		return true
	}
	switch vartype {
	case "integer", "real":
		x, err := inBaseUnit(a, unit)
		y, err2 := inBaseUnit(b, unit)
		return err == nil && err2 == nil && x == y
	case "bool", "enum": // many enums also accept booleans
		return parseBool(a) != "" && parseBool(a) == parseBool(b)
	}
	return false
}

// parseBool returns "on" or "off" for a boolean or an unambiguous prefix of one, and "" otherwise.
func parseBool(s string) string {
	s = strings.ToLower(strings.TrimSpace(s))
	for word, value := range map[string]string{
		"true": "on", "yes": "on", "on": "on", "1": "on", "false": "off", "no": "off", "off": "off", "0": "off",
	} {
		if s != "" && s != "o" && strings.HasPrefix(word, s) {
			return value
		}
	}
	return ""
}

// inBaseUnit converts a value to the base unit of its parameter.
func inBaseUnit(s, unit string) (float64, error) {
	text, given := pgoptions.SplitUnit(s)
	num, err := strconv.ParseFloat(text, 64)
	if err != nil || given == "" {
		return num, err
	}
	sizes := map[string]float64{
		"us": 1e-3, "ms": 1, "s": 1e3, "min": 60e3, "h": 3600e3, "d": 86400e3,
		"B": 1, "kB": 1 << 10, "8kB": 8 << 10, "16kB": 16 << 10, "32kB": 32 << 10, "MB": 1 << 20, "GB": 1 << 30,
		"TB": 1 << 40,
	}
	from, to := sizes[given], sizes[unit]
	if from == 0 || to == 0 {
		return 0, fmt.Errorf("%q cannot be converted to unit %q", s, unit)
	}
	return math.Round(num * from / to), nil
}
