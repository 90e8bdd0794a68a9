package passwords

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/kube"
)

// maxFallbacks limits the replaced passwords with which the agent tries to log in to its own server.
const maxFallbacks = 3

const reloadTimeout = 3 * time.Second

// account is a password in the agent's configuration.
type account struct {
	name      string // the role, or RESTAPI
	user      string
	setting   string
	secretKey string // its key in pgha.credentials.member_secret, if any
	password  *config.Secret
}

// accounts lists the members' own accounts. Several may have the same name.
func accounts(c *config.Config) []account {
	users, rest := &c.PostgreSQL.Authentication, &c.RestAPI.Authentication
	role := func(name, setting, secretKey string, u *config.User) account {
		return account{name, name, "postgresql.authentication." + setting + ".password", secretKey, &u.Password}
	}
	superuser := cmp.Or(users.Superuser.Username, "postgres")
	return []account{
		role(superuser, "superuser", kube.KeySuperuser, &users.Superuser),
		role(users.Replication.Username, "replication", kube.KeyReplication, &users.Replication),
		role(cmp.Or(users.Rewind.Username, superuser), "rewind", "", &users.Rewind),
		{RESTAPI, rest.Username, "restapi.authentication.password", kube.KeyRESTAPI, &rest.Password},
	}
}

func findAccount(c *config.Config, name string) (account, bool) {
	for _, a := range accounts(c) {
		if a.name == name {
			return a, true
		}
	}
	return account{}, false
}

// IsMemberRole reports whether the members use a role themselves: as superuser, for replication or for pg_rewind.
func IsMemberRole(c *config.Config, role string) bool {
	_, found := findAccount(c, role)
	return found && role != RESTAPI
}

// Override replaces each password in c that a rotation has superseded, because the agent can change neither its file
// nor its environment. Any other password remains, so an operator can still set one by hand.
func (v *Vault) Override(c *config.Config) {
	entries := v.all()
	list := append(accounts(c), account{name: RESTAPI, password: &c.Ctl.Authentication.Password})
	for _, a := range list {
		if e := entries[a.name]; slices.Contains(e.Replaces, a.password.Reveal()) {
			*a.password = config.NewSecret(e.Password)
		}
	}
	superuser := &c.PostgreSQL.Authentication.Superuser
	if e := entries[list[0].name]; e.Password == superuser.Password.Reveal() {
		superuser.Replaced = nil
		for _, password := range e.Replaces[:min(len(e.Replaces), maxFallbacks)] {
			superuser.Replaced = append(superuser.Replaced, config.NewSecret(password))
		}
	}
}

// superseded returns a setting whose password in effect has been rotated, or "".
func (v *Vault) superseded() string {
	entries := v.all()
	for _, a := range accounts(v.opts.Config()) {
		if slices.Contains(entries[a.name].Replaces, a.password.Reveal()) {
			return a.setting
		}
	}
	return ""
}

// activate reloads the configuration if it still has a superseded password, and waits until that has taken effect.
func (v *Vault) activate() error {
	setting := v.superseded()
	if setting == "" {
		return nil
	}
	err := v.opts.Reload()
	// The REST server applies its settings in the background.
	for until := time.Now().Add(reloadTimeout); err == nil && v.superseded() != ""; time.Sleep(reloadTimeout / 100) {
		if time.Now().After(until) {
			err = errors.New("the reload did not take effect; see pghactl list")
		}
	}
	if err != nil {
		return fmt.Errorf("could not use the rotated value of %s: %w", setting, err)
	}
	return nil
}
