package redact

import (
	"regexp"
	"slices"
	"strings"
)

var (
	secretName = regexp.MustCompile(`(^|-)(secret|pass|password|pgpassword|passphrase|token|access-key|access-key-id|` +
		`(secret|encryption|api|private|account|shared|customer|url|s3|azure|storage|pgp|libsodium)-key|` +
		`apikey|connection-string|credential|signature|sas|sse-c)$`)
	likelyName = regexp.MustCompile(`(passw(or)?d|passphrase|secrets?|token|[a-z0-9]-key|sshpass|` +
		`(^|-)(pwd|sig|authorization))$`)
)

// nameMarkers holds a part of each name that isSecretOption accepts.
var nameMarkers = []string{"pass", "secret", "token", "key", "pwd", "sig", "authorization", "string", "credential", "sas", "sse"}

// IsSecretName reports whether an option of pgBackRest, a variable or a URL parameter with this name certainly holds a
// secret, so that a setting with that name can be refused.
func IsSecretName(name string) bool {
	return secretName.MatchString(strings.ToLower(strings.ReplaceAll(name, "_", "-")))
}

// MayBeSecret reports whether a value with this name must be hidden. It accepts more names than IsSecretName.
func MayBeSecret(name string) bool {
	name = strings.ToLower(name)
	if !slices.ContainsFunc(nameMarkers, func(marker string) bool { return strings.Contains(name, marker) }) {
		return false
	}
	name = strings.ReplaceAll(name[strings.LastIndex(name, ".")+1:], "_", "-")
	return secretName.MatchString(name) || likelyName.MatchString(name)
}

// isSecretOption is MayBeSecret for options and URL parameters. Elsewhere, a key is usually one of the consensus store.
func isSecretOption(name string) bool {
	return MayBeSecret(name) || strings.EqualFold(strings.TrimLeft(name, "-"), "key")
}

var (
	// commandPath matches the settings that hold a command line.
	commandPath = regexp.MustCompile(`(^|[._])command$|(^|\.)(callbacks\.|` +
		`(before_stop|pre_promote|post_bootstrap|post_init)$)`)
	// customPath matches the parameters of extensions and applications, which have a dot in their names.
	customPath = regexp.MustCompile(`(^|\.)parameters\.[^.]+\.`)
	// plainValue matches the values that are too short or too common to be a secret.
	plainValue = regexp.MustCompile(`(?i)^(-?[\d.]{0,10} ?([kmgt]?b|[um]?s|min|h|d)?|` +
		`on|off|true|false|all|top|none|""|…)$`)
	program = regexp.MustCompile(`^[\w./-]+$`)
)

// Setting returns the value of the setting at a dotted path without secrets: Hidden if the name of the setting or of
// its section suggests one, and otherwise the result of Opaque.
func Setting(path, value string) string {
	isSecret := func(key string) bool {
		return MayBeSecret(key) || slices.Contains([]string{"auth", "authentication", "auth_data", "headers"}, key)
	}
	if slices.ContainsFunc(keysOf(path), isSecret) {
		return Hidden
	}
	return Opaque(path, value)
}

// Opaque is Text for a value, or a description of it, at a dotted path. Nothing identifies a secret among the arguments
// of a command or in an application's parameter, so it keeps only the program, or a number or a switch.
func Opaque(path, value string) string {
	switch path = strings.Join(keysOf(path), "."); {
	case commandPath.MatchString(path):
		return command(value)
	case customPath.MatchString(path) && !plainValue.MatchString(value):
		return Hidden
	}
	return Text(value)
}

func keysOf(path string) []string {
	return strings.FieldsFunc(strings.ToLower(path), func(r rune) bool { return strings.ContainsRune(`."[]`, r) })
}

// Parameter is Setting for a parameter of PostgreSQL.
func Parameter(name, value string) string { return Setting("parameters."+name, value) }

// command returns the program of a command line, with Hidden in place of its arguments.
func command(line string) string {
	words := strings.Fields(line)
	switch {
	case plainValue.MatchString(line), program.MatchString(strings.Trim(line, `"`)), len(words) == 0:
		return line
	case program.MatchString(words[0]):
		return words[0] + " " + Hidden
	}
	return Hidden
}

var settingLine = regexp.MustCompile(`(?m)^([-+# \t]*(?:export )?([\w.-]+)(?:: +| *= *))(\S.*)$`)

// File returns the text of a configuration file or of its diff without secrets. Unlike Text, it takes the rest of a line
// as the value of the setting that begins it.
func File(text string) string {
	return WebPaths(Text(replace(settingLine, text, func(m []string) string { return m[1] + Setting(m[2], m[3]) })))
}
