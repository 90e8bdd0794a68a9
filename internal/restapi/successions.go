package restapi

import (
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
}

func (s *Server) getSuccessions(w http.ResponseWriter, r *http.Request) {
	st := s.node.State()
	body, _ := json.Marshal(Successions{st.Scope, st.Name, st.Successions}) // strings and numbers always encode
	w.Header().Set(memberkey.Header, s.settings.Load().MemberKeys.Sign(ResponseProof, r.URL.RequestURI(), body))
	s.write(w, http.StatusOK, typeJSON, body)
}
