package restapi

import (
	"encoding/json"
	"net/http"
	"strings"
)

// MemberPath responds with 204 to a request with member credentials. Members use it to detect that theirs differ.
const MemberPath = "/pgha/member"

// endpoint is a handler with its access level. serve is the only caller of handlers, and enforces the level.
type endpoint struct {
	access Access
	serve  http.HandlerFunc
}

// builtinRoutes returns the endpoints other than health checks and mounted handlers. A key is the method and the first
// path segment (row R-002), or the whole path under /pgha.
func (s *Server) builtinRoutes() map[string]endpoint {
	routes := map[string]endpoint{
		"GET /patroni": {Public, s.getPatroni},
		"GET /cluster": {Public, s.limitReads(s.getCluster)},
		"GET /history": {Public, func(w http.ResponseWriter, _ *http.Request) { s.getHistory(w) }},
		"GET /config": {Public, func(w http.ResponseWriter, _ *http.Request) {
			s.getStored(w, "config", false, func(v ViewState) json.RawMessage { return v.Config })
		}},
		"GET /failsafe": {Public, func(w http.ResponseWriter, _ *http.Request) {
			// The member list is needed precisely when the store is unavailable.
			s.getStored(w, "failsafe", true, func(v ViewState) json.RawMessage { return v.Failsafe })
		}},
		"GET /metrics": {Public, s.limitReads(func(w http.ResponseWriter, r *http.Request) {
			s.setHeaders(w)
			s.metrics.ServeHTTP(w, r)
		})},
		"GET /liveness": {Public, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(healthCode(observe(s.node).live()))
		}},
		"GET /readiness": {Public, func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(healthCode(observe(s.node).ready(parseQuery(r))))
		}},
		"GET /pgha/why":          {Public, s.getWhy},
		"GET /pgha/status":       {Public, func(w http.ResponseWriter, _ *http.Request) { s.getStatus(w) }},
		"GET /pgha/caught-up":    {Public, s.getCaughtUp},
		"GET /pgha/weight":       {Public, s.getWeight},
		"GET " + HeartbeatPath:   {Member, s.getHeartbeat},
		"GET " + SuccessionsPath: {Member, s.getSuccessions},
		"GET " + MemberPath: {
			Member, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) },
		},
		"POST /failsafe": {failsafeCaller, s.failsafe},
	}
	for key, c := range changes() {
		routes[key] = endpoint{Patroni, func(w http.ResponseWriter, r *http.Request) { s.change(w, r, c) }}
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
	if err := s.Authorize(r, e.access); err != nil {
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
		return e
	}
	switch {
	case r.Method != http.MethodGet:
		return endpoint{Public, func(w http.ResponseWriter, _ *http.Request) {
			s.writePage(w, http.StatusNotImplemented, "Server does not support this operation")
		}}
	case s.browserTarget != "" && opensRoot(r):
		return endpoint{Public, s.redirectBrowser}
	case first == "pgha":
		return endpoint{Public, func(w http.ResponseWriter, _ *http.Request) {
			s.writeError(w, http.StatusNotFound, apiError{
				Code: "not_found", Message: "no such endpoint",
				Hint: "use /pgha/why, /pgha/status, /pgha/caught-up or /pgha/heartbeat",
			})
		}}
	}
	return endpoint{Public, s.getHealth}
}
