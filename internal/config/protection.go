package config

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/redact"
)

// MemberPassword returns the password from which members derive their credentials for each other, or "" if the
// configuration has none. The replication password is preferred, because every member needs the same one.
// Members that require pgha.tls use their certificates instead.
func (c *Config) MemberPassword() string {
	if c.Pgha.TLS.Required() {
		return ""
	}
	users := c.PostgreSQL.Authentication
	return cmp.Or(users.Replication.Password.Reveal(), users.Superuser.Password.Reveal(),
		c.RestAPI.Authentication.Password.Reveal())
}

// HBALines returns the pg_hba.conf lines in the local configuration, for all roles.
func (c *Config) HBALines() []string {
	p := c.PostgreSQL
	lines := slices.Concat(c.memberHBA(), p.PgHBA, p.PgHBAPrimary, p.PgHBAReplica, p.PgHBAStandbyLeader)
	if c.Bootstrap != nil {
		lines = append(lines, c.Bootstrap.PgHBA...)
	}
	return lines
}

// BrokenProtection returns the name of a setting that should protect the REST API but cannot, because it is misspelled,
// misplaced or a placeholder. It returns "" if there is none. The REST API must refuse changes until it is corrected.
func (c *Config) BrokenProtection() string { return c.brokenProtection }

// checkProtections records placeholder passwords as mistakes, and determines BrokenProtection.
func (c *Config) checkProtections() {
	users := c.PostgreSQL.Authentication
	for _, s := range []struct {
		path     string
		password Secret
	}{
		{"restapi.authentication.password", c.RestAPI.Authentication.Password},
		{"postgresql.authentication.superuser.password", users.Superuser.Password},
		{"postgresql.authentication.replication.password", users.Replication.Password},
		{"postgresql.authentication.rewind.password", users.Rewind.Password},
		{"etcd3.password", c.Etcd3.Password},
	} {
		if origin, given := c.origins[s.path]; given && isPlaceholder(s.password.Reveal()) {
			want := "is a placeholder: set a random password, e.g. from openssl rand -hex 16"
			if strings.HasPrefix(s.path, "postgresql.") {
				want += "; if the role exists, change its password with ALTER ROLE first"
			}
			c.Mistakes = append(c.Mistakes, Problem{Kind: Doubtful, Path: s.path, Want: want, Origin: origin})
		}
	}
	for _, w := range c.Warnings {
		name, isVariable := strings.CutPrefix(strings.Replace(w.Path, prefixPatroni, prefixPgha, 1),
			prefixPgha+"RESTAPI_")
		if isVariable && resemblesProtection(name) {
			c.Mistakes = append(c.Mistakes, Problem{Kind: UnknownKey, Path: w.Path, Want: w.Want + lockNotice})
			c.brokenProtection = cmp.Or(c.brokenProtection, w.Path)
		}
	}
	for i, m := range c.Mistakes {
		if c.breaksProtection(m) {
			c.Mistakes[i].Want += lockNotice
			c.brokenProtection = cmp.Or(c.brokenProtection, redact.Text(m.Path))
		}
	}
}

const lockNotice = " (the REST API refuses changes until this is corrected)"

// breaksProtection reports whether a mistake may leave the REST API less protected than intended.
func (c *Config) breaksProtection(m Problem) bool {
	if m.Kind == DuplicateKey {
		// The last value applies, as in Patroni, but a second section replaces all of the first.
		return m.Path == "restapi" && !c.RestAPI.Authentication.IsSet()
	}
	section, key, nested := strings.Cut(m.Path, ".")
	if nested && section == "restapi" {
		return !nonessential(m.Path) && resemblesProtection(key)
	}
	if m.Kind != UnknownKey {
		return false
	}
	// Wrong indentation moves a key to the top level, or below a neighbor.
	switch m.Path[strings.LastIndex(m.Path, ".")+1:] {
	case "allowlist", "allowlist_include_members", "verify_client":
		return true
	case "authentication":
		return !nested && !c.RestAPI.Authentication.IsSet()
	}
	return !nested && nearest(section, []string{"restapi"}) != "" // the address may come from the environment
}

var protectionWord = regexp.MustCompile(`(?i)auth|user|pass|allow|whitelist|verify|cert|tls|ssl`)

// resemblesProtection reports whether an unknown key of the restapi section was probably meant to restrict access.
func resemblesProtection(key string) bool {
	known := []string{
		"authentication", "username", "password", "allowlist", "allowlist_include_members", "verify_client", "certfile",
		"keyfile", "cafile",
	}
	return nearest(strings.ToLower(key), known) != "" ||
		protectionWord.MatchString(key)
}

var placeholderPattern = regexp.MustCompile(
	`(?i)^(change[-_ ]?me([-_ ].*)?|#?fixme|<secret>|\$\{\w+\}|\{\{.*\}\})$`,
)

// isPlaceholder reports whether a password is a placeholder from a sample file, or an unexpanded template.
func isPlaceholder(password string) bool {
	return placeholderPattern.MatchString(password)
}

// VerifyClientRequiresLogin reports whether restapi.verify_client is required while only pgha.tls provides TLS. That
// port also serves health checks in plain HTTP, so the setting has the effect of pgha.require_login.
func (c *Config) VerifyClientRequiresLogin() bool {
	return c.RestAPI.VerifyClient == VerifyClientRequired && !c.RestAPI.TLS() && c.Pgha.TLS.Enabled()
}

// Secret is a string that must not appear in a log, an API response or a dump. All formatting prints "<secret>"; only
// Reveal returns the value. The value is behind a pointer, because fmt prints unexported fields of other structs
// without calling their methods.
type Secret struct {
	text *string
}

// NewSecret wraps a string.
func NewSecret(text string) Secret {
	return Secret{text: &text}
}

// Reveal returns the value, for a connection or a password file.
func (s Secret) Reveal() string {
	if s.text == nil {
		return ""
	}
	return *s.text
}

// IsSet reports whether the value is not empty.
func (s Secret) IsSet() bool { return s.Reveal() != "" }

// String hides the value.
func (s Secret) String() string {
	if !s.IsSet() {
		return ""
	}
	return redact.Hidden
}

// Format hides the value from all fmt verbs.
func (s Secret) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, s.String()) }

// MarshalText hides the value from JSON, YAML and other encodings.
func (s Secret) MarshalText() ([]byte, error) { return []byte(s.String()), nil }
