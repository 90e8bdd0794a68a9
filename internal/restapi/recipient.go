package restapi

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
)

// An address does not identify an agent: restapi.connect_address may be wrong, and the address of a former member may
// have been reassigned. pgha's own clients therefore name the recipient of each request.

// RecipientHeader is the request header that names the agent for which a request is meant. A request without it, such
// as that of a load balancer or of patronictl, is served by any agent.
const RecipientHeader = "Pgha-Recipient"

// CodeMisdirected is the Failure code with which an agent refuses a request for another one. The status is 421.
const CodeMisdirected = "misdirected"

// Recipient identifies an agent. An empty field is unknown, and matches any value.
type Recipient struct{ Cluster, Member string }

// Encode returns the value of RecipientHeader.
func (r Recipient) Encode() string {
	return url.Values{"cluster": {r.Cluster}, "member": {r.Member}}.Encode()
}

// Mismatch describes the agent actual if it is not r, and otherwise returns "".
func (r Recipient) Mismatch(actual Recipient) string {
	differ := func(a, b string) bool { return a != "" && b != "" && a != b }
	switch {
	case differ(strings.Trim(r.Cluster, "/"), strings.Trim(actual.Cluster, "/")): // as in the keys of the store
		return fmt.Sprintf("the agent at this address belongs to cluster %s, not %s", clip(actual.Cluster), clip(r.Cluster))
	case differ(r.Member, actual.Member):
		return fmt.Sprintf("the agent at this address is member %s, not %s", clip(actual.Member), clip(r.Member))
	}
	return ""
}

// onlyOwnRequests refuses the requests that name another agent, before any route or health check sees them. It
// also drops a change that its client has given up.
func (s *Server) onlyOwnRequests(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		header := r.Header.Get(RecipientHeader)
		if header == "" {
			next.ServeHTTP(w, r)
			return
		}
		names, err := url.ParseQuery(header)
		if err != nil {
			s.writeError(w, http.StatusBadRequest, "bad_request", RecipientHeader+": "+clip(header)+": "+err.Error(),
				"use the form cluster=NAME&member=NAME")
			return
		}
		st := s.node.State()
		if why := (Recipient{names.Get("cluster"), names.Get("member")}).Mismatch(Recipient{st.Scope, st.Name}); why != "" {
			s.writeError(w, http.StatusMisdirectedRequest, CodeMisdirected, why, "")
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
