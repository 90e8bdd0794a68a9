package postgres

import (
	"regexp"
	"strings"
)

// The server's log quotes what clients send, even before they log in. Text in it is therefore only a hint: it may
// select a check or explain a failure, but an action needs evidence from another source.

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

// badDataMessage matches the messages of a server whose data directory is corrupt or lacks WAL.
var badDataMessage = regexp.MustCompile(`^(?:could not locate (?:a valid|required) checkpoint record|` +
	`invalid checkpoint record|requested timeline \d|incorrect checksum in control file|` +
	`WAL ends before end of online backup|invalid page in block|hot standby is not possible because|` +
	`could not find redo location|could not \w+ file \W+[^"]*(?:pg_control|backup_label)|` +
	`invalid data in file \W+backup_label|backup_label contains data inconsistent|` +
	`\W+[^"]*\W+ is not a valid data directory)`)

// reportsBadData reports whether the server itself logged that its data directory is unusable.
func reportsBadData(log string) bool {
	for line := range strings.Lines(log) {
		// The postmaster prints the second form before it has set up logging.
		if badDataMessage.MatchString(loggedMessage(line)) ||
			strings.HasPrefix(line, "but could not open file ") && strings.Contains(line, "pg_control") {
			return true
		}
	}
	return false
}
