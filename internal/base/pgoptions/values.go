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

// ParseRate parses a value of pg_basebackup's --max-rate, and returns it in kB/s.
func ParseRate(s string) (int, error) {
	const least, limit = 32, 1 << 20
	m := regexp.MustCompile(`^(\d+(?:\.\d*)?|\.\d+)\s*([kM]?)$`).FindStringSubmatch(s)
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

// encoding accepts a server encoding by any of its names.
func encoding(s string) error {
	known := regexp.MustCompile(`^(utf8|unicode|sqlascii|euc(jp|cn|kr|tw|jis2004)|muleinternal|latin([1-9]|10)|` +
		`iso8859([1-9]|10|13|14|15|16)|win(1250|1251|1252|1253|1254|1255|1256|1257|1258|866|874)?|windows(125[0-8]|866|874)|` +
		`koi8[ru]?|abc|alt|vscii|tcvn(5712)?)$`)
	if !known.MatchString(regexp.MustCompile(`[^a-z0-9]`).ReplaceAllString(strings.ToLower(s), "")) {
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
