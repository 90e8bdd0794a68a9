package restapi

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
	"github.com/pgha/pgha/internal/election"
)

func (s *Server) getSuccessions(w http.ResponseWriter, r *http.Request) {
	st := s.node.State()
	doc := api.Successions{Scope: st.Scope, Name: st.Name, Successions: st.Successions, Store: st.Store}
	body, _ := json.Marshal(doc) // it has only strings and numbers
	w.Header().Set(memberkey.Header, s.settings.Load().MemberKeys.Sign(api.ResponseProof, r.URL.RequestURI(), body))
	s.write(w, http.StatusOK, typeJSON, body)
}

// NoticeExchanger is an optional extension of Node that takes part in the exchange of notices.
type NoticeExchanger interface {
	// ExchangeNotices processes the notice of an unauthenticated client. It returns the requested notice, or the zero
	// value.
	ExchangeNotices(ctx context.Context, request api.NoticeExchange) election.Notice
}

func (s *Server) exchangeNotices(w http.ResponseWriter, r *http.Request) {
	var request, response api.NoticeExchange
	if json.NewDecoder(http.MaxBytesReader(w, r.Body, api.MaxNoticeSize)).Decode(&request) != nil {
		s.writeError(w, http.StatusBadRequest, "bad_request", "the request body is invalid or too large", "")
		return
	}
	if node, ok := s.node.(NoticeExchanger); ok {
		response.Notice = node.ExchangeNotices(r.Context(), request)
	}
	s.writeJSON(w, http.StatusOK, response)
}
