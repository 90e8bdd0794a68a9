package restapi

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi/memberkey"
)

// SuccessionsPath lists the consensus stores that the cluster has left. The response can stop a primary, so it carries
// a member proof, which covers the nonce in the request's query.
const SuccessionsPath = "/pgha/successions"

// ResponseProof takes the place of the method in the proof of a response, so that no request can serve as one.
const ResponseProof = "RESPONSE"

// Successions is the body of GET /pgha/successions.
type Successions struct {
	Scope       string                `json:"scope"`
	Name        string                `json:"name"`
	Successions []election.Succession `json:"successions"`
	// Store is State.Store.
	Store election.StoreID `json:"store,omitzero"`
}

func (s *Server) getSuccessions(w http.ResponseWriter, r *http.Request) {
	st := s.node.State()
	body, _ := json.Marshal(Successions{st.Scope, st.Name, st.Successions, st.Store}) // it has only strings and numbers
	w.Header().Set(memberkey.Header, s.settings.Load().MemberKeys.Sign(ResponseProof, r.URL.RequestURI(), body))
	s.write(w, http.StatusOK, typeJSON, body)
}

// NoticesPath exchanges notices. It needs no credentials, because the two members may no longer share any. Each notice
// has its own signature.
const NoticesPath = "/pgha/notices"

// MaxNoticeSize limits a NoticeExchange in bytes, because its sender is not authenticated.
const MaxNoticeSize = 32 << 10

// NoticeExchange is the body of POST /pgha/notices, and of its response.
type NoticeExchange struct {
	// Store requests the notice for the members of this store. Only they know its ID.
	Store  election.StoreID `json:"store,omitzero"`
	Notice election.Notice  `json:"notice,omitzero"`
}

// NoticeExchanger is an optional extension of Node that takes part in the exchange of notices.
type NoticeExchanger interface {
	// ExchangeNotices processes the notice of an unauthenticated client. It returns the requested notice, or the zero
	// value.
	ExchangeNotices(ctx context.Context, request NoticeExchange) election.Notice
}

func (s *Server) exchangeNotices(w http.ResponseWriter, r *http.Request) {
	var request, response NoticeExchange
	if json.NewDecoder(http.MaxBytesReader(w, r.Body, MaxNoticeSize)).Decode(&request) != nil {
		s.writeError(w, http.StatusBadRequest, "bad_request", "the request body is invalid or too large", "")
		return
	}
	if node, ok := s.node.(NoticeExchanger); ok {
		response.Notice = node.ExchangeNotices(r.Context(), request)
	}
	s.writeJSON(w, http.StatusOK, response)
}
