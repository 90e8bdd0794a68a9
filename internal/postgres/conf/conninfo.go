package conf

import (
	"fmt"
	"slices"
	"strings"
)

// conninfoOrder is the fixed order of keywords (row H-092). Equal parameters then render as equal strings, so a
// string comparison detects changes.
var conninfoOrder = []string{
	"dbname", "user", "password", "passfile", "host", "port", "sslmode", "sslcompression",
	"sslcert", "sslkey", "sslpassword", "sslrootcert", "sslcrl", "sslcrldir",
	"application_name", "krbsrvname", "gssencmode", "channel_binding", "sslnegotiation",
	"target_session_attrs",
}

// RenderConnInfo renders a libpq connection string of keyword=value pairs, omitting empty values. Known keywords come
// first, in a fixed order; the rest are sorted by name.
func RenderConnInfo(kv map[string]string) (string, error) {
	var others []string
	for k := range kv {
		if !validIdentifier(k) {
			return "", fmt.Errorf("invalid connection keyword %q", k)
		}
		if !slices.Contains(conninfoOrder, k) {
			others = append(others, k)
		}
	}
	slices.Sort(others)
	var parts []string
	for _, k := range slices.Concat(conninfoOrder, others) {
		v := kv[k]
		if v == "" {
			continue
		}
		if strings.IndexByte(v, 0) >= 0 {
			return "", fmt.Errorf("value of connection keyword %s contains a zero byte", k)
		}
		parts = append(parts, k+"="+quoteConnValue(v))
	}
	return strings.Join(parts, " "), nil
}

// quoteConnValue quotes and escapes a value if necessary.
func quoteConnValue(v string) string {
	plain := !strings.ContainsFunc(v, func(r rune) bool {
		return r <= ' ' || r > '~' || strings.ContainsRune(`'\=`, r)
	})
	if plain {
		return v
	}
	return "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(v) + "'"
}

func isSpace(r rune) bool {
	return r == ' ' || r >= '\t' && r <= '\r'
}

func skipSpace(s string) string { return strings.TrimLeftFunc(s, isSpace) }

// PassEntry is one line of a libpq password file. "*" matches anything in the first four fields.
type PassEntry struct {
	Host, Port, Database, User, Password string
}

// RenderPassFile renders a password file (row H-227). It fails on line breaks and zero bytes, which the format cannot
// represent.
func RenderPassFile(entries []PassEntry) (string, error) {
	escape := strings.NewReplacer(`\`, `\\`, `:`, `\:`)
	var b strings.Builder
	for _, e := range entries {
		fields := []string{e.Host, e.Port, e.Database, e.User, e.Password}
		for i, f := range fields {
			if strings.ContainsAny(f, "\x00\r\n") {
				return "", fmt.Errorf(
					"invalid password file entry: field %d for user %q contains a line break or a zero byte", i+1,
					e.User,
				)
			}
			fields[i] = escape.Replace(f)
		}
		if strings.HasPrefix(fields[0], "#") {
			return "", fmt.Errorf("invalid password file entry: host %q would be parsed as a comment", e.Host)
		}
		b.WriteString(strings.Join(fields, ":") + "\n")
	}
	return b.String(), nil
}

// managedComment precedes each line that pgha manages, since the password file may also contain the user's lines.
const managedComment = "# The next line is managed by pgha."

// MergePassFile replaces the managed lines in a password file. They are written first, because libpq uses the first
// match.
func MergePassFile(old, managed string) string {
	var b strings.Builder
	for line := range strings.Lines(managed) {
		b.WriteString(managedComment + "\n" + line)
	}
	follows := false // the previous line was managedComment
	for line := range strings.Lines(old) {
		text := strings.TrimRight(line, "\r\n")
		isComment := text == managedComment
		if !isComment && !follows && !strings.Contains("\n"+managed, "\n"+text+"\n") {
			b.WriteString(text + "\n")
		}
		follows = isComment
	}
	return b.String()
}
