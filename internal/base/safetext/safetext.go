// Package safetext bounds and escapes text that other parties control: log lines, names in catalogs, values in the
// consensus store and responses of other members.
package safetext

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"
)

// Escape returns s in a form that a terminal displays and does not interpret. Control characters other than newline
// and tab, and characters that change the direction of text, become \uXXXX, so JSON keeps its meaning. Invalid UTF-8
// becomes U+FFFD.
func Escape(s string) string { return string(appendEscaped(nil, []byte(s), false)) }

// Line is like Escape but also escapes newlines, for a destination in which they separate records or commands.
func Line(s string) string { return strings.ReplaceAll(Escape(s), "\n", `\n`) }

// ShellQuote returns s as one word that a shell does not interpret.
func ShellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// Truncate shortens s to at most limit bytes and a trailing ellipsis.
func Truncate(s string, limit int) string {
	if len(s) <= limit {
		return s
	}
	for limit > 0 && !utf8.RuneStart(s[limit]) {
		limit--
	}
	return s[:limit] + "…"
}

func appendEscaped(out, text []byte, colors bool) []byte {
	for len(text) > 0 {
		r, size := utf8.DecodeRune(text)
		switch {
		case r >= ' ' && r <= '~', r == '\n', r == '\t':
			out = append(out, text[0])
		case colors && colorLength(text) > 0:
			size = colorLength(text)
			out = append(out, text[:size]...)
		case unicode.IsControl(r), unicode.Is(unicode.Bidi_Control, r):
			out = fmt.Appendf(out, `\u%04x`, r)
		default:
			out = utf8.AppendRune(out, r)
		}
		text = text[size:]
	}
	return out
}

// colorLength returns the length of the escape sequence at the start of text if it only selects a weight or a
// foreground color that cannot hide the text. Otherwise it returns 0.
func colorLength(text []byte) int {
	const longest = len("\x1b[0;1;31m")
	rest, ok := bytes.CutPrefix(text[:min(len(text), longest)], []byte("\x1b["))
	codes, _, ended := bytes.Cut(rest, []byte("m"))
	if !ok || !ended {
		return 0
	}
	for code := range strings.SplitSeq(string(codes), ";") {
		switch code {
		case "0", "1", "2", "22", "31", "32", "33", "34", "35", "36", "39":
		default:
			return 0
		}
	}
	return len("\x1b[m") + len(codes)
}

// filter is the writer that NewWriter returns.
type filter struct {
	w      io.Writer
	colors bool

	mu      sync.Mutex
	partial []byte // the start of a character whose end has not been written yet
}

// NewWriter returns a writer that applies Escape to everything that is written to it. If colors is true, it lets
// escape sequences for bold and colored text pass. It is safe for concurrent use.
func NewWriter(w io.Writer, colors bool) io.Writer { return &filter{w: Unfiltered(w), colors: colors} }

// Unfiltered returns the destination of a writer from NewWriter, and any other writer unchanged. Use it for the
// program's own escape sequences.
func Unfiltered(w io.Writer) io.Writer {
	if f, ok := w.(*filter); ok {
		return f.w
	}
	return w
}

func (f *filter) Write(p []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.partial = append(f.partial, p...)
	text, end := f.partial, len(f.partial)
	for i := max(0, end-utf8.UTFMax+1); i < end; i++ {
		if !utf8.FullRune(text[i:]) {
			end = i
		}
	}
	f.partial = bytes.Clone(text[end:])
	if _, err := f.w.Write(appendEscaped(nil, text[:end], f.colors)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Limits on the nesting of JSON. Indented output grows with the square of the depth. Each limit leaves room to embed
// what the previous one accepts: a request or a configuration file in a stored value, and that in a response.
const (
	MaxRequestDepth  = 32
	MaxStoredDepth   = 80
	MaxResponseDepth = 96
)

// TooDeep reports whether arrays and objects in data are nested more than limit levels deep. It does not validate data.
func TooDeep(data []byte, limit int) bool {
	depth, inString := 0, false
	for i := 0; i < len(data); i++ {
		switch c := data[i]; {
		case inString && c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
		case c == '[' || c == '{':
			depth++
			if depth > limit {
				return true
			}
		case c == ']' || c == '}':
			depth--
		}
	}
	return false
}
