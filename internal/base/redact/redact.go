// Package redact removes secrets from text that leaves the agent: problems, logs, the history, the web UI and reports.
//
// It recognizes a secret by its name, its form or its value. Any other secret remains, so the output of a user's command
// is unfit for an anonymous reader even after Text. All functions leave their own results unchanged.
package redact

import (
	"regexp"
	"slices"
	"strings"
)

// Hidden replaces a secret in all output.
const Hidden = "<secret>"

// form is one way in which a secret appears in text.
type form struct {
	// markers are in lower case. Each match contains one, so most text needs no regular expression.
	markers []string
	pattern *regexp.Regexp
	// hide returns the replacement for a match and its groups.
	hide func(m []string) string
}

// quoted matches a value in quotes, which are escaped inside a JSON string.
const quoted = `\\"(?:[^"\\\n]|\\[^"\n])*\\"|"(?:[^"\\\n]|\\.)*"|` +
	`'+(?:[^'\\\n]|\\.)+(?:''(?:[^'\\\n]|\\.)+)*'+`

var (
	privateKey = regexp.MustCompile(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY.*?END [A-Z ]*PRIVATE KEY-----`)
	opaque     = regexp.MustCompile(`pgha1-\w{4}[\w.-]+|SCRAM-SHA-256\\?\$[\w+/=:$\\]+[\w=]|\bmd5[0-9a-f]{32}\b`)
	bearer     = regexp.MustCompile(`(?i)\b(bearer +)[\w.~+/=-]+`)
	header     = regexp.MustCompile(`(?i)\b((?:authorization|cookie): *(?:(?:basic|bearer) +)?)[^"'\\\n]+`)
	// The digits of a port and a slash end the address, so that an @ in its path begins no host.
	userInfo = regexp.MustCompile(`(://[^\s"/:@]*:)(\d+/)?[^\s"]*@|(https?://)[^\s"/:@]+@`)
	// A string ends at the end of its line at the latest, because a backslash may or may not escape a quote.
	sqlPassword = regexp.MustCompile(`(?i)\b(password(?:\s+(?:e|u&)?)?)` +
		`('(?:'*(?:[^'\\\n]|\\.)+(?:''(?:[^'\\\n]|\\.)*)*)'*|` +
		`\$\w*\$.*?\$\w*\$)`)
	queryParameter = regexp.MustCompile(`([?&]([\w.-]+)=)([^\s"'&]+)`)
	assignment     = regexp.MustCompile(`([\w.-]+)(=|\\?["']: *|: *| += +| +(?i:to) +| +)`)
	assignedValue  = regexp.MustCompile(`^(?:` + quoted + `|[^\s"]+)`)
	// PostgreSQL quotes the values of settings in these messages, without escaping them.
	serverParameter = regexp.MustCompile(`(parameter \\?"([\w.]+)\\?"(?: changed to|:) \\?")(.*?)` +
		`(\\?"(?:$|\n|"[,}]|;| \{| \())`)
	serverCommand = regexp.MustCompile(`(The failed archive command was: )(.*)()|` +
		`((?:\bcommand|_command) \\?")(.*?)(\\?"(?:: | failed))`)
)

func forms() []form {
	whole := func([]string) string { return Hidden }
	afterFirst := func(m []string) string { return m[1] + Hidden }
	return []form{
		{[]string{"private key"}, privateKey, whole},
		{[]string{"pgha1-", "scram-sha-256", "md5"}, opaque, whole},
		{[]string{"bearer"}, bearer, afterFirst},
		{[]string{"authorization:", "cookie:"}, header, afterFirst},
		{[]string{"@"}, userInfo, func(m []string) string {
			if m[2] != "" {
				return m[0]
			}
			return m[1] + m[3] + Hidden + "@"
		}},
		{[]string{"password"}, sqlPassword, func(m []string) string {
			if m[2] == "'…'" || !strings.ContainsAny(m[1], " \t\n") && m[2][0] == '\'' && isApostrophe(m[2]) {
				return m[0]
			}
			return m[1] + "'" + Hidden + "'"
		}},
		{[]string{"?", "&"}, queryParameter, func(m []string) string {
			if !isSecretOption(m[2]) {
				return m[0]
			}
			return m[1] + hideValue(m[3])
		}},
		{[]string{"parameter "}, serverParameter, func(m []string) string {
			return m[1] + Parameter(m[2], m[3]) + m[4]
		}},
		{[]string{"command "}, serverCommand, func(m []string) string {
			return m[1] + m[4] + command(m[2]+m[5]) + m[6]
		}},
	}
}

// isApostrophe reports whether text continues the preceding word, as in "the password's length", or closes a quotation.
func isApostrophe(text string) bool {
	return strings.HasPrefix(text, "'s ") || len(text) > 1 && strings.ContainsRune(" :,.;)]}", rune(text[1]))
}

// Text returns text without the secrets that have a known name or form. It keeps the quotes around a value.
func Text(text string) string {
	lower := strings.ToLower(text)
	contains := func(marker string) bool { return strings.Contains(lower, marker) }
	for _, f := range forms() {
		if slices.ContainsFunc(f.markers, contains) {
			text = replace(f.pattern, text, f.hide)
		}
	}
	if slices.ContainsFunc(nameMarkers, contains) {
		text = hideAssignments(text)
	}
	return text
}

func replace(pattern *regexp.Regexp, text string, with func(m []string) string) string {
	return pattern.ReplaceAllStringFunc(text, func(match string) string {
		if m := pattern.FindStringSubmatch(match); m != nil {
			return with(m)
		}
		return Hidden
	})
}

// hideAssignments hides the values that follow the name of a secret. The search continues inside the values of other
// names, as in --option=password=x.
func hideAssignments(text string) string {
	var b strings.Builder
	for {
		m := assignment.FindStringSubmatchIndex(text)
		if m == nil {
			return b.String() + text
		}
		name, separator := text[m[2]:m[3]], text[m[4]:m[5]]
		b.WriteString(text[:m[1]])
		text = text[m[1]:]
		if !isSecretOption(name) || strings.HasPrefix(text, Hidden) {
			continue
		}
		if value := assignedValue.FindString(text); value != "" && assigns(name, separator, value, text[len(value):]) {
			b.WriteString(hideValue(value))
			text = text[len(value):]
		}
	}
}

// assigns distinguishes an assignment from prose, such as "could not read the token: permission denied".
func assigns(name, separator, value, rest string) bool {
	isOption := strings.HasPrefix(name, "--")
	inQuotes := opening(value) != ""
	switch strings.ToLower(strings.TrimSpace(separator)) {
	case "":
		return isOption && value[0] != '-' && (inQuotes || !isWord(value))
	case "=":
		return separator == "=" || inQuotes && MayBeSecret(name)
	case "to":
		return value[0] == '\'' && MayBeSecret(name)
	case ":":
		endsValue := rest == "" || strings.ContainsAny(rest[:1], "\r\n\"") || strings.ContainsAny(value, ",;}'")
		isHeader := strings.HasPrefix(strings.ToLower(name), "x-")
		return MayBeSecret(name) && (separator == ":" || inQuotes || endsValue || isHeader)
	}
	return MayBeSecret(name) && inQuotes // the name is in quotes, as in JSON
}

// isWord reports whether text continues a sentence or a usage, as in "pass --token with" or "--token TOKEN".
func isWord(text string) bool {
	return slices.Contains(strings.Fields("and or with to is in on for from of needs TOKEN PASSWORD"),
		strings.TrimRight(text, ",.;:"))
}

// opening returns the quotes at the start of a value.
func opening(value string) string { return value[:len(value)-len(strings.TrimLeft(value, `\"'`))] }

// hideValue returns Hidden with the quotes of value, or with the punctuation that follows it. A placeholder remains.
func hideValue(value string) string {
	open := opening(value)
	end := `\"'`
	if open == "" {
		end += ",;)}"
	}
	secret := strings.TrimRight(value[len(open):], end)
	if secret == "" || secret == "…" {
		return value
	}
	return open + Hidden + value[len(open)+len(secret):]
}

// minValue keeps a password such as "pg" from erasing parts of words, which would also reveal it.
const minValue = 6

// Values returns text without the given secrets. It ignores those of fewer than six bytes.
func Values(text string, secrets []string) string {
	for _, secret := range secrets {
		if len(secret) >= minValue {
			text = strings.ReplaceAll(text, secret, Hidden)
		}
	}
	return text
}

var (
	webAddress = regexp.MustCompile(`(https?://)(?:[^\s"'/?@]*@)?([^\s"'/?]+)([/?][^\s"']+)?`)
	apiPath    = regexp.MustCompile(`^(/(patroni|cluster|config|failsafe|pgha/[a-z/-]+)\W*)?$`)
)

// WebPaths reduces web addresses to their hosts, because a path or a query may authorize a webhook. Those of the REST
// API keep their paths.
func WebPaths(text string) string {
	return replace(webAddress, text, func(m []string) string {
		if !apiPath.MatchString(m[3]) {
			m[3] = "/" + Hidden
		}
		return m[1] + m[2] + m[3]
	})
}

var (
	roleStatement = regexp.MustCompile(`(?is)(\b(?:alter|create)\s+(?:role|user|group)\b.*?` +
		`\b(?:pass?wo?r?d|identified))\b.+`)
	nearToken = regexp.MustCompile(`(?s)( at or near ").*"`)
)

// ServerMessage applies Text to the parts of one message of PostgreSQL, such as its text, context and statement. It also
// cuts off a statement where it sets a password, because a failed one may have any form, and a syntax error quotes it.
func ServerMessage(parts ...string) []string {
	out, setsPassword := make([]string, len(parts)), false
	for i, part := range parts {
		if lower := strings.ToLower(part); strings.Contains(lower, "alter") || strings.Contains(lower, "create") {
			setsPassword = setsPassword || roleStatement.MatchString(part)
			part = roleStatement.ReplaceAllString(part, "$1 "+Hidden)
		}
		out[i] = Text(part)
	}
	if setsPassword {
		out[0] = nearToken.ReplaceAllString(out[0], "${1}"+Hidden+`"`)
	}
	return out
}
