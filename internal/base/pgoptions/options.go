// Package pgoptions defines which options of PostgreSQL's programs an operator may set, which parameters all members of
// a cluster share, and PostgreSQL's units. Validation and execution both use it, so a valid configuration is the one
// that runs.
//
// An option is passed on, dropped or refused. Options that pgha sets itself or that affect only the output are dropped,
// and the program runs without them. Options that can never work or would not produce a data directory are refused.
package pgoptions

import (
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Option is an option of a program, without leading dashes. Without a value it is a flag.
type Option struct {
	Name, Value string
	// Blank is set if the operator gave an empty value.
	Blank bool
}

// String formats the option as a command-line argument.
func (o Option) String() string {
	if o.Value == "" {
		return "--" + o.Name
	}
	return "--" + o.Name + "=" + o.Value
}

// Remark explains why an option is not passed on.
type Remark struct {
	Name, Value string
	Why         string
}

// Outcome is the result of filtering a list of options.
type Outcome struct {
	Pass []Option
	// Dropped options have no effect. Refused options are errors.
	Dropped, Refused []Remark
}

// Program is one of PostgreSQL's programs, with all long options that versions 14 to 19 have.
type Program struct {
	Name string
	rows []row
	// together returns the options that conflict with each other. It may be nil.
	together func(pass []Option, major int) []Remark
}

// row describes one option. A nil check accepts any value.
type row struct {
	name     string
	short    string // its one-letter form, which is not accepted in the file
	since    int    // the first version that has it, or zero for all
	takes    string // description of its value, or empty for a flag
	check    func(string) error
	drop     string // why it is not passed on
	optional bool   // an invalid value is dropped instead of refused
	never    string // why it cannot work
}

// Reasons that several options share.
const (
	whyOurs   = "pgha sets it"
	whyOutput = "it affects only the program's output"
	whyBlank  = "it has no value"
	whyPrints = "the program would only print information and exit"
	whySync   = "pgha syncs the files itself"
)

// Filter classifies the operator's options. major is the program's version; if it is zero, the options of all versions
// are accepted.
func (p Program) Filter(given []Option, major int) Outcome {
	var out Outcome
	for _, g := range given {
		g.Name = strings.TrimLeft(strings.TrimSpace(g.Name), "-")
		o, drop, refuse := p.classify(g, major)
		if refuse != "" && slices.ContainsFunc(p.rows, func(r row) bool { return r.name == g.Name && r.optional }) {
			drop, refuse = refuse, ""
		}
		switch {
		case refuse != "":
			out.Refused = append(out.Refused, Remark{g.Name, g.Value, refuse})
		case drop != "":
			out.Dropped = append(out.Dropped, Remark{g.Name, g.Value, drop})
		default:
			out.Pass = append(out.Pass, o)
		}
	}
	if p.together != nil {
		for _, r := range p.together(out.Pass, major) {
			out.Pass = slices.DeleteFunc(out.Pass, func(o Option) bool { return o.Name == r.Name })
			out.Refused = append(out.Refused, r)
		}
	}
	return out
}

// Has reports whether list contains the named option.
func Has(list []Option, name string) bool {
	return slices.ContainsFunc(list, func(o Option) bool { return o.Name == name })
}

func (p Program) classify(g Option, major int) (o Option, drop, refuse string) {
	i := slices.IndexFunc(p.rows, func(r row) bool { return r.name == g.Name })
	if i < 0 {
		return o, "", p.unknown(g.Name)
	}
	r := p.rows[i]
	value := strings.TrimSpace(g.Value)
	switch {
	case r.never != "":
		return o, "", r.never
	case r.drop != "":
		return o, r.drop, ""
	case major > 0 && major < r.since:
		return o, "", fmt.Sprintf("%s supports it since version %d, and this is version %d", p.Name, r.since, major)
	case r.takes == "":
		return bare(r, value)
	case g.Blank:
		return o, whyBlank, ""
	case value == "":
		return o, "", fmt.Sprintf("expected a value: %s: %s", r.name, r.takes)
	case strings.ContainsFunc(value, func(c rune) bool { return c < ' ' }):
		return o, "", "expected a value without line breaks and other control characters"
	}
	if r.check != nil {
		if err := r.check(value); err != nil {
			return o, "", err.Error()
		}
	}
	return Option{Name: r.name, Value: value}, "", ""
}

// bare handles a flag. A boolean value, as in a mapping, selects whether it is set.
func bare(r row, value string) (o Option, drop, refuse string) {
	on, err := ParseBool(value)
	switch {
	case err == nil && !on:
		return o, "it is set to false", ""
	case err != nil && value != "":
		return o, "", "expected no value: it is a flag"
	}
	return Option{Name: r.name}, "", ""
}

// unknown returns a hint for an option that the program does not have.
func (p Program) unknown(name string) string {
	for _, r := range p.rows {
		if r.short == name && name != "" || plain(r.name) == plain(name) {
			return "expected its long name: " + r.name
		}
	}
	var near []string
	for _, r := range p.rows {
		if len(name) > 1 && strings.HasPrefix(r.name, name) {
			near = append(near, r.name)
		}
	}
	if len(near) == 1 {
		return "expected its full name: " + near[0]
	}
	if head, _, ok := strings.Cut(name, ":"); ok &&
		slices.ContainsFunc(p.rows, func(r row) bool { return r.name == head }) {
		return "expected quotes around the value only: " + head + `: "…"`
	}
	return p.Name + " has no such option: remove it"
}

func plain(s string) string { return strings.NewReplacer("-", "", "_", "").Replace(strings.ToLower(s)) }

// oneOf accepts the given values, case-insensitively.
func oneOf(words ...string) func(string) error {
	return func(s string) error {
		if slices.ContainsFunc(words, func(w string) bool { return strings.EqualFold(w, s) }) {
			return nil
		}
		return errors.New("expected " + AnyOf(words))
	}
}

// AnyOf joins words for a message: a, b or c.
func AnyOf(words []string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

// BaseBackup describes pg_basebackup as pgha uses it: in plain format, with streamed WAL.
func BaseBackup() Program {
	return Program{Name: "pg_basebackup", rows: []row{
		{name: "pgdata", short: "D", takes: "DIRECTORY", drop: whyOurs + ", to postgresql.data_dir"},
		{name: "format", short: "F", takes: "plain", drop: "a data directory needs the plain format"},
		{name: "max-rate", short: "r", takes: "RATE, e.g. 100M", check: maxRate},
		{name: "write-recovery-conf", short: "R", drop: whyOurs},
		{
			name:  "target",
			short: "t",
			since: 15,
			takes: "TARGET",
			never: "remove it: the base backup must be written to this host",
		},
		{name: "tablespace-mapping", short: "T", takes: "/OLD/DIRECTORY=/NEW/DIRECTORY", check: mapping},
		{name: "waldir", takes: "DIRECTORY", check: absolute},
		{name: "wal-method", short: "X", takes: "METHOD", drop: whyOurs},
		{name: "xlog-method", takes: "METHOD", drop: whyOurs},
		{
			name:  "gzip",
			short: "z",
			drop:  "a data directory cannot be compressed; use compress: server-gzip to compress the transfer",
		},
		{name: "compress", short: "Z", takes: "server-gzip", since: 15, check: compression, optional: true},
		{name: "checkpoint", short: "c", takes: "fast or spread", check: oneOf("fast", "spread")},
		{name: "create-slot", short: "C", drop: whyOurs},
		{name: "slot", short: "S", takes: "NAME", drop: whyOurs},
		{name: "no-slot"},
		{name: "label", short: "l", takes: "LABEL", check: label},
		{name: "no-clean", short: "n", drop: whyOurs},
		{name: "no-sync", short: "N", drop: whySync},
		{name: "sync-method", since: 17, takes: "METHOD", drop: whySync},
		{name: "progress", short: "P", drop: whyOutput},
		{name: "verbose", short: "v", drop: whyOutput},
		{name: "version", short: "V", drop: whyPrints},
		{name: "help", short: "?", drop: whyPrints},
		{
			name:  "incremental",
			short: "i",
			since: 17,
			takes: "MANIFEST",
			never: "remove it: an incremental backup is not a data directory",
		},
		{
			name:  "manifest-checksums",
			takes: "ALGORITHM",
			check: oneOf("SHA224", "SHA256", "SHA384", "SHA512", "CRC32C", "NONE"),
		},
		{name: "manifest-force-encode"},
		{name: "no-manifest"},
		{name: "no-estimate-size"},
		{name: "no-verify-checksums"},
		{name: "dbname", short: "d", takes: "CONNSTR", drop: whyOurs},
		{name: "host", short: "h", takes: "HOST", drop: whyOurs},
		{name: "port", short: "p", takes: "PORT", drop: whyOurs},
		{name: "username", short: "U", takes: "NAME", drop: whyOurs + " to postgresql.authentication.replication"},
		{name: "no-password", short: "w", drop: whyOurs},
		{name: "password", short: "W", drop: "the agent cannot prompt for a password"},
		{name: "status-interval", short: "s", takes: "SECONDS", check: wholeSeconds},
	}, together: backupTogether}
}

// Rewind describes pg_rewind. pgha sets nearly all of its options itself.
func Rewind() Program {
	return Program{Name: "pg_rewind", rows: []row{
		{name: "target-pgdata", short: "D", takes: "DIRECTORY", drop: whyOurs},
		{name: "source-pgdata", takes: "DIRECTORY", drop: whyOurs},
		{name: "source-server", takes: "CONNSTR", drop: whyOurs},
		{name: "write-recovery-conf", short: "R", drop: whyOurs},
		{name: "dry-run", short: "n", drop: "nothing would be rewound"},
		{name: "restore-target-wal", short: "c", drop: whyOurs + " if there is a restore_command"},
		{name: "config-file", since: 15, takes: "FILE", drop: whyOurs},
		{name: "no-ensure-shutdown", drop: whyOurs},
		{name: "no-sync", short: "N", drop: whySync},
		{name: "sync-method", since: 17, takes: "METHOD", drop: whySync},
		{name: "progress", short: "P", drop: whyOutput},
		{name: "debug", drop: whyOutput},
		{name: "version", short: "V", drop: whyPrints},
		{name: "help", short: "?", drop: whyPrints},
	}}
}

// InitDB describes initdb, which bootstraps a new cluster.
func InitDB() Program {
	return Program{Name: "initdb", rows: []row{
		{name: "pgdata", short: "D", takes: "DIRECTORY", drop: whyOurs + ", to postgresql.data_dir"},
		{name: "encoding", short: "E", takes: "UTF8", check: encoding},
		{name: "locale", takes: "LOCALE"},
		{name: "lc-collate", takes: "LOCALE"},
		{name: "lc-ctype", takes: "LOCALE"},
		{name: "lc-monetary", takes: "LOCALE"},
		{name: "lc-numeric", takes: "LOCALE"},
		{name: "lc-time", takes: "LOCALE"},
		{name: "lc-messages", takes: "LOCALE"},
		{name: "no-locale"},
		{name: "locale-provider", since: 15, takes: "libc or icu", check: oneOf("libc", "icu", "builtin")},
		{name: "icu-locale", since: 15, takes: "LOCALE"},
		{name: "icu-rules", since: 16, takes: "RULES"},
		{
			name:  "builtin-locale",
			since: 17,
			takes: "C.UTF-8",
			check: oneOf("C", "C.UTF-8", "C.UTF8", "PG_UNICODE_FAST"),
		},
		{name: "text-search-config", short: "T", takes: "NAME"},
		{name: "auth", short: "A", takes: "scram-sha-256", check: authMethod(false, false)},
		{name: "auth-host", takes: "scram-sha-256", check: authMethod(true, false)},
		{name: "auth-local", takes: "peer", check: authMethod(false, true)},
		{name: "username", short: "U", takes: "NAME", drop: whyOurs + " to postgresql.authentication.superuser"},
		{name: "pwprompt", short: "W", drop: "the agent cannot prompt for a password"},
		{name: "pwfile", takes: "FILE", drop: whyOurs + " to postgresql.authentication.superuser"},
		{name: "data-checksums", short: "k"},
		{name: "no-data-checksums", since: 18},
		{name: "allow-group-access", short: "g"},
		{name: "waldir", short: "X", takes: "DIRECTORY", check: absolute},
		{name: "wal-segsize", takes: "MEGABYTES", check: segmentSize},
		{name: "set", short: "c", since: 16, takes: "NAME=VALUE", check: assignment},
		{name: "discard-caches"},
		{name: "no-instructions", drop: whyOutput},
		{name: "debug", short: "d", drop: whyOutput},
		{name: "show", short: "s", drop: whyPrints},
		{name: "no-clean", short: "n", drop: whyOurs},
		{name: "noclean", drop: whyOurs},
		{name: "no-sync", short: "N", drop: whySync},
		{name: "nosync", drop: whySync},
		{name: "sync-only", short: "S", drop: whySync},
		{name: "sync-method", since: 17, takes: "METHOD", drop: whySync},
		{name: "no-sync-data-files", since: 18, drop: whySync},
		{name: "version", short: "V", drop: whyPrints},
		{name: "help", short: "?", drop: whyPrints},
	}, together: localeProvider}
}

func absolute(s string) error {
	if !filepath.IsAbs(s) {
		return errors.New("expected an absolute path")
	}
	return nil
}

// maxRate accepts a number of kB/s, optionally with the suffix k or M.
func maxRate(s string) error {
	_, err := ParseRate(s)
	return err
}

var ratePattern = regexp.MustCompile(`^(\d+(?:\.\d*)?|\.\d+)\s*([kM]?)$`)

// ParseRate parses a value of pg_basebackup's --max-rate, and returns it in kB/s.
func ParseRate(s string) (int, error) {
	const least, limit = 32, 1 << 20
	m := ratePattern.FindStringSubmatch(s)
	if m == nil {
		return 0, errors.New("expected a number of kB/s, or one with k or M, e.g. 100M")
	}
	rate, err := strconv.ParseFloat(m[1], 64)
	if m[2] == "M" {
		rate *= 1024
	}
	if err != nil || rate < least || rate >= limit+1 {
		return 0, fmt.Errorf("expected from %dk to %dM", least, limit/1024)
	}
	return int(rate), nil
}

// mapping accepts OLD=NEW, where \= escapes a literal =.
func mapping(s string) error {
	from, to, ok := strings.Cut(strings.ReplaceAll(s, `\=`, "\x00"), "=")
	if !ok || strings.Contains(to, "=") || !filepath.IsAbs(from) || !filepath.IsAbs(to) {
		return errors.New("expected two absolute paths, /OLD/DIRECTORY=/NEW/DIRECTORY")
	}
	return nil
}

// compression accepts only server-side methods, because the client can compress only tar archives.
func compression(s string) error {
	if s == "none" || s == "0" { // see backupTogether
		return nil
	}
	method, detail, _ := strings.Cut(s, ":")
	limit := map[string]int{"server-gzip": 9, "server-lz4": 12, "server-zstd": 22}[method]
	if limit == 0 {
		return errors.New(
			"expected server-gzip, server-lz4 or server-zstd, because the result must be a plain directory",
		)
	}
	if detail == "" {
		if strings.Contains(s, ":") {
			return errors.New("expected a level after the colon, e.g. " + method + ":1")
		}
		return nil
	}
	for part := range strings.SplitSeq(detail, ",") {
		key, value, given := strings.Cut(part, "=")
		n, err := strconv.Atoi(value)
		_, notBool := ParseBool(value)
		if bare, berr := strconv.Atoi(detail); berr == nil {
			key = "level"
			n = bare
			err = nil
			given = true
		}
		switch {
		case key == "level" && err == nil && n >= 1 && n <= limit:
		case key == "workers" && err == nil && n >= 0 && method == "server-zstd":
		case key == "long" && method == "server-zstd" && (!given || notBool == nil):
		default:
			return fmt.Errorf("expected a level from 1 to %d after the colon, e.g. %s:1", limit, method)
		}
	}
	return nil
}

// label limits the length to leave space for pgha's suffix.
func label(s string) error {
	const limit = 800
	if len(s) > limit {
		return fmt.Errorf("expected at most %d characters", limit)
	}
	return nil
}

func wholeSeconds(s string) error {
	if n, err := strconv.Atoi(s); err != nil || n < 0 || n > math.MaxInt32/1000 {
		return errors.New("expected a whole number of seconds, without a unit")
	}
	return nil
}

func segmentSize(s string) error {
	if n, err := strconv.Atoi(s); err != nil || n < 1 || n > 1024 || n&(n-1) != 0 {
		return errors.New("expected a power of two from 1 to 1024, in megabytes and without a unit")
	}
	return nil
}

func assignment(s string) error {
	if name, _, ok := strings.Cut(s, "="); !ok || name == "" {
		return errors.New("expected NAME=VALUE")
	}
	return nil
}

// authMethod accepts a pg_hba.conf method. initdb maps ident and peer to each other.
func authMethod(host, local bool) func(string) error {
	methods := []string{"trust", "reject", "scram-sha-256", "md5", "password", "pam", "ldap", "radius"}
	if !host {
		methods = append(methods, "peer")
	}
	if !local {
		methods = append(methods, "ident", "gss", "cert")
	}
	return func(s string) error {
		if !slices.Contains(methods, s) {
			return errors.New("expected a method of pg_hba.conf, e.g. scram-sha-256")
		}
		return nil
	}
}

var (
	knownEncoding = regexp.MustCompile(`^(utf8|unicode|sqlascii|euc(jp|cn|kr|tw|jis2004)|muleinternal|latin([1-9]|10)|` +
		`iso8859([1-9]|10|13|14|15|16)|win(1250|1251|1252|1253|1254|1255|1256|1257|1258|866|874)?|windows(125[0-8]|866|874)|` +
		`koi8[ru]?|abc|alt|vscii|tcvn(5712)?)$`)
	notAlphanumeric = regexp.MustCompile(`[^a-z0-9]`)
)

// encoding accepts a server encoding by any of its names.
func encoding(s string) error {
	if !knownEncoding.MatchString(notAlphanumeric.ReplaceAllString(strings.ToLower(s), "")) {
		return errors.New("expected a server encoding, e.g. UTF8")
	}
	return nil
}

func backupTogether(pass []Option, major int) (out []Remark) {
	for _, name := range []string{"manifest-checksums", "manifest-force-encode"} {
		if Has(pass, name) && Has(pass, "no-manifest") {
			out = append(out, Remark{Name: name, Why: "it conflicts with no-manifest: remove one"})
		}
	}
	if major == 15 && slices.Contains(pass, Option{Name: "compress", Value: "0"}) {
		out = append(out, Remark{Name: "compress", Value: "0", Why: "version 15 requires the value none"})
	}
	return out
}

// localeProvider checks that provider-specific options match the provider, and that a required locale is given.
func localeProvider(pass []Option, major int) []Remark {
	provider := ""
	for _, o := range pass {
		if o.Name == "locale-provider" {
			provider = strings.ToLower(o.Value)
		}
	}
	for _, of := range [][2]string{{"icu-locale", "icu"}, {"icu-rules", "icu"}, {"builtin-locale", "builtin"}} {
		if Has(pass, of[0]) && provider != of[1] {
			return []Remark{{Name: of[0], Why: "expected locale-provider: " + of[1] + " as well"}}
		}
	}
	switch {
	case provider == "icu" && major == 15 && !Has(pass, "icu-locale"):
		return []Remark{{
			Name:  "locale-provider",
			Value: provider,
			Why:   "expected icu-locale as well, e.g. icu-locale: en",
		}}
	case provider == "builtin" && major > 0 && major < 17:
		return []Remark{{Name: "locale-provider", Value: provider, Why: "it requires version 17 or later"}}
	case provider == "builtin" && !Has(pass, "builtin-locale") && !Has(pass, "locale"):
		return []Remark{{
			Name:  "locale-provider",
			Value: provider,
			Why:   "expected builtin-locale as well, e.g. builtin-locale: C.UTF-8",
		}}
	}
	return nil
}

// Change is a change of a parameter that requires a restart, in human-readable units (row D-35).
type Change struct {
	Old string `json:"old_value"`
	New string `json:"new_value"`
}
