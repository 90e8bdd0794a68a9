package restapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"html"
	"io"
	"maps"
	"net/http"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
)

// endpoint is a handler with its access level. serve is the only caller of handlers, and enforces the level.
type endpoint struct {
	access api.Access
	serve  http.HandlerFunc
	// role is the least role of a named account at the levels Patroni and Admin. Empty means administrator.
	role account.Role
	// action is as in Route.
	action string
}

// builtinRoutes returns the endpoints other than health checks and mounted handlers. A key is the method and the first
// path segment (row R-002), or the whole path under /pgha.
func (s *Server) builtinRoutes() map[string]endpoint {
	routes := map[string]endpoint{
		"GET /patroni": {access: api.Public, serve: s.getPatroni},
		"GET /cluster": {access: api.Public, serve: s.limitReads(s.getCluster)},
		"GET /history": {access: api.Public, serve: func(w http.ResponseWriter, _ *http.Request) { s.getHistory(w) }},
		"GET /config": {access: api.Settings, serve: func(w http.ResponseWriter, _ *http.Request) {
			s.getStored(w, "config", false, func(v api.ViewState) json.RawMessage { return v.Config })
		}},
		"GET /failsafe": {access: api.Public, serve: func(w http.ResponseWriter, _ *http.Request) {
			// The member list is needed precisely when the store is unavailable.
			s.getStored(w, "failsafe", true, func(v api.ViewState) json.RawMessage { return v.Failsafe })
		}},
		"GET /metrics": {access: api.Public, serve: s.limitReads(func(w http.ResponseWriter, r *http.Request) {
			s.setHeaders(w)
			s.metrics.ServeHTTP(w, r)
		})},
		"GET /liveness": {access: api.Open, serve: func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(healthCode(observe(s.node).live()))
		}},
		"GET /readiness": {access: api.Open, serve: func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(healthCode(observe(s.node).ready(parseQuery(r))))
		}},
		"GET /pgha/why":              {access: api.Public, serve: s.getWhy},
		"GET /pgha/status":           {access: api.Public, serve: s.getStatus},
		"GET /pgha/caught-up":        {access: api.Public, serve: s.getCaughtUp},
		"GET /pgha/weight":           {access: api.Open, serve: s.getWeight},
		"GET " + api.HeartbeatPath:   {access: api.Member, serve: s.getHeartbeat},
		"GET " + api.SuccessionsPath: {access: api.Member, serve: s.getSuccessions},
		"POST " + api.NoticesPath:    {access: api.Open, serve: s.exchangeNotices},
		"GET " + api.MemberPath: {
			access: api.Member,
			serve:  func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) },
		},
		"POST /failsafe": {access: api.FailsafeCaller, serve: s.failsafe},
	}
	for key, c := range changes() {
		routes[key] = endpoint{
			access: api.Patroni, role: c.role, action: c.action,
			serve: func(w http.ResponseWriter, r *http.Request) { s.change(w, r, c) },
		}
	}
	return routes
}

// serve authorizes a request and calls its handler.
func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	defer s.recovered(w, r)
	connOf(r).touch()
	if r.Method == http.MethodHead || r.Method == http.MethodOptions {
		_, code := s.check(w, r) // always a health check, without a body (row R-003)
		w.WriteHeader(code)
		return
	}
	e := s.route(r)
	set := s.settings.Load()
	actor, err := s.authenticate(set, r, e.access)
	if err == nil && (e.access == api.Patroni || e.access == api.Admin) {
		err = actor.Require(e.role)
		r = r.WithContext(account.WithActor(r.Context(), set.describeActor(r, actor)))
	}
	if err != nil {
		s.refuse(w, r, err)
		return
	}
	e.serve(w, r)
}

func (s *Server) route(r *http.Request) endpoint {
	if e, ok := s.mounted(r); ok {
		return e
	}
	first := segment(r.URL.Path)
	path := "/" + first
	if first == "pgha" {
		path = strings.TrimSuffix(r.URL.Path, "/")
	}
	if e, ok := s.routes[r.Method+" "+path]; ok {
		if path == "/cluster" && r.URL.RawQuery == api.AddressesQuery {
			e.access = api.Open
		}
		return e
	}
	switch {
	case r.Method != http.MethodGet:
		return endpoint{access: api.Open, serve: func(w http.ResponseWriter, _ *http.Request) {
			s.writePage(w, http.StatusNotImplemented, "Server does not support this operation")
		}}
	case s.browserTarget != "" && opensRoot(r):
		return endpoint{access: api.Open, serve: s.redirectBrowser}
	case first == "pgha":
		return endpoint{access: api.Open, serve: func(w http.ResponseWriter, _ *http.Request) {
			s.writeError(w, http.StatusNotFound, "not_found", "no such endpoint",
				"use /pgha/why, /pgha/status, /pgha/caught-up or /pgha/heartbeat")
		}}
	}
	return endpoint{access: api.Open, serve: s.getHealth}
}

// mount is a Route whose handlers have the server's limits.
type mount struct {
	path        string
	get, change endpoint
}

// Mount adds a route. Its reads are limited in number, and its changes are limited in size and logged. Mount must be
// called before Start. It panics if the route has no access level, or if anybody could make changes through it.
func (s *Server) Mount(route api.Route) {
	noLevel := route.Get == 0 && route.Change == 0
	unprotected := []api.Access{api.Public, api.Settings, api.Open, api.Patroni}
	forbiddenLevel := slices.Contains(unprotected, route.Change) || route.Get == api.Patroni
	if noLevel || forbiddenLevel {
		panic("restapi: route " + route.Path + " needs an access level, and its changes need Admin, Session or Member")
	}
	s.mounts = append(s.mounts, mount{
		path: route.Path,
		get:  endpoint{access: route.Get, role: route.Role, serve: s.limitReads(route.Handler.ServeHTTP)},
		change: endpoint{
			access: route.Change, role: route.Role, action: route.Action,
			serve: func(w http.ResponseWriter, r *http.Request) { s.changeMounted(w, r, route) },
		},
	})
	slices.SortStableFunc(s.mounts, func(a, b mount) int { return len(b.path) - len(a.path) })
}

// mounted returns the endpoint of r if it belongs to a mounted handler.
func (s *Server) mounted(r *http.Request) (endpoint, bool) {
	for _, m := range s.mounts {
		if rest, ok := strings.CutPrefix(r.URL.Path, m.path); !ok || rest != "" && rest[0] != '/' {
			continue
		}
		e := m.change
		if r.Method == http.MethodGet {
			e = m.get
		}
		if e.access == 0 {
			return endpoint{access: api.Open, serve: s.refuseMethod}, true
		}
		serve := e.serve
		e.serve = func(w http.ResponseWriter, r *http.Request) {
			s.setHeaders(w)
			serve(w, r)
		}
		return e, true
	}
	return endpoint{}, false
}

func (s *Server) refuseMethod(w http.ResponseWriter, r *http.Request) {
	s.writeError(w, http.StatusMethodNotAllowed, "method_not_allowed", "this endpoint does not support "+clip(r.Method), "")
}

func (s *Server) changeMounted(w http.ResponseWriter, r *http.Request, route api.Route) {
	authenticated := route.Change != api.Session
	if authenticated {
		// The handler has its own limit, which may exceed the usual write deadline; as in runChange.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(operationTimeout))
		connOf(r).pin(true)
		defer connOf(r).pin(false)
	}
	recorder := &statusRecorder{ResponseWriter: w, code: http.StatusOK}
	var body bytes.Buffer
	var note api.ChangeNote
	if route.Recorded() {
		r = r.WithContext(api.WithChangeNote(r.Context(), &note))
		r.Body = io.NopCloser(io.TeeReader(r.Body, &body))
	}
	http.MaxBytesHandler(route.Handler, s.settings.Load().MaxBody).ServeHTTP(recorder, r)
	if route.Change == api.Admin && recorder.code == http.StatusForbidden {
		s.RecordRefusal(r, note.Action, account.ErrDenied)
		return
	}
	if route.Recorded() && !note.Unchanged {
		outcome := api.OutcomeOf(recorder.code)
		switch recorder.code {
		case http.StatusAccepted: // an operation has started
			outcome = api.OutcomeDone
		case http.StatusConflict: // some handlers have then done a part of their work
			outcome = api.OutcomeFailed
		}
		s.recordChange(r, note.Action, cmp.Or(note.Detail, describeBody(body.Bytes())), outcome)
	}
	if !authenticated && recorder.code >= http.StatusMultipleChoices && recorder.code != http.StatusSeeOther {
		if _, ok := s.refusals.allow(time.Now()); !ok {
			return // any client can cause this
		}
	}
	user, _, _ := r.BasicAuth()
	s.log.Info("REST API change request completed", zap.String("method", clip(r.Method)),
		zap.String("path", clip(r.URL.Path)), zap.String("remote", r.RemoteAddr), zap.String("user", clip(user)),
		zap.Int("code", recorder.code))
}

// statusRecorder records the status code of a response.
type statusRecorder struct {
	http.ResponseWriter
	code int
}

func (r *statusRecorder) WriteHeader(code int) {
	r.code = code
	r.ResponseWriter.WriteHeader(code)
}

// Unwrap lets http.ResponseController flush the response and extend its deadline.
func (r *statusRecorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }

// RedirectBrowsers sends a browser that opens / to target. It must be called before Start.
func (s *Server) RedirectBrowsers(target string) { s.browserTarget = target }

// opensRoot reports whether r is a browser's navigation to /. Accept alone is no evidence, because some health checkers
// accept text/html. Browsers send Sec-Fetch-Mode only to secure origins, and the other header to all.
func opensRoot(r *http.Request) bool {
	root := r.URL.Path == "/" && r.URL.RawQuery == ""
	navigates := r.Header.Get("Sec-Fetch-Mode") == "navigate" || r.Header.Get("Upgrade-Insecure-Requests") == "1"
	return root && navigates && strings.Contains(r.Header.Get("Accept"), "text/html")
}

func (s *Server) redirectBrowser(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store") // a cache must not serve this to a health check
	http.Redirect(w, r, s.browserTarget, http.StatusSeeOther)
}

// segment returns the first element of a path.
func segment(path string) string {
	path = strings.TrimPrefix(path, "/")
	first, _, _ := strings.Cut(path, "/")
	return first
}

func healthCode(ok bool) int {
	if ok {
		return http.StatusOK
	}
	return http.StatusServiceUnavailable
}

func (s *Server) getHealth(w http.ResponseWriter, r *http.Request) {
	m, code := s.check(w, r)
	status := m.status()
	if s.LoginRequired() { // the full status is at /patroni
		s.writeJSON(w, code, map[string]any{"state": status.State, "role": status.Role})
		return
	}
	s.write(w, code, typeJSON, spaced(encodeStatus(status)))
}

// Content types of row R-001.
const (
	typeJSON = "application/json"
	typeText = "text/html"
)

func (s *Server) setHeaders(w http.ResponseWriter) {
	set := s.settings.Load()
	h := w.Header()
	maps.Copy(h, set.headers)
	if set.serverHeader != "" {
		h.Set("Server", strings.ReplaceAll(set.serverHeader, "%", s.node.State().Version))
	}
}

// write sends a complete response. Write errors are ignored, because they mean that the client has disconnected.
func (s *Server) write(w http.ResponseWriter, code int, contentType string, body []byte) {
	s.setHeaders(w)
	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	if contentType == typeText {
		// The text may contain user input, such as a candidate's name, and must not be rendered as active content.
		h.Set("Content-Security-Policy", "default-src 'none'")
		h.Set("X-Content-Type-Options", "nosniff")
	}
	w.WriteHeader(code)
	_, _ = w.Write(body)
}

// spaced inserts a space after each colon and comma in JSON, as Python does. Existing scripts grep responses for
// `"role": "primary"`.
func spaced(text []byte) []byte {
	out, quoted := make([]byte, 0, len(text)+len(text)/8), false
	for i := 0; i < len(text); i++ {
		c := text[i]
		out = append(out, c)
		separator := c == ':' || c == ','
		textFollows := i+1 < len(text) && text[i+1] != ' ' && text[i+1] != '\n'
		switch {
		case quoted && c == '\\' && i+1 < len(text):
			i++
			out = append(out, text[i])
		case c == '"':
			quoted = !quoted
		case !quoted && separator && textFollows:
			out = append(out, ' ')
		}
	}
	return out
}

func (s *Server) writeText(w http.ResponseWriter, code int, text string) {
	s.write(w, code, typeText, []byte(text))
}

// writePage sends an error as an HTML page (the rows marked html).
func (s *Server) writePage(w http.ResponseWriter, code int, text string) {
	title := strconv.Itoa(code) + " " + http.StatusText(code)
	page := "<!DOCTYPE html>\n<html><head><title>" + title + "</title></head>\n<body><h1>" + title +
		"</h1><p>" + html.EscapeString(text) + "</p></body></html>\n"
	s.write(w, code, typeText, []byte(page))
}

func (s *Server) writeReply(w http.ResponseWriter, r api.Reply) {
	switch {
	case r.Code < 100 || r.Code > 999:
		s.writePage(w, http.StatusInternalServerError, "the agent returned no response")
	case r.JSON != nil:
		s.write(w, r.Code, typeJSON, spaced(r.JSON))
	case r.Page:
		s.writePage(w, r.Code, r.Text)
	default:
		s.writeText(w, r.Code, r.Text)
	}
}

// recovered converts a panic in a handler into a 500 response and a log entry. The agent keeps running.
func (s *Server) recovered(w http.ResponseWriter, r *http.Request) {
	p := recover()
	if p == nil {
		return
	}
	s.log.Error("REST API handler panicked; this is a bug in pgha", zap.String("method", r.Method),
		zap.String("path", clip(r.URL.Path)),
		zap.Any("panic", p), zap.ByteString("stack", debug.Stack()))
	s.writePage(w, http.StatusInternalServerError, "internal error")
}

func (s *Server) writeError(w http.ResponseWriter, status int, code, message, hint string) {
	s.writeJSON(w, status, api.FailureBody{Error: api.Failure{Code: code, Message: message, Hint: hint}})
}
