package config

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/profile"
)

const (
	// DefaultPoolerUser is the console user of a pooler, and the role with which it looks up passwords.
	DefaultPoolerUser = profile.PoolerRole
	// MaxPoolerPause is the highest pause_timeout. PgBouncer disconnects waiting clients after that time by default.
	MaxPoolerPause = 2 * time.Minute

	defaultPoolerDrain = 5 * time.Second
	defaultPoolerPause = 30 * time.Second
)

// Enabled reports whether any pooler is listed.
func (p Poolers) Enabled() bool { return len(p.Addresses) > 0 }

// UserName returns the console user and role.
func (p Poolers) UserName() string { return cmp.Or(p.User, DefaultPoolerUser) }

// UsesAuthQuery reports whether the lookup function is installed.
func (p Poolers) UsesAuthQuery() bool { return p.AuthQuery == nil || *p.AuthQuery }

// DrainLimit returns how long running transactions may delay a pause.
func (p Poolers) DrainLimit() time.Duration { return cmp.Or(p.DrainTimeout, defaultPoolerDrain) }

// PauseLimit returns the longest duration of a pause, which includes DrainLimit.
func (p Poolers) PauseLimit() time.Duration { return cmp.Or(p.PauseTimeout, defaultPoolerPause) }

// ReadPassword returns the password. It reads the file each time, and fails if that is unreadable or empty.
func (p Poolers) ReadPassword() (string, error) {
	if p.PasswordFile == "" {
		return p.Password.Reveal(), nil
	}
	data, err := textfile.ReadFile(p.PasswordFile)
	if err != nil {
		return "", fmt.Errorf("could not read the poolers' password: %w", err)
	}
	password := strings.TrimRight(string(data), "\r\n")
	if password == "" {
		return "", fmt.Errorf("could not read the poolers' password: %s is empty", p.PasswordFile)
	}
	return password, nil
}

// completePoolers makes the agent verify the poolers if it has a CA for them. An impostor could otherwise relay the
// console login to PostgreSQL.
func (c *Config) completePoolers() {
	p, t := &c.Pgha.Poolers, c.Pgha.TLS
	if !p.Enabled() {
		return
	}
	if p.CAFile == "" && t.Required() && t.Dir != "" {
		p.CAFile = filepath.Join(t.Dir, pki.BundleFileName)
	}
	if p.CAFile != "" {
		p.SSLMode = cmp.Or(p.SSLMode, "verify-ca")
	}
}

func (v *validator) poolers() {
	const path = "pgha.poolers."
	p := v.c.Pgha.Poolers
	if p.OnMembers && !p.Enabled() {
		v.missing(path+"addresses", "the host:port of at least one member's pooler, because on_members is set")
	}
	if p.Enabled() && p.SSLMode == "verify-ca" && p.CAFile == "" {
		v.missing(path+"ca_file", "the certificate of the CA that has issued the poolers' certificates")
	}
	v.secretOrFile("pgha.poolers", "password", p.Password, p.PasswordFile)
	if p.Enabled() && !p.Password.IsSet() && p.PasswordFile == "" {
		v.wrong(path+"password_file", "expected password or password_file: the poolers' console needs a login")
	}
	if p.PauseLimit() < p.DrainLimit()+time.Second || p.PauseLimit() > MaxPoolerPause {
		v.wrong(path+"pause_timeout",
			fmt.Sprintf("%s: expected at least 1s more than drain_timeout (%s), and at most %s",
				p.PauseLimit(), p.DrainLimit(), MaxPoolerPause))
	}
}
