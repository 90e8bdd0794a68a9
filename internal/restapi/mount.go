package restapi

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/account"
)

// Route describes the handler of a feature.
type Route struct {
	// Path is served with everything below it, unless another route has a longer path that matches.
	Path string
	// Get is the access level of GET. Change is that of all other methods except HEAD and OPTIONS, which remain health
	// checks. Methods without a level are refused with 405.
	Get, Change Access
	// Role is the least role that a named account needs at the level Admin. Empty means administrator.
	Role account.Role
	// Action names a change in the audit trail, as in Change. $member stands for this member. It is empty only for
	// checks that change nothing and for traffic between members.
	Action  string
	Handler http.Handler
}

func (r Route) recorded() bool { return r.Change == Admin && r.Action != "" }

// mount is a Route whose handlers have the server's limits.
type mount struct {
	path        string
	get, change endpoint
}

// Mount adds a route. Its reads are limited in number, and its changes are limited in size and logged. Mount must be
// called before Start. It panics if the route has no access level, or if anybody could make changes through it.
func (s *Server) Mount(route Route) {
	noLevel := route.Get == 0 && route.Change == 0
	forbiddenLevel := route.Change == Public || route.Change == Open || route.Change == Patroni || route.Get == Patroni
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
			return endpoint{access: Open, serve: s.refuseMethod}, true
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

func (s *Server) changeMounted(w http.ResponseWriter, r *http.Request, route Route) {
	authenticated := route.Change != Session
	if authenticated {
		// The handler has its own limit, which may exceed the usual write deadline; as in runChange.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(operationTimeout))
		connOf(r).pin(true)
		defer connOf(r).pin(false)
	}
	recorder := &statusRecorder{ResponseWriter: w, code: http.StatusOK}
	var body bytes.Buffer
	var n note
	if route.recorded() {
		r = r.WithContext(context.WithValue(r.Context(), noteKey{}, &n))
		r.Body = io.NopCloser(io.TeeReader(r.Body, &body))
	}
	http.MaxBytesHandler(route.Handler, s.settings.Load().MaxBody).ServeHTTP(recorder, r)
	if route.Change == Admin && recorder.code == http.StatusForbidden {
		s.RecordRefusal(r, n.action, account.ErrDenied)
		return
	}
	if route.recorded() && !n.unchanged {
		outcome := OutcomeOf(recorder.code)
		switch recorder.code {
		case http.StatusAccepted: // an operation has started
			outcome = OutcomeDone
		case http.StatusConflict: // some handlers have then done a part of their work
			outcome = OutcomeFailed
		}
		s.recordChange(r, n.action, cmp.Or(n.detail, describeBody(body.Bytes())), outcome)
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
