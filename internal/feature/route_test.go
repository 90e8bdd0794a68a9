package feature

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
)

func TestRoute_Responses(t *testing.T) {
	type request struct {
		Name string `json:"name"`
	}
	serve := func(r *http.Request, body request) (string, error) {
		switch body.Name {
		case "refused":
			return "", Refuse(http.StatusConflict, "conflict", errhint.With(errors.New("busy"), "retry later"))
		case "slow":
			<-r.Context().Done()
			return "", r.Context().Err()
		}
		return "hello " + body.Name, nil
	}
	for _, c := range []struct {
		method, path, body string
		strict             bool
		status             int
		want               string
	}{
		{"POST", "/r", `{"name":"a","new":1}`, false, 200, `"hello a"`},
		{"POST", "/r", `{"name":"a","new":1}`, true, 400, `unknown field \"new\"`},
		{"POST", "/r", `{"name":secret}`, false, 400, `"message":"could not decode the request"}`},
		{"POST", "/r", `{"name":"refused"}`, false, 409, `{"code":"conflict","message":"busy","hint":"retry later"}`},
		{"POST", "/r", `{"name":"slow"}`, false, 503, `"unavailable"`},
		{"PUT", "/r", `{}`, false, 404, `"not_found"`},
		{"POST", "/r/below", `{}`, false, 404, `"not_found"`},
	} {
		route := Route[request, string]{Method: "POST", Path: "/r", Timeout: time.Millisecond, Strict: c.strict, Serve: serve}
		w := httptest.NewRecorder()
		route.ServeHTTP(w, httptest.NewRequest(c.method, c.path, strings.NewReader(c.body)))
		if w.Code != c.status || !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%s %s %s: got %d %s, want %d %s", c.method, c.path, c.body, w.Code, w.Body, c.status, c.want)
		}
	}
}
