// Package conf renders and parses PostgreSQL's text formats: the configuration file, pg_hba.conf, connection strings,
// the password file, synchronous_standby_names, and parameter units. It performs no I/O.
//
// Rendering is safe against injection. Any parameter value, password or name is parsed back unchanged and cannot start
// a new line or keyword. A value that the format cannot represent is an error.
package conf

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
)

// Setting is one line of a configuration file. The directives include, include_if_exists and
// include_dir appear as settings of these names.
type Setting struct {
	Name  string
	Value string
}

// IsInclude reports whether name is a directive that includes other files.
func IsInclude(name string) bool {
	return slices.Contains([]string{"include", "include_if_exists", "include_dir"}, strings.ToLower(name))
}

// ValidName reports whether name is a valid parameter name: letters, digits, underscores and dollar signs, with at most
// one dot for extension parameters.
func ValidName(name string) bool {
	first, rest, dotted := strings.Cut(name, ".")
	return validIdentifier(first) && (!dotted || validIdentifier(rest))
}

var identifier = regexp.MustCompile(`^[A-Za-z_][\w$]*$`)

func validIdentifier(s string) bool { return identifier.MatchString(s) }

// Quote renders a value for a configuration file, always in single quotes and with line breaks escaped. It fails on a
// zero byte, which PostgreSQL does not support.
func Quote(value string) (string, error) {
	if strings.IndexByte(value, 0) >= 0 {
		return "", errors.New("value contains a zero byte")
	}
	return "'" + strings.NewReplacer("'", "''", `\`, `\\`, "\n", `\n`, "\r", `\r`).Replace(value) + "'", nil
}

// RenderFile renders a configuration file: header comments followed by the settings in the given order. It fails on
// invalid names and values.
func RenderFile(header []string, settings []Setting) (string, error) {
	lines := make([]string, 0, len(settings))
	for _, s := range settings {
		if !ValidName(s.Name) {
			return "", fmt.Errorf("invalid parameter name %q", s.Name)
		}
		q, err := Quote(s.Value)
		if err != nil {
			return "", fmt.Errorf("invalid parameter %s: %w", s.Name, err)
		}
		if IsInclude(s.Name) {
			lines = append(lines, s.Name+" "+q)
		} else {
			lines = append(lines, s.Name+" = "+q)
		}
	}
	return RenderLines(header, lines)
}

// Sorted turns a map into settings sorted by name, so that equal maps render to equal files.
func Sorted(m map[string]string) []Setting {
	out := make([]Setting, 0, len(m))
	for k, v := range m {
		out = append(out, Setting{Name: k, Value: v})
	}
	slices.SortFunc(out, func(a, b Setting) int { return strings.Compare(a.Name, b.Name) })
	return out
}

// ParseFile reads a configuration file the way PostgreSQL does: "name = value" or "name value",
// comments from "#", values bare or in single quotes. It does not follow includes.
func ParseFile(text string) ([]Setting, error) {
	var out []Setting
	for n, line := range strings.Split(text, "\n") {
		s, ok, err := parseLine(line)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", n+1, err)
		}
		if ok {
			out = append(out, s)
		}
	}
	return out, nil
}

// ParseLine parses one line. It returns the zero Setting if the line is blank, a comment or invalid.
func ParseLine(line string) Setting {
	s, _, _ := parseLine(line)
	return s
}

// SettingsMap returns the settings by lower-case name, omitting include directives. The last occurrence of a name wins.
func SettingsMap(settings []Setting) map[string]string {
	m := make(map[string]string, len(settings))
	for _, s := range settings {
		if !IsInclude(s.Name) {
			m[strings.ToLower(s.Name)] = s.Value
		}
	}
	return m
}

// Values holds settings by lower-case name. Its methods follow includes, and leave all errors to PostgreSQL.
type Values map[string]string

// AddFile adds the settings of a file, whose path may be relative to dir.
func (v Values) AddFile(dir, file string) { v.addFile(dir, file, 0) }

// AddText adds the settings in the text of a file in dir.
func (v Values) AddText(dir, text string) { v.addText(dir, text, 0) }

func (v Values) addFile(dir, file string, depth int) {
	const maxDepth = 10 // as in PostgreSQL
	if depth > maxDepth {
		return
	}
	if !filepath.IsAbs(file) {
		file = filepath.Join(dir, file)
	}
	names, _ := fs.Glob(os.DirFS(file), "[^.]*.conf") // empty unless file is a directory
	for _, name := range names {
		v.addFile(file, name, depth+1)
	}
	text, _ := fsutil.ReadSmall(file, fsutil.SmallFileMax)
	v.addText(filepath.Dir(file), string(text), depth)
}

func (v Values) addText(dir, text string, depth int) {
	for line := range strings.SplitSeq(text, "\n") {
		if s := ParseLine(line); IsInclude(s.Name) {
			v.addFile(dir, s.Value, depth+1)
		} else {
			v[strings.ToLower(s.Name)] = s.Value
		}
	}
}

// settingLine matches a line as PostgreSQL's lexer does: a name, an optional "=", a quoted or bare value, and an
// optional comment.
var settingLine = regexp.MustCompile(
	`^[ \t\r]*([^ \t\r=#']+)([ \t\r]*=?[ \t\r]*)(?:'((?:[^'\\]|''|\\.)*)'|([-\w.:/+$\x{80}-\x{10FFFF}]+))[ \t\r]*(?:#.*)?$`,
)

func parseLine(line string) (s Setting, ok bool, err error) {
	if rest := strings.TrimLeft(line, " \t\r"); rest == "" || rest[0] == '#' {
		return s, false, nil
	}
	m := settingLine.FindStringSubmatch(line)
	if m == nil || !ValidName(m[1]) || m[2] == "" && m[4] != "" { // do not split a lone name into name and value
		return s, false, fmt.Errorf("syntax error in %q", line)
	}
	return Setting{Name: m[1], Value: unquote(m[3]) + m[4]}, true, nil
}

// escaped matches the escape sequences in a quoted value.
var escaped = regexp.MustCompile(`''|\\[0-7]{1,3}|\\.`)

func unquote(value string) string {
	return escaped.ReplaceAllStringFunc(value, func(e string) string {
		n, err := strconv.ParseUint(e[1:], 8, 16)
		letter := strings.IndexByte("bfnrt", e[1])
		switch {
		case err == nil:
			return string([]byte{byte(n)})
		case letter >= 0:
			return "\b\f\n\r\t"[letter : letter+1]
		}
		return e[1:] // also handles a doubled quote
	})
}

// RenderLines renders pg_hba.conf or pg_ident.conf: header comments followed by the lines unchanged. It rejects an item
// that spans several lines or ends in a continuation backslash.
func RenderLines(header, lines []string) (string, error) {
	var b strings.Builder
	for _, h := range header {
		if strings.ContainsAny(h, "\r\n") {
			return "", fmt.Errorf("header %q contains a line break", h)
		}
		b.WriteString("# " + h + "\n")
	}
	for i, l := range lines {
		l = strings.TrimRight(l, " \t\r\n")
		if strings.ContainsAny(l, "\x00\r\n") {
			return "", fmt.Errorf(
				"line %d contains a line break or a zero byte: use a separate list item for each line",
				i+1,
			)
		}
		if strings.HasSuffix(l, `\`) {
			return "", fmt.Errorf("line %d ends in a backslash, which would join it to the next line", i+1)
		}
		b.WriteString(l + "\n")
	}
	return b.String(), nil
}

// FormatBytes formats a size in the largest unit that yields an integer.
func FormatBytes(n int64) string {
	for _, u := range []struct {
		unit int64
		name string
	}{{1 << 40, "TB"}, {1 << 30, "GB"}, {1 << 20, "MB"}, {1 << 10, "kB"}} {
		if n != 0 && n%u.unit == 0 {
			return strconv.FormatInt(n/u.unit, 10) + u.name
		}
	}
	return strconv.FormatInt(n, 10) + "B"
}

// SameValue reports whether two values are equivalent for a parameter with the given vartype and unit from pg_settings.
func SameValue(a, b, vartype, unit string) bool {
	if strings.EqualFold(strings.TrimSpace(a), strings.TrimSpace(b)) {
		return true
	}
	switch vartype {
	case "integer", "real":
		x, err := inBaseUnit(a, unit)
		y, err2 := inBaseUnit(b, unit)
		return err == nil && err2 == nil && x == y
	case "bool", "enum": // many enums also accept booleans
		return parseBool(a) != "" && parseBool(a) == parseBool(b)
	}
	return false
}

// parseBool returns "on" or "off" for a boolean or an unambiguous prefix of one, and "" otherwise.
func parseBool(s string) string {
	s = strings.ToLower(strings.TrimSpace(s))
	for word, value := range map[string]string{
		"true": "on", "yes": "on", "on": "on", "1": "on", "false": "off", "no": "off", "off": "off", "0": "off",
	} {
		if s != "" && s != "o" && strings.HasPrefix(word, s) {
			return value
		}
	}
	return ""
}

// inBaseUnit converts a value to the base unit of its parameter.
func inBaseUnit(s, unit string) (float64, error) {
	text, given := pgoptions.SplitUnit(s)
	num, err := strconv.ParseFloat(text, 64)
	if err != nil || given == "" {
		return num, err
	}
	sizes := map[string]float64{
		"us": 1e-3, "ms": 1, "s": 1e3, "min": 60e3, "h": 3600e3, "d": 86400e3,
		"B": 1, "kB": 1 << 10, "8kB": 8 << 10, "16kB": 16 << 10, "32kB": 32 << 10, "MB": 1 << 20, "GB": 1 << 30,
		"TB": 1 << 40,
	}
	from, to := sizes[given], sizes[unit]
	if from == 0 || to == 0 {
		return 0, fmt.Errorf("%q cannot be converted to unit %q", s, unit)
	}
	return math.Round(num * from / to), nil
}
