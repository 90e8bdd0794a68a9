// Package credential defines how passwords are named and stored, for the features that generate, rotate and deliver
// them.
package credential

import (
	"context"
	"errors"
)

// RESTAPI is the name of the REST API's password. All other names are roles.
const RESTAPI = "_restapi"

// Login is the stored part of a role's credentials.
type Login struct {
	Password string `json:"password"`
	Database string `json:"database,omitempty"`
	// Incomplete reports that the other delivered keys, such as the URI, are missing or outdated.
	Incomplete bool `json:"-"`
}

// LoginStore stores the passwords of declared roles where applications find them.
type LoginStore interface {
	// Load returns the zero Login if the role has no stored password. It may return ErrUnavailable.
	Load(ctx context.Context, role string) (Login, error)
	// Save stores a password durably. It returns the reason for each member that did not confirm a copy.
	Save(ctx context.Context, role string, login Login) (unconfirmed []string, err error)
	// Remove forgets the password of a role that was dropped.
	Remove(ctx context.Context, role string) error
	// Location describes where the credentials are, for people.
	Location(role string) string
}

// ErrUnavailable means that a password exists, but this member does not have it.
var ErrUnavailable = errors.New("this member does not have the current password")
