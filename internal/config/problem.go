package config

import (
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/redact"
)

// Kind classifies a Problem. Each caller decides from it whether to refuse the setting, to warn, or to go on.
type Kind uint8

// The kinds of problems.
const (
	Invalid      Kind = iota // the value violates the schema, or conflicts with another setting
	Harmful                  // the value must not be written to /config, because it is dangerous or can never work
	UnknownKey               // the key is misspelled or misplaced
	DuplicateKey             // the key is given twice
	Ignored                  // the setting is valid but has no effect
	Adjusted                 // another value is used, because of other settings or PostgreSQL's limits
	Doubtful                 // the value is used, but is probably unintended
)

// Problem is a finding about one setting, in a member's file or in /config.
type Problem struct {
	Kind Kind
	// Path names the setting: postgresql.listen.
	Path string
	// Value is the given value, quoted and possibly truncated. It is empty if the value is missing or secret.
	Value string
	// Want describes the expected value or the remedy. For the kind Ignored, it is the reason.
	Want string
	// Instead is what agents do with such a setting, such as "using 5". A program that refuses the setting omits it.
	Instead string
	// Origin is where the setting was found (file:line, or the name of a variable), if known.
	Origin string
}

// Error formats the problem on one line: path, value, remedy, consequence and origin.
func (p Problem) Error() string {
	var b strings.Builder
	if p.Path != "" {
		b.WriteString(redact.Text(p.Path) + ": ")
	}
	if p.Value != "" {
		b.WriteString(redact.Opaque(p.Path, p.Value) + ": ")
	}
	if p.Kind == Ignored {
		b.WriteString("ignored: ")
	}
	b.WriteString(p.Want)
	if p.Instead != "" {
		b.WriteString("; " + p.Instead)
	}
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

// add appends a problem unless the list has it.
func (p *Problems) add(problem Problem) {
	if !slices.Contains(*p, problem) {
		*p = append(*p, problem)
	}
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
