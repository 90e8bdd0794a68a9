package stack

import "strings"

// iniEntry is a line of a file of PgBouncer or pgBackRest.
type iniEntry struct {
	section, name, value string
	line                 string // without the space around it
}

// parseINI returns the lines that are neither comments nor section headers.
func parseINI(text string) (entries []iniEntry) {
	section := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		switch {
		case line == "" || line[0] == ';' || line[0] == '#':
		case line[0] == '[':
			section, _, _ = strings.Cut(line[1:], "]")
		default:
			name, value, _ := strings.Cut(line, "=")
			entries = append(entries, iniEntry{section, strings.TrimSpace(name), strings.TrimSpace(value), line})
		}
	}
	return entries
}
