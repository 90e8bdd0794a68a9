package account

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/pgha/pgha/internal/base/errhint"
)

// Actor is the author of a change. Its JSON form is documented output of pghactl.
type Actor struct {
	// Account is the name whose password an agent has verified, if any.
	Account string `json:"account,omitempty"`
	// Credential names what was presented instead of a password, such as "member credentials".
	Credential string `json:"credential,omitempty"`
	// ClaimedUser is the operating system user that the client reports. It is not verified.
	ClaimedUser string `json:"claimed_user,omitempty"`
	// From is the address of the client, or the host name that a program reports if it writes to the store itself.
	From string `json:"from,omitempty"`
	// Via is the command or the interface that the client reports.
	Via string `json:"via,omitempty"`

	Role Role `json:"-"`
}

// Who names a as the subject of a sentence. Only a verified account is a single word.
func (a Actor) Who() string {
	switch {
	case a.Account != "":
		return a.Account
	case a.ClaimedUser != "":
		return "OS user " + a.ClaimedUser
	case a.Credential != "":
		return "a client with " + a.Credential
	}
	return "an unknown client"
}

// Local returns the user who runs this process. command is its name without arguments, which may contain secrets.
func Local(getenv func(string) string, command string) Actor {
	host, _ := os.Hostname() // the record is useful without it
	return Actor{
		Credential: "store access", ClaimedUser: cmp.Or(getenv("SUDO_USER"), getenv("USER"), getenv("LOGNAME")),
		From: host, Via: command, Role: Administrator,
	}
}

type actorKey struct{}

// WithActor returns a context whose changes are attributed to a.
func WithActor(ctx context.Context, a Actor) context.Context {
	return context.WithValue(ctx, actorKey{}, a)
}

// ActorOf returns the actor of ctx. Work that an agent starts on its own has none.
func ActorOf(ctx context.Context) (Actor, bool) {
	a, ok := ctx.Value(actorKey{}).(Actor)
	return a, ok
}

// ErrDenied is wrapped by the errors of Require.
var ErrDenied = errors.New("permission denied")

// Require returns an error unless the role of a covers needed.
func (a Actor) Require(needed Role) error {
	if a.Role.Covers(needed) {
		return nil
	}
	err := fmt.Errorf("%w: account %s has the role %s, and this needs %s",
		ErrDenied, a.Account, a.Role, cmp.Or(needed, Administrator))
	return errhint.With(err, "use another account, or have an administrator run: pghactl account set-role")
}
