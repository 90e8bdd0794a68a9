// Package problem defines the conditions that pgha reports to operators. Each has a stable code, a severity, a summary,
// a remedy and, where they exist, measurements. The package imports only the standard library, so that adapters and
// features can use it.
package problem

import (
	"fmt"
	"maps"
)

// Code identifies a kind of problem, such as "disk_space_low". Codes appear in metrics, JSON output and links to the
// documentation, so a released code never changes.
type Code string

// Severity indicates how urgently a problem needs attention. Checks before a change use the same scale: Critical
// refuses the change, and Warning does not.
type Severity string

// The severities, from most to least urgent.
const (
	Critical Severity = "critical" // writes fail, or data is at risk: act now
	Warning  Severity = "warning"  // the cluster works, but with less redundancy or not as configured
	Info     Severity = "info"     // expected or temporary: no action may be needed
)

// Rank returns 0 for the most urgent severity and larger numbers for less urgent ones. An unknown severity, which a
// newer agent might send, ranks as Warning.
func (s Severity) Rank() int {
	switch s {
	case Critical:
		return 0
	case Info:
		return 2
	default:
		return 1
	}
}

// Problem is one occurrence of a condition that needs an operator's attention.
type Problem struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	// Program is the program that an UnsupportedVersion concerns.
	Program string `json:"program,omitempty"`
	// Summary states what is wrong, in one line.
	Summary string `json:"summary"`
	// Remedy states what to do about it. It names the command or setting, if there is one.
	Remedy string `json:"remedy,omitempty"`
	// Fields holds the measurements behind the summary. A name ends in its unit, if it has one: free_bytes,
	// age_seconds, failed_files.
	Fields map[string]float64 `json:"fields,omitempty"`
}

// WithRemedy returns a copy of p with the remedy formatted as by fmt.Sprintf.
func (p Problem) WithRemedy(format string, args ...any) Problem {
	p.Remedy = fmt.Sprintf(format, args...)
	return p
}

// WithSeverity returns a copy of p with a severity other than the default of its code.
func (p Problem) WithSeverity(s Severity) Problem {
	p.Severity = s
	return p
}

// WithField returns a copy of p with one more measurement.
func (p Problem) WithField(name string, value float64) Problem {
	fields := make(map[string]float64, len(p.Fields)+1)
	maps.Copy(fields, p.Fields)
	fields[name] = value
	p.Fields = fields
	return p
}

// String returns the summary, followed by the remedy if there is one.
func (p Problem) String() string {
	if p.Remedy == "" {
		return p.Summary
	}
	return p.Summary + "; " + p.Remedy
}

// Reporter receives the current problems of a source. A source is one check or feature, such as "backup". It owns its
// problems: they remain visible until the same source replaces or clears them.
//
// Implementations are safe for concurrent use and do not block.
type Reporter interface {
	// Set replaces all problems of source. Without problems it is the same as Clear.
	Set(source string, problems ...Problem)
	// Clear removes all problems of source.
	Clear(source string)
}

// Strings returns the String of each problem.
func Strings(problems []Problem) []string {
	out := make([]string, len(problems))
	for i, p := range problems {
		out[i] = p.String()
	}
	return out
}

// Same reports whether p and other differ at most in their measurements.
func (p Problem) Same(other Problem) bool {
	return p.Code == other.Code && p.Severity == other.Severity && p.Summary == other.Summary &&
		p.Remedy == other.Remedy
}
