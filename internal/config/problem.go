package config

import (
	"strconv"
	"strings"
)

// Problem describes one invalid setting.
type Problem struct {
	// Path names the setting: postgresql.listen.
	Path string
	// Value is the given value, quoted and possibly truncated. It is empty if the value is missing or secret.
	Value string
	// Want describes the expected value or the remedy.
	Want string
	// Origin is where the setting was found (file:line, or the name of a variable), if known.
	Origin string
}

// Error formats the problem on one line: path, value, remedy and origin.
func (p Problem) Error() string {
	var b strings.Builder
	if p.Path != "" {
		b.WriteString(redact(p.Path) + ": ")
	}
	if p.Value != "" {
		b.WriteString(redact(p.Value) + ": ")
	}
	b.WriteString(p.Want)
	if p.Origin != "" {
		b.WriteString(" (" + p.Origin + ")")
	}
	return b.String()
}

// Problems is a list of problems, printed one per line.
type Problems []Problem

// Error joins the problems with line breaks.
func (p Problems) Error() string {
	lines := make([]string, len(p))
	for i, problem := range p {
		lines[i] = problem.Error()
	}
	return strings.Join(lines, "\n")
}

// err returns nil for an empty list, so that it is not mistaken for an error.
func (p Problems) err() error {
	if len(p) == 0 {
		return nil
	}
	return p
}

// Warning is a finding that does not prevent a start.
type Warning struct {
	Path    string
	Message string
	// Fault is Message without the value that is used instead, if Message names one.
	Fault string
	// Ignored is the reason why a valid parameter has no effect, if Effective ignores it.
	Ignored string
	// Refuse is set if the value must not be written to /config, because it is harmful or can never work.
	Refuse bool
	// Unknown is set for an unknown key.
	Unknown bool
}

func (w Warning) String() string {
	if w.Path == "" {
		return w.Message
	}
	return w.Path + ": " + w.Message
}

// replaced returns the warning for an invalid value. instead is the consequence, such as "using 5" or "ignored".
func replaced(path, fault, instead string) Warning {
	return Warning{Path: path, Message: fault + "; " + instead, Fault: fault}
}

// quoteValue quotes a value for a message, and truncates it in case a whole file ended up in one setting.
func quoteValue(s string) string {
	const limit = 80
	if runes := []rune(s); len(runes) > limit {
		s = string(runes[:limit]) + "…"
	}
	return strconv.Quote(s)
}

// join appends a key to a path.
func join(path, key string) string {
	if path == "" {
		return key
	}
	return path + "." + key
}
