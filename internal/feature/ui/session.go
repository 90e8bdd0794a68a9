package ui

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"path"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
)

const (
	sessionLifetime = 8 * time.Hour
	idLength        = 16 // characters of six bits
)

// session identifies a user who has signed in. Agents store only ended sessions: the cookie is "expiry.nonce.signature".
// The nonce of a named account ends with a dash and its name in hexadecimal.
type session struct {
	User string
	Role account.Role
	CSRF string // must accompany every form

	id     string
	expiry int64 // in Unix seconds
}

// sign returns a signature that all members with the same credentials can verify. Changing a password ends all
// sessions. The key includes the replication password, because forged cookies would otherwise be a way to guess the
// REST API's password without the limit on failed sign-ins.
func (h *Handler) sign(purpose, text string) string {
	c := h.opts.Config()
	shared := cmp.Or(c.PostgreSQL.Authentication.Replication.Password.Reveal(), h.localSecret)
	user := c.RestAPI.Authentication
	mac := hmac.New(sha256.New, fmt.Appendf(nil, "%q %q %q", user.Username, user.Password.Reveal(), shared))
	fmt.Fprintf(mac, "pgha web UI %s %q %q %s", purpose, h.opts.Namespace, h.opts.Scope, text)
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

// cookie returns the session cookie. Its name depends on the cluster, because browsers share cookies between ports.
func (h *Handler) cookie(r *http.Request, value string, maxAge int) *http.Cookie {
	sum := sha256.Sum256([]byte(h.opts.Namespace + "/" + h.opts.Scope))
	return &http.Cookie{ //nolint:gosec // Secure is set whenever the port offers TLS
		Name: "pgha_" + hex.EncodeToString(sum[:4]), Value: value, Path: Path, MaxAge: maxAge,
		HttpOnly: true, Secure: r.TLS != nil, SameSite: http.SameSiteStrictMode,
	}
}

// newSessionValue returns the cookie of a user. The signature covers the salt of a named account, so the session ends
// when the account is removed or gets another password.
func (h *Handler) newSessionValue(user string, expiry time.Time) string {
	text := strconv.FormatInt(expiry.Unix(), 10) + "." + rand.Text()
	a, named := h.opts.Access.Account(user)
	if named {
		text += "-" + hex.EncodeToString([]byte(user))
	}
	return text + "." + h.sign("session"+a.Salt, text)
}

// newSession is like newSessionValue for a user whose password was checked when the account had the given salt. It
// fails if the account has changed since.
func (h *Handler) newSession(user, salt string) (value string, ok bool) {
	value = h.newSessionValue(user, time.Now().Add(sessionLifetime))
	a, named := h.opts.Access.Account(user)
	return value, a.Salt == salt && (named || user == h.opts.Config().RestAPI.Authentication.Username)
}

// session returns the valid session of a request, if it has one.
func (h *Handler) session(r *http.Request) (session, bool) {
	cookie, err := r.Cookie(h.cookie(r, "", 0).Name)
	if err != nil || h.readOnlyReason() != "" || h.needsTLS(r) {
		return session{}, false
	}
	parts := strings.Split(cookie.Value, ".")
	if len(parts) != 3 {
		return session{}, false
	}
	text := parts[0] + "." + parts[1]
	user, exists := h.opts.Config().RestAPI.Authentication.Username, h.opts.Access.HasPassword()
	a := account.Account{Role: account.Administrator}
	if _, encoded, named := strings.Cut(parts[1], "-"); named {
		name, _ := hex.DecodeString(encoded) // the signature covers it
		user = string(name)
		a, exists = h.opts.Access.Account(user)
	}
	expiry, err := strconv.ParseInt(parts[0], 10, 64)
	signed := hmac.Equal([]byte(parts[2]), []byte(h.sign("session"+a.Salt, text)))
	if err != nil || time.Now().Unix() >= expiry || !exists || !signed {
		return session{}, false
	}
	if h.opts.ReadOnly {
		a.Role = account.Viewer
	}
	s := session{User: user, Role: a.Role, CSRF: h.sign("form", text), id: h.sign("id", text)[:idLength], expiry: expiry}
	if snap, _ := h.opts.Snapshot(); h.signedOut(s, snap) {
		return session{}, false
	}
	return s, true
}

// fingerprint identifies a session and its role, and is no secret. It is empty without a session.
func (s session) fingerprint() string { return s.id + string(s.Role) }

// attribute returns a context whose changes are recorded for the user of s, who has sent r.
func (s session) attribute(ctx context.Context, r *http.Request) context.Context {
	host, _, _ := net.SplitHostPort(r.RemoteAddr) // the server has formatted it
	return account.WithActor(ctx, account.Actor{Account: s.User, Role: s.Role, From: host, Via: "web UI"})
}

// privateSettings reports whether the settings need a login, as for the access level api.Settings.
func (h *Handler) privateSettings() bool { return h.opts.Config().Pgha.TLS.Required() }

func (h *Handler) mayRead(r *http.Request) bool {
	showsSettings := r.URL.Path == Path+"/settings" || r.URL.Path == Path+"/events/settings"
	if !h.opts.Access.LoginRequired() && !(showsSettings && h.privateSettings()) {
		return true
	}
	_, ok := h.session(r)
	return ok
}

func redirectToSignIn(w http.ResponseWriter, r *http.Request) {
	if refuseStream(w, r) {
		return
	}
	http.Redirect(w, r, Path+"/sign-in?next="+url.QueryEscape(r.URL.RequestURI()), http.StatusSeeOther)
}

type sessionHandler = func(http.ResponseWriter, *http.Request, session)

// only restricts next to users with a role.
func (h *Handler) only(role account.Role, next sessionHandler) sessionHandler {
	return func(w http.ResponseWriter, r *http.Request, s session) {
		if h.permit(w, r, s, role) {
			next(w, r, s)
		}
	}
}

// permit reports whether the role of s covers needed. If not, it responds.
func (h *Handler) permit(w http.ResponseWriter, r *http.Request, s session, needed account.Role) bool {
	err := account.Actor{Account: s.User, Role: s.Role}.Require(needed)
	if err != nil {
		h.recordRefusal(r, err.Error())
		h.fail(w, r, http.StatusForbidden, "Your account cannot do this", sentence(err.Error())+".")
	}
	return err == nil
}

// readOnlyReason returns why nobody can sign in, or "".
func (h *Handler) readOnlyReason() string {
	switch {
	case h.opts.ReadOnly && !h.opts.Access.LoginRequired() && !h.privateSettings():
		return "This UI is read-only, because pgha.ui is set to read."
	case !h.opts.Access.HasPassword() && !h.opts.Access.HasAccounts():
		return "Nobody can sign in. Add an account with pghactl account add, or set restapi.authentication."
	}
	return ""
}

func (h *Handler) needsTLS(r *http.Request) bool { return h.opts.TLS && r.TLS == nil }

// signedIn restricts next to users with a session, and for a POST also checks the form's token.
func (h *Handler) signedIn(next sessionHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s, ok := h.session(r)
		switch reason := h.readOnlyReason(); {
		case reason != "":
			h.fail(w, r, http.StatusForbidden, "Changes are not possible", reason)
		case !ok && r.Method == http.MethodGet:
			redirectToSignIn(w, r)
		case !ok && r.URL.Path == Path+"/sign-out": // as after a double click
			http.Redirect(w, r, Path+"/", http.StatusSeeOther)
		case !ok:
			h.renderSignIn(w, r, http.StatusUnauthorized, signInForm{
				Next:  r.URL.RequestURI(), // each form is posted to its own page
				Error: &notice{Tone: toneWarning, Text: "You are not signed in, so nothing was changed."},
			})
		case r.Method != http.MethodGet && !hmac.Equal([]byte(r.PostFormValue("csrf")), []byte(s.CSRF)):
			h.recordRefusal(r, "wrong form token")
			h.fail(w, r, http.StatusForbidden, "The form has expired",
				"Nothing was changed. Reload the page and try again.")
		default:
			next(w, r, s)
		}
	}
}

// recordRefusal reports a request that a signed-in user may not make.
func (h *Handler) recordRefusal(r *http.Request, reason string) {
	s, _ := h.session(r)
	h.opts.Access.RecordRefusal(r.WithContext(s.attribute(r.Context(), r)), "use "+r.URL.Path, errors.New(reason))
}

type signInForm struct {
	User, Next string
	Error      *notice
	// SecureURL replaces the form if the request should have used TLS.
	SecureURL string
}

func (h *Handler) renderSignIn(w http.ResponseWriter, r *http.Request, code int, form signInForm) {
	form.Next = localTarget(cmp.Or(form.Next, r.FormValue("next")))
	if h.needsTLS(r) {
		form.SecureURL = "https://" + r.Host + Path + "/sign-in?next=" + url.QueryEscape(form.Next)
	}
	h.render(w, code, "sign-in-page", h.newPage(r, "Sign in", "Sign in", form))
}

// localTarget returns target if it is a page of the UI, and otherwise the overview.
func localTarget(target string) string {
	u, err := url.Parse(target)
	if err != nil || !strings.HasPrefix(target, Path+"/") || !strings.HasPrefix(path.Clean(u.Path), Path+"/") ||
		strings.Contains(target, `\`) {
		return Path + "/"
	}
	return target
}

func (h *Handler) getSignIn(w http.ResponseWriter, r *http.Request) {
	h.renderSignIn(w, r, http.StatusOK, signInForm{})
}

func (h *Handler) postSignIn(w http.ResponseWriter, r *http.Request) {
	form := signInForm{User: r.PostFormValue("user")}
	if h.readOnlyReason() != "" || h.needsTLS(r) {
		h.renderSignIn(w, r, http.StatusForbidden, form)
		return
	}
	checked, _ := h.opts.Access.Account(form.User)
	err := h.opts.Access.CheckPassword(r, form.User, r.PostFormValue("password"))
	value, unchanged := h.newSession(form.User, checked.Salt)
	switch {
	case errors.Is(err, api.ErrWrongPassword), err == nil && !unchanged:
		form.Error = &notice{toneCritical, "Wrong user name or password.", "use a named account or restapi.authentication"}
		h.renderSignIn(w, r, http.StatusUnauthorized, form)
	case errors.Is(err, api.ErrTooManyLogins):
		form.Error = &notice{toneCritical, "Too many failed attempts.", "wait a few seconds and try again"}
		h.renderSignIn(w, r, http.StatusTooManyRequests, form)
	case err != nil:
		form.Error = errorNotice(err)
		h.renderSignIn(w, r, http.StatusForbidden, form)
	default:
		h.opts.Log.Info("user signed in to the web UI", zap.String("user", form.User),
			zap.String("remote", r.RemoteAddr))
		http.SetCookie(w, h.cookie(r, value, int(sessionLifetime.Seconds())))
		//nolint:gosec // localTarget allows only the UI's own pages
		http.Redirect(w, r, localTarget(r.PostFormValue("next")), http.StatusSeeOther)
	}
}
