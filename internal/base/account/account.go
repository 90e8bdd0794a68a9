// Package account defines the named accounts of the REST API and the web UI, their roles, and the author of a change.
package account

import (
	"cmp"
	"context"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha512"
	"crypto/subtle"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
)

// Role determines what an account may do.
type Role string

// The roles. Each includes the previous one.
const (
	// Viewer may read.
	Viewer Role = "viewer"
	// Operator may also switch over, restart, reload, pause and back up. Nothing that an operator sends may reach a
	// program, a configuration file or a credential.
	Operator Role = "operator"
	// Administrator may do everything, which includes running commands on the members.
	Administrator Role = "administrator"
)

// Roles returns all roles in ascending order.
func Roles() []Role { return []Role{Viewer, Operator, Administrator} }

// Covers reports whether r may do what needs the given role. An empty or unknown requirement means Administrator.
func (r Role) Covers(needed Role) bool {
	least := slices.Index(Roles(), needed)
	return r == Administrator || least >= 0 && slices.Index(Roles(), r) >= least
}

// iterations follows OWASP's recommendation for PBKDF2-HMAC-SHA512.
const iterations = 210_000

// Account is a named account as it is stored. Salt is new for each password.
type Account struct {
	Role    Role      `json:"role"`
	Salt    string    `json:"salt"`
	Hash    []byte    `json:"pbkdf2_sha512"`
	Changed time.Time `json:"changed"` // when the password was set
}

// New returns an account with the password. Like Verify, it takes about 0.2 s of CPU time.
func New(role Role, password string) Account {
	salt := rand.Text()
	return Account{Role: role, Salt: salt, Hash: hash(password, salt), Changed: time.Now().UTC().Truncate(time.Second)}
}

// Verify reports whether password is that of a.
func (a Account) Verify(password string) bool {
	return len(a.Hash) > 0 && subtle.ConstantTimeCompare(a.Hash, hash(password, a.Salt)) == 1
}

func hash(password, salt string) []byte {
	key, _ := pbkdf2.Key(sha512.New, password, []byte(salt), iterations, 32) // without a key, no password matches
	return key
}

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
