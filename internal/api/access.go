package api

import (
	"errors"
	"net/http"
)

// Access specifies who may use a route. The zero value admits no client.
type Access uint8

// The access levels. Member credentials are a cluster certificate or a proof (package memberkey).
const (
	// Public admits every client, or only members and accounts while a login is required. The route must have no
	// effect, start no program and show no secrets.
	Public Access = iota + 1
	// Open always admits every client. It is for health checks, and for handlers that check LoginRequired themselves.
	Open
	// Patroni applies the checks that the restapi section configures (row R-006). Without any, it admits every client,
	// unless pgha.tls is required. A cluster certificate replaces the password. The level is only
	// for the changes that Patroni has too.
	Patroni
	// Admin is like Patroni, but requires member credentials if no check is configured.
	Admin
	// Session is like Admin without the password. The handler must authenticate the user; see CheckPassword.
	Session
	// Member requires member credentials.
	Member
	// Settings is like Public, but always requires a login where pgha.tls is required, because settings can hold secrets.
	Settings
	// FailsafeCaller admits members, and Patroni primaries by the checks of Patroni.
	FailsafeCaller
)

// Reasons for rejecting a request. Those that Patroni has too use its texts (row R-006).
var (
	ErrWrongPassword  = errors.New("not authenticated")
	ErrTooManyLogins  = errors.New("too many failed logins from this address; try again in a few seconds")
	ErrNoPassword     = errors.New("logins are disabled because restapi.authentication is not set")
	ErrTooManyStreams = errors.New("too many event streams are open")
	ErrDenied         = errors.New("Access is denied") // Patroni's text
	ErrNoCertificate  = errors.New("client certificate required")
)

// ErrLoginRequired rejects a request without credentials while pgha.require_login is in effect, and one for the
// settings where pgha.tls is required.
var ErrLoginRequired = errors.New("this request requires a login")

// The body of a refusal is text, as in Patroni. Clients read these headers instead.
const (
	// HintHeader holds the remedy for a reason that Patroni does not have.
	HintHeader = "Pgha-Hint"
	// LoginHeader is set if the reason is ErrLoginRequired, so that credentials would help.
	LoginHeader = "Pgha-Login-Required"
)

// RefusalHint returns the remedy for a response that denies access, or "" for any other response.
func RefusalHint(code int, header http.Header, text string) string {
	switch {
	case code == http.StatusUnauthorized:
		return "the REST API credentials are missing or wrong: check ctl.authentication (or restapi.authentication)"
	case code == http.StatusTooManyRequests:
		return "a client on this host uses a wrong password: check ctl.authentication (or restapi.authentication)"
	case code != http.StatusForbidden:
		return ""
	case header.Get(HintHeader) != "":
		return header.Get(HintHeader)
	case text == ErrDenied.Error(): // Patroni sends this text and the next
		return "the agent accepts changes only from restapi.allowlist: run this on a member, or add this host to the list"
	case text == ErrNoCertificate.Error():
		return "the agent requires a client certificate: set ctl.certfile and ctl.keyfile"
	}
	return "the agent does not accept this host or client certificate: check restapi.allowlist and ctl.certfile"
}

// CAPath serves the CA certificates of pgha.tls, for PostgreSQL's clients.
const CAPath = "/pgha/ca.crt"
