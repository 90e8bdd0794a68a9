package restapi

import (
	"encoding/json"
	"net/http"

	"github.com/pgha/pgha/internal/base/errhint"
)

// Failure is the format of all errors under /pgha/.
type Failure struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	Hint    string `json:"hint,omitempty"`
}

type failureBody struct {
	Error Failure `json:"error"`
}

func (s *Server) writeError(w http.ResponseWriter, status int, code, message, hint string) {
	s.writeJSON(w, status, failureBody{Failure{code, message, hint}})
}

// WriteFailure lets a mounted handler respond with a Failure, which includes the hint of err.
func WriteFailure(w http.ResponseWriter, status int, code string, err error) {
	w.Header().Set("Content-Type", typeJSON)
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(failureBody{Failure{code, err.Error(), errhint.Of(err)}}) // the client has gone
}

// ParseFailure is the inverse of WriteFailure. It returns the zero value if body has another format.
func ParseFailure(body []byte) Failure {
	var failure failureBody
	_ = json.Unmarshal(body, &failure) // leaves it empty
	return failure.Error
}
