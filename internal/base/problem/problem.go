// Package problem defines the conditions that pgha reports to operators. Each has a stable code, a severity, a summary,
// a remedy and, where they exist, measurements. The package imports only the standard library and the redactor, so
// that adapters and features can use it.
package problem

import (
	"fmt"
	"maps"
	"slices"
	"strings"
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

// Service names a service of a host. Most are systemd units that pgha-agent init installs.
type Service string

// The services that every member depends on.
const (
	Agent      Service = "pgha-agent"
	Etcd       Service = "pgha-etcd"
	PostgreSQL Service = "PostgreSQL"
	// Repository is the storage to which a member archives WAL.
	Repository Service = "backup repository"
	// Replication is PostgreSQL as the source of a standby's WAL.
	Replication Service = "replication"
)

// Problem is one occurrence of a condition that needs an operator's attention.
type Problem struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	// Program is the program that an UnsupportedVersion concerns.
	Program string `json:"program,omitempty"`
	// Setting is the key of the setting that the problem concerns, if any.
	Setting string `json:"setting,omitempty"`
	// Key is the key in the consensus store that an EtcdKeyInvalid concerns.
	Key string `json:"key,omitempty"`
	// Service is the service that the problem concerns, if any.
	Service Service `json:"service,omitempty"`
	// Peer is the other host that the problem concerns, if any: a member's name, or its address.
	Peer string `json:"peer,omitempty"`
	// Summary states what is wrong, in one line.
	Summary string `json:"summary"`
	// Effect states what the problem means for clients or for the data, if the summary does not.
	Effect string `json:"effect,omitempty"`
	// Remedy states the one next step. A command comes last, after "run: " or "run on HOST: ".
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

// InPsql precedes the statements of a remedy that must run on the member that has the problem.
const InPsql = "in psql on that member, run: "

// WithEffect returns a copy of p with the effect formatted as by fmt.Sprintf.
func (p Problem) WithEffect(format string, args ...any) Problem {
	p.Effect = fmt.Sprintf(format, args...)
	return p
}

// About returns a copy of p that concerns a service of the host peer. An empty peer is the reporting member's host.
func (p Problem) About(service Service, peer string) Problem {
	p.Service = service
	p.Peer = peer
	return p
}

// ForKey returns a copy of p that concerns a key in the consensus store.
func (p Problem) ForKey(key string) Problem {
	p.Key = key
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

// String returns the summary, followed by the effect and the remedy if there are any.
func (p Problem) String() string {
	parts := slices.DeleteFunc([]string{p.Summary, p.Effect, p.Remedy}, func(part string) bool { return part == "" })
	return strings.Join(parts, "; ")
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
