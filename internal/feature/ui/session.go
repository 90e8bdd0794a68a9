package ui

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/restapi"
)

const sessionLifetime = 8 * time.Hour

// session identifies a user who has signed in. Agents store no sessions: the cookie is "expiry.nonce.signature".
type session struct {
	User string
	CSRF string // must accompany every form
}

func newSecret() string { return rand.Text() }

// sign returns a signature that all members with the same credentials can verify. Changing a password ends all
// sessions. The key includes the replication password, because forged cookies would otherwise be a way to guess the
// REST API's password without the limit on failed sign-ins.
func (h *Handler) sign(purpose, text string) string {
	c := h.opts.Config()
	shared := c.PostgreSQL.Authentication.Replication.Password.Reveal()
	if shared == "" {
		shared = h.localSecret
	}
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

func (h *Handler) newSessionValue(expiry time.Time) string {
	text := strconv.FormatInt(expiry.Unix(), 10) + "." + newSecret()
	return text + "." + h.sign("session", text)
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
	expiry, err := strconv.ParseInt(parts[0], 10, 64)
	if err != nil || time.Now().Unix() >= expiry || !hmac.Equal([]byte(parts[2]), []byte(h.sign("session", text))) {
		return session{}, false
	}
	return session{User: h.opts.Config().RestAPI.Authentication.Username, CSRF: h.sign("form", text)}, true
}

// readOnlyReason returns why nobody can sign in, or "".
func (h *Handler) readOnlyReason() string {
	switch {
	case h.opts.ReadOnly:
		return "This UI is read-only, because pgha.ui is set to read."
	case !h.opts.Gate.HasPassword():
		return "This UI is read-only. To make changes from it, set restapi.authentication on all members."
	}
	return ""
}

func (h *Handler) needsTLS(r *http.Request) bool { return h.opts.TLS && r.TLS == nil }

// signedIn restricts next to users with a session, and for a POST also checks the form's token.
func (h *Handler) signedIn(next func(http.ResponseWriter, *http.Request, session)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		s, ok := h.session(r)
		switch reason := h.readOnlyReason(); {
		case reason != "":
			h.fail(w, r, http.StatusForbidden, "Changes are not possible", reason)
		case !ok && r.Method == http.MethodGet:
			http.Redirect(w, r, Path+"/sign-in?next="+url.QueryEscape(r.URL.RequestURI()), http.StatusSeeOther)
		case !ok:
			h.renderSignIn(w, r, http.StatusUnauthorized, signInForm{
				Error: &notice{Tone: toneWarning, Text: "You are not signed in, so nothing was changed."},
			})
		case r.Method != http.MethodGet && !hmac.Equal([]byte(r.PostFormValue("csrf")), []byte(s.CSRF)):
			h.logRefusal(r, "wrong form token")
			h.fail(w, r, http.StatusForbidden, "The form has expired",
				"Nothing was changed. Reload the page and try again.")
		default:
			next(w, r, s)
		}
	}
}

func (h *Handler) logRefusal(r *http.Request, reason string) {
	h.opts.Log.Warn("rejected a web UI request", zap.String("path", r.URL.Path), zap.String("remote", r.RemoteAddr),
		zap.String("reason", reason))
}

type signInForm struct {
	User, Next string
	Error      *notice
	// SecureURL replaces the form if the request should have used TLS.
	SecureURL string
}

func (h *Handler) renderSignIn(w http.ResponseWriter, r *http.Request, code int, form signInForm) {
	form.Next = localTarget(r.FormValue("next"))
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
	err := h.opts.Gate.CheckPassword(r, form.User, r.PostFormValue("password"))
	switch {
	case errors.Is(err, restapi.ErrWrongPassword):
		form.Error = &notice{toneCritical, "Wrong user name or password.", "use the values of restapi.authentication"}
		h.renderSignIn(w, r, http.StatusUnauthorized, form)
	case errors.Is(err, restapi.ErrTooManyLogins):
		form.Error = &notice{toneCritical, "Too many failed attempts.", "wait a few seconds and try again"}
		h.renderSignIn(w, r, http.StatusTooManyRequests, form)
	case err != nil:
		form.Error = errorNotice(err)
		h.renderSignIn(w, r, http.StatusForbidden, form)
	default:
		h.opts.Log.Info("user signed in to the web UI", zap.String("user", form.User),
			zap.String("remote", r.RemoteAddr))
		value := h.newSessionValue(time.Now().Add(sessionLifetime))
		http.SetCookie(w, h.cookie(r, value, int(sessionLifetime.Seconds())))
		http.Redirect(w, r, localTarget(r.PostFormValue("next")), http.StatusSeeOther) //nolint:gosec // see localTarget
	}
}

func (h *Handler) postSignOut(w http.ResponseWriter, r *http.Request, _ session) {
	http.SetCookie(w, h.cookie(r, "", -1))
	http.Redirect(w, r, Path+"/", http.StatusSeeOther)
}
