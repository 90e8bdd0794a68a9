package config

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
)

const (
	// DefaultPoolerUser is the console user of a pooler, and the role with which it looks up passwords.
	DefaultPoolerUser = "pgha_pooler"
	// MaxPoolerPause is the highest pause_timeout. PgBouncer disconnects waiting clients after that time by default.
	MaxPoolerPause = 2 * time.Minute

	defaultPoolerDrain = 5 * time.Second
	defaultPoolerPause = 30 * time.Second
)

// Poolers is the pgha.poolers section: the PgBouncer instances that are paused around a planned change of the primary.
// It is local, so that the password never reaches the consensus store.
type Poolers struct {
	// Addresses are host:port. Each IP address of a host name is a separate pooler.
	Addresses []string `yaml:"addresses"`
	// OnMembers means that every member's host runs a pooler, at the port of the first address. A pooler on a host
	// without a registered member is then skipped while it is unreachable.
	OnMembers    bool   `yaml:"on_members"`
	User         string `yaml:"user"`
	Password     Secret `yaml:"password"`
	PasswordFile string `yaml:"password_file"`
	// SSLMode and CAFile verify the poolers. After loading, they hold the defaults from pgha.tls.
	SSLMode string `yaml:"sslmode"`
	CAFile  string `yaml:"ca_file"`
	// Databases limits the pause to these of PgBouncer's databases. Empty means all.
	Databases []string `yaml:"databases"`
	// Route is the host:port at which the agent probes the route of poolers that pgha does not run.
	Route string `yaml:"route"`
	// AuthQuery installs the function with which the poolers look up passwords. The default is true.
	AuthQuery    *bool         `yaml:"auth_query"`
	DrainTimeout time.Duration `yaml:"drain_timeout"`
	PauseTimeout time.Duration `yaml:"pause_timeout"`
}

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
	data, err := os.ReadFile(p.PasswordFile)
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

func poolerVariables() (list []variable) {
	for _, key := range []string{
		"addresses", "user", "password", "password_file", "databases", "route", "auth_query", "drain_timeout",
		"pause_timeout",
		"sslmode", "ca_file", "on_members",
	} {
		list = append(list, variable{"POOLERS_" + strings.ToUpper(key), "pgha.poolers." + key})
	}
	return list
}

func (v *validator) poolers() {
	const path = "pgha.poolers."
	p := v.c.Pgha.Poolers
	address := func(key, value string) {
		host, port, _ := net.SplitHostPort(value)
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || host == "" || n == 0 {
			v.wrong(path+key, fmt.Sprintf("%q: expected host:port, such as 10.0.0.5:6432", value))
		}
	}
	for _, value := range p.Addresses {
		address("addresses", value)
	}
	if p.OnMembers && !p.Enabled() {
		v.missing(path+"addresses", "the host:port of at least one member's pooler, because on_members is set")
	}
	if p.Route != "" {
		address("route", p.Route)
	}
	if !regexp.MustCompile(`^\w{1,63}$`).MatchString(p.UserName()) {
		v.wrong(path+"user", "expected letters, digits and underscores")
	}
	v.oneOf(path+"sslmode", cmp.Or(p.SSLMode, "prefer"), "prefer", "require", "verify-ca")
	switch {
	case p.CAFile != "" && !filepath.IsAbs(p.CAFile):
		v.bad(path+"ca_file", p.CAFile, "expected an absolute path")
	case p.Enabled() && p.SSLMode == "verify-ca" && p.CAFile == "":
		v.missing(path+"ca_file", "the certificate of the CA that has issued the poolers' certificates")
	}
	switch {
	case p.Password.IsSet() && p.PasswordFile != "":
		v.wrong(path+"password_file", "given together with password: keep one")
	case p.PasswordFile != "" && !filepath.IsAbs(p.PasswordFile):
		v.wrong(path+"password_file", "expected an absolute path")
	case p.Enabled() && !p.Password.IsSet() && p.PasswordFile == "":
		v.wrong(path+"password_file", "expected password or password_file: the poolers' console needs a login")
	}
	switch {
	case p.DrainTimeout < 0:
		v.wrong(path+"drain_timeout", p.DrainTimeout.String()+": expected a positive time, such as 5s")
	case p.PauseLimit() < p.DrainLimit()+time.Second || p.PauseLimit() > MaxPoolerPause:
		v.wrong(path+"pause_timeout",
			fmt.Sprintf("%s: expected at least 1s more than drain_timeout (%s), and at most %s",
				p.PauseLimit(), p.DrainLimit(), MaxPoolerPause))
	}
}
