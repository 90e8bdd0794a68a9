package restapi

import (
	"bytes"
	"cmp"
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/admission"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/election"
)

// Reasons for rejecting a request that no caller needs to recognize.
var (
	errCrossSite = errors.New("cross-site browser requests are not allowed")
	errNoAuth    = errors.New("no auth header received")
	errPlainHTTP = errhint.With(errors.New("this request needs TLS: use https"),
		"the agent has pgha.tls: use the same pgha.tls section here")
	errNotMember = errhint.With(errors.New("member credentials required"),
		"use a member's configuration file, or set restapi.authentication on the members and ctl.authentication here")
	errLocked = errhint.With(errors.New("changes are disabled"),
		"run pgha-agent --validate-config on that member, correct the file, and send the agent SIGHUP")
)

// Authorize returns nil if r meets an access level. Otherwise the error is the text for the client. It does not log.
func (s *Server) Authorize(r *http.Request, level api.Access) error {
	_, err := s.authenticate(s.settings.Load(), r, level)
	return err
}

// authenticate is like Authorize, and also returns who has sent r. Only the levels Patroni and Admin yield a role.
func (s *Server) authenticate(set *settings, r *http.Request, level api.Access) (none account.Actor, _ error) {
	switch level {
	case api.Open:
		return none, nil
	case api.Public, api.Settings:
		if !s.LoginRequired() && (level == api.Public || !set.Identity.Required()) {
			return none, nil
		}
		return none, s.admitReader(set, r)
	case api.Member:
		return none, set.admitMember(r)
	case api.FailsafeCaller:
		return none, s.admitFailsafe(set, r)
	case api.Session:
		return none, s.admitOrigin(set, r)
	case api.Patroni, api.Admin:
		return s.admitChange(set, r, level)
	}
	return none, api.ErrDenied
}

// admitOrigin applies the checks of a change that do not depend on a password.
func (s *Server) admitOrigin(set *settings, r *http.Request) error {
	if set.Locked != "" {
		return fmt.Errorf("%w until %s is corrected in the agent's configuration", errLocked, set.Locked)
	}
	if !set.addressAllowed(r, s.node.State().View.MemberAPIURLs) {
		return api.ErrDenied
	}
	return s.admitOperator(set, r, false)
}

// admitChange authorizes the levels Patroni and Admin. Every client but a named account is an administrator.
func (s *Server) admitChange(set *settings, r *http.Request, level api.Access) (account.Actor, error) {
	actor := account.Actor{Role: account.Administrator, Credential: "member credentials"}
	if err := s.admitOrigin(set, r); err != nil {
		return actor, err
	}
	name, password, hasLogin := r.BasicAuth()
	if _, named := s.Account(name); named {
		return s.loginAny(set, r, name, password)
	}
	switch {
	case set.Identity.IsMember(r.TLS):
		return actor, nil
	case set.hasPassword():
		return account.Actor{Role: account.Administrator, Account: name}, s.admitOperator(set, r, true)
	case set.requiresCertificate():
		actor.Credential = "client certificate " + api.CleanRequester(r.TLS.VerifiedChains[0][0].Subject.CommonName)
		return actor, nil
	case set.isMember(r):
		return actor, nil
	}
	actor.Credential = "no credentials"
	err := set.admitMember(r)
	switch {
	case err != nil && s.LoginRequired() && hasLogin:
		return s.loginAny(set, r, name, password)
	case err != nil && s.LoginRequired():
		return actor, api.ErrLoginRequired
	case level == api.Admin && !set.protected(), set.Identity.Required():
		return actor, err
	}
	return actor, nil
}

// admitOperator checks the origin, the certificate and, if withPassword is true, the password.
func (s *Server) admitOperator(set *settings, r *http.Request, withPassword bool) error {
	// Prevent CSRF through a browser that has cached the credentials. Other clients do not send the headers that this
	// checks.
	if http.NewCrossOriginProtection().Check(r) != nil {
		return errCrossSite
	}
	if set.Identity.Required() && r.TLS == nil {
		return errPlainHTTP
	}
	if set.requiresCertificate() && !hasCertificate(r) {
		return api.ErrNoCertificate
	}
	if !withPassword || !set.hasPassword() || set.Identity.IsMember(r.TLS) {
		return nil
	}
	if r.Header.Get("Authorization") == "" {
		return errNoAuth
	}
	username, password, _ := r.BasicAuth()
	return s.login(set, r, username, password)
}

// admitFailsafe authorizes POST /failsafe. A refusal can cost the primary during an outage of the store, so a
// configuration mistake does not lock this route.
func (s *Server) admitFailsafe(set *settings, r *http.Request) error {
	view := s.node.State().View
	// The caller's member key may have expired, because it cannot reach the store.
	var listed map[string]string
	_ = json.Unmarshal(view.Failsafe, &listed) // an invalid list names no address
	members := slices.AppendSeq(slices.Clone(view.MemberAPIURLs), maps.Values(listed))
	isMember := set.isMember(r)
	// An explicit allowlist always applies (row R-007). The members' addresses stand in for missing credentials.
	unidentified := !isMember && !set.authenticates() && len(members) > 0
	checkAddress := len(set.Allowlist) > 0 || unidentified
	if checkAddress && !set.addressAllowed(r, members) {
		return api.ErrDenied
	}
	if !isMember && set.Identity.Required() { // there is no Patroni in such a cluster
		return errNotMember
	}
	return s.admitOperator(set, r, !isMember)
}

// admitMember requires member credentials, or the client certificate that restapi.verify_client requires. Members that
// have neither a secret nor such a certificate cannot present anything.
func (s *settings) admitMember(r *http.Request) error {
	switch {
	case s.isMember(r), !s.Identity.Required() && s.requiresCertificate() && hasCertificate(r):
		return nil
	case s.MemberKeys != nil, s.Identity.Required():
		return errNotMember
	case s.requiresCertificate() && !hasCertificate(r):
		return api.ErrNoCertificate
	}
	return nil
}

// isMember reports whether r has member credentials, and if so protects its connection from eviction and delays.
func (s *settings) isMember(r *http.Request) bool {
	if !s.Identity.IsMember(r.TLS) && (s.Identity.Required() || !s.hasProof(r)) {
		return false
	}
	connOf(r).markMember()
	return true
}

// hasProof verifies the proof of r. The body remains readable.
func (s *settings) hasProof(r *http.Request) bool {
	proof := r.Header.Get(memberkey.Header)
	if proof == "" || s.MemberKeys == nil {
		return false
	}
	var body []byte
	if r.ContentLength != 0 {
		// An incomplete or oversized body does not match its proof.
		body, _ = io.ReadAll(io.LimitReader(r.Body, s.MaxBody))
		r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body), r.Body))
	}
	return s.MemberKeys.Verify(proof, r.Method, r.URL.RequestURI(), body)
}

func (s *settings) hasPassword() bool         { return s.Username+s.Password != "" }
func (s *settings) requiresCertificate() bool { return s.tls != nil && s.VerifyClient != VerifyNone }

func hasCertificate(r *http.Request) bool { return r.TLS != nil && len(r.TLS.VerifiedChains) > 0 }

// authenticates reports whether the restapi section requires credentials for changes.
func (s *settings) authenticates() bool { return s.hasPassword() || s.requiresCertificate() }

// protected reports whether the restapi section restricts changes.
func (s *settings) protected() bool {
	return s.authenticates() || len(s.Allowlist) > 0 || s.AllowlistIncludeMembers
}

func (s *Server) login(set *settings, r *http.Request, username, password string) error {
	got := digest(username, password)
	correct := subtle.ConstantTimeCompare(got[:], set.credentials[:]) == 1
	limiter := &s.logins
	if r.URL.Path == "/failsafe" { // a script with an old password on the primary's host must not cost the primary
		limiter = &s.failsafeLogins
	}
	return limiter.attempt(admission.SourceOf(r.RemoteAddr), correct, time.Now())
}

// CheckPassword verifies a login through a form. It applies the checks of Session, and shares the limit on failed
// logins with Basic authentication. It logs a refusal, and returns ErrWrongPassword, ErrTooManyLogins, ErrNoPassword,
// or another error whose text is meant for the client.
func (s *Server) CheckPassword(r *http.Request, username, password string) error {
	set := s.settings.Load()
	if !set.hasPassword() && !s.HasAccounts() {
		return api.ErrNoPassword
	}
	err := s.Authorize(r, api.Session)
	if err == nil {
		_, err = s.loginAny(set, r, username, password)
	}
	if err != nil {
		s.RecordRefusal(r, "sign in to the web UI", err)
	}
	return err
}

// HasPassword reports whether restapi.authentication is set.
func (s *Server) HasPassword() bool { return s.settings.Load().hasPassword() }

func (s *Server) refuse(w http.ResponseWriter, r *http.Request, reason error) {
	s.RecordRefusal(r, "", reason)
	if hasCertificate(r) || errors.Is(reason, errNotMember) {
		// The connection may predate a rotation of the CA. Only a new handshake can present another certificate.
		w.Header().Set("Connection", "close")
	}
	if hint := errhint.Of(reason); hint != "" {
		w.Header().Set(api.HintHeader, hint)
	}
	if errors.Is(reason, api.ErrLoginRequired) {
		w.Header().Set(api.LoginHeader, "true")
	}
	code := http.StatusForbidden
	switch {
	case errors.Is(reason, errNoAuth), errors.Is(reason, api.ErrWrongPassword), errors.Is(reason, api.ErrLoginRequired):
		code = http.StatusUnauthorized
		w.Header().Set("WWW-Authenticate", `Basic realm="Patroni"`)
	case errors.Is(reason, api.ErrTooManyLogins):
		code = http.StatusTooManyRequests
		w.Header().Set("Retry-After", strconv.Itoa(int(loginInterval.Seconds())))
	}
	s.writeText(w, code, reason.Error())
}

// RecordRefusal logs a denied request, and adds it to the audit trail if it or its route has an action. The rate of
// both is limited. The client counts as authenticated if the context of r has an actor.
func (s *Server) RecordRefusal(r *http.Request, action string, reason error) {
	limiter, outcome := &s.refusals, api.OutcomeUnauthenticated
	if _, known := account.ActorOf(r.Context()); known { // clients without credentials must not be able to hide these
		limiter, outcome = &s.denials, api.OutcomeRefused
	}
	omitted, ok := limiter.allow(time.Now())
	if !ok {
		return
	}
	s.recordChange(r, action, reason.Error(), outcome)
	user, _, _ := r.BasicAuth()
	s.log.Warn("rejected an unauthorized REST API request", zap.String("method", clip(r.Method)),
		zap.String("path", clip(r.URL.Path)), zap.String("remote", r.RemoteAddr), zap.String("user", clip(user)),
		zap.Error(reason), zap.Int("earlier_refusals_not_logged", omitted))
}

const (
	// hashWait is how long a login waits for its turn to compute a password hash.
	hashWait = 5 * time.Second
	// hashPause is how many times the duration of a failed hash passes before the next one starts. Wrong passwords
	// therefore use at most a tenth of one CPU, however many clients send them.
	hashPause = 9
	// maxHashPause applies on a busy host, where a hash spends most of its duration waiting for a CPU. It lets the next
	// login get its turn.
	maxHashPause = hashWait / 2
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

// admitReader authorizes a request of the levels Public and Settings if it needs a login.
func (s *Server) admitReader(set *settings, r *http.Request) error {
	name, password, hasLogin := r.BasicAuth()
	switch {
	case set.admitMember(r) == nil, set.requiresCertificate() && hasCertificate(r) && !set.hasPassword(),
		r.URL.Path == "/patroni" && s.hasPatroniMember():
		return nil
	case !hasLogin:
		return api.ErrLoginRequired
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
		return false, api.ErrTooManyLogins
	}
	release := func() { <-h.turn }
	if correct, ok := recall(); ok {
		release()
		return correct, nil
	}
	start := time.Now()
	if !a.Verify(password) {
		time.AfterFunc(min(hashPause*time.Since(start), maxHashPause), release)
		return false, nil
	}
	h.known.Store(name, knownPassword{a.Salt, given})
	release()
	return true, nil
}

// requester describes who sent a request. claimed is the name that the client gave, which is not verified. Only an
// administrator may use it, because features recognize their own switchovers by their name.
func requester(ctx context.Context, claimed string) string {
	actor, _ := account.ActorOf(ctx)
	if actor.Role != account.Administrator {
		claimed = ""
	}
	name := cmp.Or(api.CleanRequester(claimed), api.CleanRequester(actor.Account), "REST API client")
	if actor.From == "" {
		return name
	}
	return name + " from " + actor.From
}
