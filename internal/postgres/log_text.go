package postgres

import (
	"regexp"
	"strings"
)

// The server's log quotes what clients send, even before they log in. Text in it is therefore only a hint: it may
// explain a failure, but an action needs evidence from another source, such as an isolated start.

// messageStart matches what precedes the message in the formats stderr (with a SQLSTATE if verbose), csvlog and
// jsonlog.
var messageStart = regexp.MustCompile(`:  (?:[0-9A-Z]{5}: )?|,[0-9A-Z]{5},"|"message":"`)

// loggedMessage returns a log line from the start of its message. It returns "" for a continuation line, and for a
// line in which quoted text imitates the start of a message.
func loggedMessage(line string) string {
	starts := messageStart.FindAllStringIndex(line, 2)
	if len(starts) != 1 || strings.HasPrefix(line, "\t") {
		return ""
	}
	return line[starts[0][1]:]
}

// structuredEntry matches the severity and the message in the formats csvlog and jsonlog.
var structuredEntry = regexp.MustCompile(`,([A-Z]+),[0-9A-Z]{5},"((?:[^"]|"")*)|` +
	`"error_severity":"([A-Z]+)",.*?"message":"((?:[^"\\]|\\.)*)`)

// plainLogLine converts a line of csvlog or jsonlog to the format stderr. It returns other lines unchanged.
func plainLogLine(line string) string {
	m := structuredEntry.FindStringSubmatch(line)
	if m == nil || loggedMessage(line) == "" { // quoted text can imitate an entry
		return line
	}
	return m[1] + m[3] + ":  " + strings.ReplaceAll(m[2], `""`, `"`) + strings.ReplaceAll(m[4], `\"`, `"`)
}
