package restapi

import (
	"net/http"
	"net/url"

	"github.com/pgha/pgha/internal/api"
)

// onlyOwnRequests refuses the requests that name another agent, before any route or health check sees them. It
// also drops a change that its client has given up.
func (s *Server) onlyOwnRequests(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := r.Header.Get(api.RecipientHeader)
		if header == "" {
			next.ServeHTTP(w, r)
			return
		}
		names, err := url.ParseQuery(header)
		if err != nil {
			s.writeError(w, http.StatusBadRequest, "bad_request", api.RecipientHeader+": "+clip(header)+": "+err.Error(),
				"use the form cluster=NAME&member=NAME")
			return
		}
		st := s.node.State()
		named := api.Recipient{Cluster: names.Get("cluster"), Member: names.Get("member")}
		if why := named.Mismatch(api.Recipient{Cluster: st.Scope, Member: st.Name}); why != "" {
			s.writeError(w, http.StatusMisdirectedRequest, api.CodeMisdirected, why, "")
			return
		}
		// pgha's clients keep the connection open while they wait. Other clients may close their half of it.
		if r.Method != http.MethodGet && connOf(r).closedByClient() {
			s.writeError(w, http.StatusRequestTimeout, "client_gone", "the client no longer waits for this request", "")
			return
		}
		next.ServeHTTP(w, r)
	})
}
