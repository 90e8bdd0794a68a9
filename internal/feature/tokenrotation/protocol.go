// Package tokenrotation is the members' part of "pgha-agent rotate-token", which replaces everything that derives from
// the token of "pgha-agent init".
//
// The command generates a secret and sends each Step to all members, and the next one when all have confirmed. A step
// is idempotent, and the sequence works from any state that an interrupted one leaves. A repeated command therefore
// starts again with another secret, and nothing needs to be saved.
//
// The order keeps the holder of the old token from reading the new one. A superuser can read the secret file, so it is
// locked out before the secret arrives. A member's certificate can fetch the passwords, so they change only after the
// old CA is gone. Until then, that holder can still run commands through the cluster's settings.
//
// The agent cannot write to /etc/pgha. It passes the steps to a helper that systemd starts as root.
package tokenrotation

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/storekey"
)

const (
	// Path is the route that takes a Request and returns a Reply.
	Path = "/pgha/rotate-token"
	// RequestTimeout limits one Request.
	RequestTimeout = 2 * time.Minute
	// Key holds the ID of the newest rotation until that has finished. The members refuse the steps of any other.
	Key storekey.Key[string] = "pgha/token_rotation"
	// SecretFile is the only secret file that the helper changes.
	SecretFile = "/etc/pgha/cluster.secret" //nolint:gosec // a path
	// ManualHint is the remedy for a cluster that "pgha-agent init" has not set up.
	ManualHint = `for other clusters than those of pgha-agent init, follow "Rotate secrets" in ` +
		`/usr/share/doc/pgha/docs/security.md`

	helperSocket = "/run/pgha-token.socket"
)

// Step is one stage of a rotation.
type Step string

// The steps, in order.
const (
	Check     Step = "check"     // change nothing, and describe the member
	Lock      Step = "lock"      // remove the superuser's password, and end the sessions of superusers
	Trust     Step = "trust"     // accept the new CA too
	Issue     Step = "issue"     // use certificates of the new CA
	Drop      Step = "drop"      // accept no other CA
	Passwords Step = "passwords" // change the passwords of the members and of admin
	Files     Step = "files"     // write the passwords to the configuration file and for the poolers
	Poolers   Step = "poolers"   // change the password of the poolers' role
)

// The accounts whose passwords derive from the token.
const (
	Superuser   = "superuser"
	Replication = "replication"
	Rewind      = "rewind"
	RESTAPI     = "restapi"
	Pooler      = "pooler"
	Admin       = "admin" // also the name of its role
)

// Request is one step for one member.
type Request struct {
	Step Step   `json:"step"`
	ID   string `json:"id,omitempty"`
	// Secret is set from Trust on, and Passwords, by account, from the step Passwords on.
	Secret    string            `json:"secret,omitempty"`
	Passwords map[string]string `json:"passwords,omitempty"`
}

// Reply confirms a step.
type Reply struct {
	Primary bool `json:"primary"`
	// Privileged lists the roles that can read all data, with the reason, and Logins the other roles that can log in.
	// Neither has pgha's own. Generated lists those whose passwords the members share. All are set for Check.
	Privileged []string `json:"privileged,omitempty"`
	Logins     []string `json:"logins,omitempty"`
	Generated  []string `json:"generated,omitempty"`
	Warning    string   `json:"warning,omitempty"`
}

// HelperReply is the helper's response to a Request. It is empty after a success.
type HelperReply struct {
	Error string `json:"error,omitempty"`
	Hint  string `json:"hint,omitempty"`
}

// Account is a password in a member's configuration that derives from the token.
type Account struct {
	Label    string // one of the accounts above
	Name     string // the role, or credential.RESTAPI
	Password string
}

// Accounts returns those that c has.
func Accounts(c *config.Config) (list []Account) {
	add := func(label, name string, password config.Secret) {
		if password.IsSet() {
			list = append(list, Account{label, name, password.Reveal()})
		}
	}
	users := c.PostgreSQL.Authentication
	superuser := cmp.Or(users.Superuser.Username, "postgres")
	add(RESTAPI, credential.RESTAPI, c.RestAPI.Authentication.Password)
	add(Superuser, superuser, users.Superuser.Password)
	add(Replication, users.Replication.Username, users.Replication.Password)
	if cmp.Or(users.Rewind.Username, superuser) != superuser {
		add(Rewind, users.Rewind.Username, users.Rewind.Password)
	}
	if c.Pgha.Poolers.OnMembers {
		add(Pooler, c.Pgha.Poolers.UserName(), c.Pgha.Poolers.Password)
	}
	return list
}

// callHelper has the files in /etc/pgha changed for a step.
func callHelper(ctx context.Context, r Request) error {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", helperSocket)
	if err != nil {
		return errhint.With(fmt.Errorf("could not reach the helper that writes to /etc/pgha: %w", err),
			"on that host, run: systemctl start pgha-token.socket\n%s", ManualHint)
	}
	defer func() { _ = conn.Close() }() // the reply has been read
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	var reply HelperReply
	//nolint:gosec // the helper is meant to receive the secret
	if err = json.NewEncoder(conn).Encode(Request{Step: r.Step, Secret: r.Secret}); err == nil {
		err = json.NewDecoder(conn).Decode(&reply)
	}
	switch {
	case err != nil:
		return errhint.With(fmt.Errorf("the helper that writes to /etc/pgha has failed: %w", err),
			"on that host, run: journalctl -u 'pgha-token@*'")
	case reply.Error != "":
		return errhint.With(errors.New(reply.Error), "%s", reply.Hint)
	}
	return nil
}

// RotationUnfinished is the code of the problem that this package reports.
const RotationUnfinished problem.Code = "token_rotation_unfinished"

// Codes describes the problems of this package.
func Codes() problem.Catalog {
	return problem.Catalog{{
		Code: RotationUnfinished, Severity: problem.Warning, Title: "the rotation of the token has not finished",
		Explanation: "`pgha-agent rotate-token` is running or was interrupted. The old token may still work. The " +
			"superuser may have no password, without which a former primary cannot rewind.",
		Action: "If the command is no longer running, repeat it on any member.",
	}}
}
