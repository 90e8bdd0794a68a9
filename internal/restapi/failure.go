package restapi

import (
	"encoding/json"
	"net/http"

	"github.com/pgha/pgha/internal/base/errhint"
)

type failureBody struct {
	Error apiError `json:"error"`
}

// WriteFailure lets a mounted handler respond with an error in the format of the routes under /pgha/. The response
// includes the hint of err.
func WriteFailure(w http.ResponseWriter, status int, code string, err error) {
	w.Header().Set("Content-Type", typeJSON)
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(failureBody{apiError{code, err.Error(), errhint.Of(err)}}) // the client has gone
}

// ParseFailure is the inverse of WriteFailure. The message is empty if body has another format.
func ParseFailure(body []byte) (message, hint string) {
	var failure failureBody
	_ = json.Unmarshal(body, &failure) // leaves it empty
	return failure.Error.Message, failure.Error.Hint
}
