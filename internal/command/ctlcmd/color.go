package ctlcmd

import (
	"io"
	"strings"

	"github.com/pgha/pgha/internal/base/problem"
)

// color is the parameter of an ANSI escape sequence. Color only repeats what the text states.
type color string

const (
	noColor color = ""
	bold    color = "1"
	red     color = "31"
	green   color = "32"
	yellow  color = "33"
)

// colorWriter marks a writer whose output may be colored.
type colorWriter struct{ io.Writer }

// colored returns w, which ends up on standard output, marked for color if that is a terminal and the user has not
// opted out (https://no-color.org).
func (e *env) colored(w io.Writer) io.Writer {
	if !e.stdoutTTY || !e.ui.policy().color || e.getenv("NO_COLOR") != "" || e.getenv("TERM") == "dumb" {
		return w
	}
	return colorWriter{w}
}

// paint returns text in the given color if w is marked for color.
func paint(w io.Writer, c color, text string) string {
	if _, ok := w.(colorWriter); !ok || c == noColor || text == "" {
		return text
	}
	return "\x1b[" + string(c) + "m" + text + "\x1b[0m"
}

func severityColor(s problem.Severity) color {
	switch s {
	case problem.Critical:
		return red
	case problem.Info:
		return noColor
	default:
		return yellow
	}
}

// withoutColor removes the escape sequences that paint adds.
func withoutColor(s string) string {
	for {
		before, rest, found := strings.Cut(s, "\x1b[")
		_, after, ended := strings.Cut(rest, "m")
		if !found || !ended {
			return s
		}
		s = before + after
	}
}
