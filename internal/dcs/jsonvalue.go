package dcs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
)

// parseJSON parses exactly one JSON value and keeps numbers as text. It returns false for other input, since any value
// in the store may have been edited manually (row D-75).
func parseJSON(value []byte) (any, bool) {
	v, err := jsondoc.Parse(value)
	return v, err == nil
}

// parseObject parses a JSON object. It returns nil and false for other input.
func parseObject(value []byte) (map[string]any, bool) {
	m, err := jsondoc.Object(value)
	return m, err == nil
}

// asString returns a JSON string, or "" for other types.
func asString(v any) string {
	s, _ := v.(string)
	return s
}

// asObject returns a JSON object, which may be encoded inside a JSON string (row D-68).
func asObject(v any) map[string]any {
	switch x := v.(type) {
	case map[string]any:
		return x
	case string:
		m, _ := parseObject([]byte(x))
		return m
	default:
		return nil
	}
}

// asList returns a JSON array, which may be encoded inside a JSON string (row D-68).
func asList(v any) []any {
	switch x := v.(type) {
	case []any:
		return x
	case string:
		inner, _ := parseJSON([]byte(x))
		l, _ := inner.([]any)
		return l
	default:
		return nil
	}
}

// asUint returns a JSON number if it is a non-negative integer.
func asUint(v any) (uint64, bool) {
	n, ok := v.(json.Number)
	if !ok {
		return 0, false
	}
	if u, err := strconv.ParseUint(n.String(), 10, 64); err == nil {
		return u, true
	}
	f, err := n.Float64()
	exactInteger := f >= 0 && f == math.Trunc(f) && f < 1<<53
	if err != nil || !exactInteger {
		return 0, false
	}
	return uint64(f), true
}

func asLSN(v any) pgstate.LSN {
	u, _ := asUint(v)
	return pgstate.LSN(u)
}

func asTimeline(v any) pgstate.Timeline {
	u, ok := asUint(v)
	if !ok || u > math.MaxUint32 {
		return 0
	}
	return pgstate.Timeline(u)
}

// asRevision returns a JSON number as a store revision, or zero.
func asRevision(v any) int64 {
	u, ok := asUint(v)
	if !ok || u > math.MaxInt64 {
		return 0
	}
	return int64(u)
}

// boolWord parses on, off, true, false, yes, no, 1 and 0 case-insensitively, as Patroni does for nostream (row C-137).
func boolWord(v any) bool {
	on, err := pgoptions.ParseBool(fmt.Sprint(v))
	return err == nil && on
}

// wholeNumber parses an integer that may also be a string, such as a tag from a YAML file.
func wholeNumber(v any) (int, bool) {
	switch x := v.(type) {
	case int:
		return x, true
	case int64:
		return int(x), true
	case float64:
		if x == math.Trunc(x) && math.Abs(x) < 1<<31 {
			return int(x), true
		}
	case json.Number:
		if n, err := strconv.ParseInt(x.String(), 10, 32); err == nil {
			return int(n), true
		}
	case string:
		if n, err := strconv.ParseInt(strings.TrimSpace(x), 10, 32); err == nil {
			return int(n), true
		}
	}
	return 0, false
}

// encodeJSON encodes v as Patroni does: without spaces, and with all non-ASCII characters escaped (row D-25). Equal
// values have equal bytes. A value that JSON cannot represent becomes null.
func encodeJSON(v any) []byte {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return []byte("null")
	}
	return escapeNonASCII(bytes.TrimRight(b.Bytes(), "\n"))
}

// escapeNonASCII replaces every non-ASCII rune by \uXXXX. In valid JSON such runes occur only in strings, where both
// forms are equivalent.
func escapeNonASCII(in []byte) []byte {
	if !bytes.ContainsFunc(in, func(r rune) bool { return r >= utf8.RuneSelf }) {
		return in
	}
	out := make([]byte, 0, len(in)+16)
	for _, r := range string(in) {
		if r < utf8.RuneSelf {
			out = append(out, byte(r))
			continue
		}
		for _, half := range utf16.AppendRune(nil, r) {
			out = fmt.Appendf(out, `\u%04x`, half)
		}
	}
	return out
}
