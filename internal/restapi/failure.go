package restapi

import (
	"encoding/json"
	"net/http"
	"strings"
)

type failureBody struct {
	Error apiError `json:"error"`
}

// WriteFailure lets a mounted handler respond with an error in the format of the routes under /pgha/. A last line of
// err that starts with "hint: " becomes the hint.
func WriteFailure(w http.ResponseWriter, status int, code string, err error) {
	message, hint, _ := strings.Cut(err.Error(), "\nhint: ")
	w.Header().Set("Content-Type", typeJSON)
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(failureBody{apiError{code, message, hint}}) // the client has gone
}

// ParseFailure is the inverse of WriteFailure. The message is empty if body has another format.
func ParseFailure(body []byte) (message, hint string) {
	var failure failureBody
	_ = json.Unmarshal(body, &failure) // leaves it empty
	return failure.Error.Message, failure.Error.Hint
}
