package conf

import (
	"errors"
	"fmt"
	"strings"
)

// parseConnInfo parses a keyword=value connection string. It does not support URLs.
func parseConnInfo(s string) (map[string]string, error) {
	kv := map[string]string{}
	for rest := skipSpace(s); rest != ""; rest = skipSpace(rest) {
		end := strings.IndexFunc(rest, func(r rune) bool { return r == '=' || isSpace(r) })
		if end < 0 {
			return nil, fmt.Errorf("connection string: no \"=\" after %q", rest)
		}
		key := rest[:end]
		if !validIdentifier(key) {
			return nil, fmt.Errorf("connection string: %q is not a keyword", key)
		}
		rest = skipSpace(rest[end:])
		if !strings.HasPrefix(rest, "=") {
			return nil, fmt.Errorf("connection string: no \"=\" after %q", key)
		}
		value, after, err := connValue(skipSpace(rest[1:]))
		if err != nil {
			return nil, fmt.Errorf("connection string: %s: %w", key, err)
		}
		kv[key], rest = value, after
	}
	return kv, nil
}

func connValue(s string) (value, rest string, err error) {
	quoted := strings.HasPrefix(s, "'")
	i := 0
	if quoted {
		i = 1
	}
	var b strings.Builder
	for ; i < len(s); i++ {
		switch c := s[i]; {
		case c == '\\':
			if i++; i < len(s) {
				b.WriteByte(s[i])
			}
		case quoted && c == '\'':
			return b.String(), s[i+1:], nil
		case !quoted && isSpace(rune(c)):
			return b.String(), s[i:], nil
		default:
			b.WriteByte(c)
		}
	}
	if quoted {
		return "", "", errors.New("unterminated quote")
	}
	return b.String(), "", nil
}

// parsePassFile parses a password file. Like libpq, it skips malformed lines.
func parsePassFile(text string) []PassEntry {
	var out []PassEntry
	for line := range strings.SplitSeq(text, "\n") {
		if strings.HasPrefix(line, "#") {
			continue
		}
		if f := splitPassLine(strings.TrimSuffix(line, "\r")); len(f) == 5 {
			out = append(out, PassEntry{Host: f[0], Port: f[1], Database: f[2], User: f[3], Password: f[4]})
		}
	}
	return out
}

func splitPassLine(line string) []string {
	var fields []string
	var b strings.Builder
	for i := 0; i < len(line); i++ {
		switch c := line[i]; {
		case c == '\\' && i+1 < len(line):
			i++
			b.WriteByte(line[i])
		case c == ':':
			fields = append(fields, b.String())
			b.Reset()
		default:
			b.WriteByte(c)
		}
	}
	return append(fields, b.String())
}
