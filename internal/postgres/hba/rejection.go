package hba

import (
	"regexp"
	"slices"
	"strings"
)

// Rejection describes the first line that the server rejects. Its texts are safe to publish: they contain neither the
// value of an option, which may be a password, nor the content of another file.
type Rejection struct { //nolint:errname // primarily a verdict
	// Accepted is the number of lines before that one.
	Accepted int
	// Rule is the beginning of the line. It is empty if all lines are valid, but the file has no rule.
	Rule   string
	Reason string
}

func (r *Rejection) Error() string {
	if r.Rule == "" {
		return "PostgreSQL rejects the file: " + r.Reason
	}
	return "PostgreSQL rejects the line `" + r.Rule + "`: " + r.Reason
}

func newRejection(f File, accepted int, reason string) *Rejection {
	if accepted == len(f.Lines) {
		return &Rejection{Accepted: accepted, Reason: "it contains no rule"}
	}
	line, _, _ := strings.Cut(f.Lines[accepted], "#")
	words := strings.Fields(line)
	const beforeOptions = 5 // type, database, user, address and method
	shown := min(len(words), beforeOptions)
	if i := slices.IndexFunc(words[:shown], func(word string) bool { return strings.Contains(word, "=") }); i >= 0 {
		shown = i
	}
	rule := strings.Join(words[:shown], " ")
	if shown < len(words) {
		rule += " …"
	}
	return &Rejection{Accepted: accepted, Rule: rule, Reason: publicReason(reason, line)}
}

var reasonValue = regexp.MustCompile(`:? "([^"]*)"|: ([^"].*)`)

// publicReason cuts a message off before the first text that it quotes, unless that is the name of one of the line's
// options or stands before their values.
func publicReason(reason, line string) string {
	public, _, _ := strings.Cut(line, "=")
	for _, m := range reasonValue.FindAllStringSubmatchIndex(reason, -1) {
		text := strings.Trim(reason[m[0]:m[1]], `:" `)
		known := strings.Contains(public, text) || strings.Contains(line, " "+text+"=") || isStaticWord(text)
		if !known || text == "" { // an empty text begins a value that is quoted itself
			return reason[:m[0]]
		}
	}
	return reason
}

// isStaticWord reports whether text is the name of a setting that a message may demand, or a fixed explanation.
func isStaticWord(text string) bool {
	names := strings.Fields(`ldapserver ldapbasedn ldapprefix ldapsuffix radiusservers radiussecrets scope issuer
		validator oauth_validator_libraries`)
	return slices.Contains(names, text) || text == "not supported by this build" || text == "No such file or directory"
}
