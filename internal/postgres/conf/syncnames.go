package conf

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// ErrSyncNames is returned for an invalid value of synchronous_standby_names.
var ErrSyncNames = errors.New("synchronous_standby_names")

var plainIdentifier = regexp.MustCompile(`^[A-Za-z_][A-Za-z_0-9$]*$`)

// RenderSyncNames renders synchronous_standby_names with sorted names (rows H-133 and H-147): "n1" for a single
// standby, "2 (n1,n2)" for several by priority, and "ANY 1 (n1)" for a quorum. The name "*" matches any standby.
func RenderSyncNames(s pgstate.SyncSetting) (string, error) {
	if s.Wait == 0 && len(s.Names) == 0 {
		return "", nil
	}
	if s.Wait < 1 || len(s.Names) == 0 {
		return "", fmt.Errorf("%w: cannot wait for %d of %d standbys", ErrSyncNames, s.Wait, len(s.Names))
	}
	names := slices.Sorted(slices.Values(s.Names))
	for i, n := range names {
		if n == "" || strings.IndexByte(n, 0) >= 0 {
			return "", fmt.Errorf("%w: invalid name %q", ErrSyncNames, n)
		}
		if n == "*" || plainIdentifier.MatchString(n) && !isSyncKeyword(n) {
			continue
		}
		names[i] = `"` + strings.ReplaceAll(n, `"`, `""`) + `"`
	}
	list := strings.Join(names, ",")
	switch {
	case s.Any:
		return fmt.Sprintf("ANY %d (%s)", s.Wait, list), nil
	case s.Wait == 1 && len(names) == 1:
		return list, nil
	default:
		return fmt.Sprintf("%d (%s)", s.Wait, list), nil
	}
}

func isSyncKeyword(s string) bool {
	return strings.EqualFold(s, "first") || strings.EqualFold(s, "any")
}

// syncToken is an identifier, a quoted name, a parenthesis or a comma.
type syncToken struct {
	text   string
	quoted bool
}

// ParseSyncNames parses synchronous_standby_names in any syntax that PostgreSQL accepts. It preserves the order of the
// names.
func ParseSyncNames(text string) (pgstate.SyncSetting, error) {
	toks, err := syncTokens(text)
	if err != nil || len(toks) == 0 {
		return pgstate.SyncSetting{}, err
	}
	out := pgstate.SyncSetting{Wait: 1}
	explicit := false
	// "first" and "any" are names too, unless a number follows.
	if len(toks) > 1 && !toks[0].quoted && isSyncKeyword(toks[0].text) && isNumber(toks[1].text) {
		out.Any = strings.EqualFold(toks[0].text, "any")
		toks, explicit = toks[1:], true
	}
	if len(toks) > 1 && !toks[0].quoted && isNumber(toks[0].text) && toks[1] == (syncToken{text: "("}) {
		out.Wait, err = strconv.Atoi(toks[0].text)
		if err != nil || out.Wait < 1 {
			return pgstate.SyncSetting{}, fmt.Errorf("%w: %q: expected a positive number", ErrSyncNames, toks[0].text)
		}
		if toks[len(toks)-1] != (syncToken{text: ")"}) {
			return pgstate.SyncSetting{}, fmt.Errorf("%w: %q: missing closing parenthesis", ErrSyncNames, text)
		}
		toks, explicit = toks[2:len(toks)-1], false
	}
	if explicit {
		return pgstate.SyncSetting{}, fmt.Errorf("%w: %q: expected a number and a list in parentheses",
			ErrSyncNames, text)
	}
	out.Names, err = syncList(toks)
	return out, err
}

func isNumber(s string) bool {
	return s != "" && strings.Trim(s, "0123456789") == ""
}

func syncList(toks []syncToken) ([]string, error) {
	var names []string
	for i, t := range toks {
		comma := t == syncToken{text: ","}
		if comma != (i%2 == 1) || !t.quoted && (t.text == "(" || t.text == ")") {
			return nil, fmt.Errorf("%w: unexpected %q", ErrSyncNames, t.text)
		}
		if !comma {
			names = append(names, t.text)
		}
	}
	if len(toks)%2 == 0 {
		return nil, fmt.Errorf("%w: expected a comma-separated list of names", ErrSyncNames)
	}
	return names, nil
}

// syncTokenPattern matches a quoted name (with doubled inner quotes), a punctuation mark or a bare name.
var syncTokenPattern = regexp.MustCompile(`^(?:"((?:[^"]|"")+)"|[(),*]|[^\t-\r (),*"]+)`)

func syncTokens(s string) ([]syncToken, error) {
	var toks []syncToken
	for s = skipSpace(s); s != ""; s = skipSpace(s) {
		m := syncTokenPattern.FindStringSubmatch(s)
		switch {
		case m == nil && strings.HasPrefix(s, `""`):
			return nil, fmt.Errorf("%w: empty name", ErrSyncNames)
		case m == nil:
			return nil, fmt.Errorf("%w: unterminated quote", ErrSyncNames)
		case m[1] != "":
			toks = append(toks, syncToken{text: strings.ReplaceAll(m[1], `""`, `"`), quoted: true})
		default:
			toks = append(toks, syncToken{text: m[0]})
		}
		s = s[len(m[0]):]
	}
	return toks, nil
}
