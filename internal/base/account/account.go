// Package account defines the named accounts of the REST API and the web UI, their roles, and the author of a change.
package account

import (
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha512"
	"crypto/subtle"
	"slices"
	"time"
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
