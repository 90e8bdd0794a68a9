package restapi

import (
	"context"
	"crypto/subtle"
	"errors"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/admission"
	"github.com/pgha/pgha/internal/election"
)

// ErrLoginRequired rejects a request without credentials while pgha.require_login is in effect.
var ErrLoginRequired = errors.New("this cluster requires a login")

const (
	// hashWait is how long a login waits for its turn to compute a password hash.
	hashWait = 5 * time.Second
	// hashPause is how many times the duration of a failed hash passes before the next one starts. Wrong passwords
	// therefore use at most a tenth of one CPU, however many clients send them.
	hashPause = 9
)

// SetAccounts makes the server accept the named accounts that list returns. It must be called before Start.
func (s *Server) SetAccounts(list func() map[string]account.Account) { s.accounts = list }

// Account returns a named account. The name in restapi.authentication never refers to one.
func (s *Server) Account(name string) (account.Account, bool) {
	if name == "" || name == s.settings.Load().Username {
		return account.Account{}, false
	}
	a, ok := s.accounts()[name]
	return a, ok
}

// HasAccounts reports whether a named account exists.
func (s *Server) HasAccounts() bool { return len(s.accounts()) > 0 }

// LoginRequired reports whether everything but the health checks needs credentials.
func (s *Server) LoginRequired() bool {
	return s.settings.Load().RequireLogin || s.node.State().View.RequireLogin
}

// hasPatroniMember reports whether a member runs Patroni, which sends no credentials when it compares WAL positions.
func (s *Server) hasPatroniMember() bool {
	return slices.ContainsFunc(s.node.State().View.Members, func(m election.Member) bool { return !m.IsPgha() })
}

// admitReader authorizes a request of the level Public while a login is required.
func (s *Server) admitReader(set *settings, r *http.Request) error {
	name, password, hasLogin := r.BasicAuth()
	switch {
	case set.admitMember(r) == nil, r.URL.Path == "/patroni" && s.hasPatroniMember():
		return nil
	case !hasLogin:
		return ErrLoginRequired
	case set.Identity.Required() && r.TLS == nil:
		return errPlainHTTP
	}
	_, err := s.loginAny(set, r, name, password)
	return err
}

// loginAny verifies the password of a named account, or that of restapi.authentication. Names are not secret: an
// unknown one is rejected without the cost of a hash.
func (s *Server) loginAny(set *settings, r *http.Request, name, password string) (account.Actor, error) {
	source := admission.SourceOf(r.RemoteAddr)
	a, named := s.Account(name)
	if !named && set.hasPassword() && set.Locked == "" {
		return account.Actor{Account: name, Role: account.Administrator}, s.login(set, r, name, password)
	}
	if err := s.logins.attempt(source, named, time.Now()); err != nil {
		return account.Actor{}, err
	}
	correct, err := s.hashes.verify(r.Context(), name, a, password)
	if err == nil {
		err = s.logins.attempt(source, correct, time.Now())
	}
	return account.Actor{Account: name, Role: a.Role}, err
}

// hasher verifies the passwords of named accounts. It computes one hash at a time, and none for an account whose
// current password it has seen, so a flood of logins does not affect the clients that are logged in.
type hasher struct {
	turn  chan struct{}
	known sync.Map // knownPassword by account name
}

type knownPassword struct {
	salt   string
	digest [32]byte
}

// verify returns ErrTooManyLogins if it has waited too long for its turn.
func (h *hasher) verify(ctx context.Context, name string, a account.Account, password string) (bool, error) {
	given := digest(a.Salt, password)
	recall := func() (correct, ok bool) {
		value, _ := h.known.Load(name)
		known, ok := value.(knownPassword)
		return subtle.ConstantTimeCompare(known.digest[:], given[:]) == 1, ok && known.salt == a.Salt
	}
	if correct, ok := recall(); ok {
		return correct, nil
	}
	ctx, cancel := context.WithTimeout(ctx, hashWait)
	defer cancel()
	select {
	case h.turn <- struct{}{}:
	case <-ctx.Done():
		return false, ErrTooManyLogins
	}
	release := func() { <-h.turn }
	if correct, ok := recall(); ok {
		release()
		return correct, nil
	}
	start := time.Now()
	if !a.Verify(password) {
		time.AfterFunc(hashPause*time.Since(start), release)
		return false, nil
	}
	h.known.Store(name, knownPassword{a.Salt, given})
	release()
	return true, nil
}
