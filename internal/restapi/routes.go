package restapi

import (
	"encoding/json"
	"net/http"
	"strings"

	"github.com/pgha/pgha/internal/base/account"
)

// MemberPath responds with 204 to a request with member credentials. Members use it to detect that theirs differ.
const MemberPath = "/pgha/member"

// AddressesQuery reduces GET /cluster to the members' names, roles and addresses. It never needs a login, because
// proxies hold no secret.
const AddressesQuery = "only=addresses"

// endpoint is a handler with its access level. serve is the only caller of handlers, and enforces the level.
type endpoint struct {
	access Access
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
		"GET /patroni": {access: Public, serve: s.getPatroni},
		"GET /cluster": {access: Public, serve: s.limitReads(s.getCluster)},
		"GET /history": {access: Public, serve: func(w http.ResponseWriter, _ *http.Request) { s.getHistory(w) }},
		"GET /config": {access: Public, serve: func(w http.ResponseWriter, _ *http.Request) {
			s.getStored(w, "config", false, func(v ViewState) json.RawMessage { return v.Config })
		}},
		"GET /failsafe": {access: Public, serve: func(w http.ResponseWriter, _ *http.Request) {
			// The member list is needed precisely when the store is unavailable.
			s.getStored(w, "failsafe", true, func(v ViewState) json.RawMessage { return v.Failsafe })
		}},
		"GET /metrics": {access: Public, serve: s.limitReads(func(w http.ResponseWriter, r *http.Request) {
			s.setHeaders(w)
			s.metrics.ServeHTTP(w, r)
		})},
		"GET /liveness": {access: Open, serve: func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(healthCode(observe(s.node).live()))
		}},
		"GET /readiness": {access: Open, serve: func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(healthCode(observe(s.node).ready(parseQuery(r))))
		}},
		"GET /pgha/why":          {access: Public, serve: s.getWhy},
		"GET /pgha/status":       {access: Public, serve: func(w http.ResponseWriter, _ *http.Request) { s.getStatus(w) }},
		"GET /pgha/caught-up":    {access: Public, serve: s.getCaughtUp},
		"GET /pgha/weight":       {access: Open, serve: s.getWeight},
		"GET " + HeartbeatPath:   {access: Member, serve: s.getHeartbeat},
		"GET " + SuccessionsPath: {access: Member, serve: s.getSuccessions},
		"GET " + MemberPath: {
			access: Member,
			serve:  func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) },
		},
		"POST /failsafe": {access: failsafeCaller, serve: s.failsafe},
	}
	for key, c := range changes() {
		routes[key] = endpoint{
			access: Patroni, role: c.role, action: c.action,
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
	if err == nil && (e.access == Patroni || e.access == Admin) {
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
		if path == "/cluster" && r.URL.RawQuery == AddressesQuery {
			e.access = Open
		}
		return e
	}
	switch {
	case r.Method != http.MethodGet:
		return endpoint{access: Open, serve: func(w http.ResponseWriter, _ *http.Request) {
			s.writePage(w, http.StatusNotImplemented, "Server does not support this operation")
		}}
	case s.browserTarget != "" && opensRoot(r):
		return endpoint{access: Open, serve: s.redirectBrowser}
	case first == "pgha":
		return endpoint{access: Open, serve: func(w http.ResponseWriter, _ *http.Request) {
			s.writeError(w, http.StatusNotFound, "not_found", "no such endpoint",
				"use /pgha/why, /pgha/status, /pgha/caught-up or /pgha/heartbeat")
		}}
	}
	return endpoint{access: Open, serve: s.getHealth}
}
