package api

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

// FailureBody is the body of a response with a Failure.
type FailureBody struct {
	Error Failure `json:"error"`
}

// WriteFailure lets a mounted handler respond with a Failure, which includes the hint of err.
func WriteFailure(w http.ResponseWriter, status int, code string, err error) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(FailureBody{Failure{code, err.Error(), errhint.Of(err)}}) // the client has gone
}

// ParseFailure is the inverse of WriteFailure. It returns the zero value if body has another format.
func ParseFailure(body []byte) Failure {
	var failure FailureBody
	_ = json.Unmarshal(body, &failure) // leaves it empty
	return failure.Error
}
