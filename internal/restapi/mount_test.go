package restapi

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/api"
)

func TestMount_AuthenticatesAndLimitsChanges(t *testing.T) {
	s := newTestServer(t, newFakeNode(nil), func(o *Options) { o.Username, o.Password, o.MaxBody = "admin", "secret", 10 })
	s.Mount(api.Route{Path: "/pgha/things", Get: api.Public, Change: api.Admin, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.ReadAll(r.Body); err != nil {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
			return
		}
		w.WriteHeader(http.StatusTeapot)
	})})
	for _, c := range []struct {
		method, path, body, password string
		want                         int
	}{
		{"GET", "/pgha/things", "", "", http.StatusTeapot},
		{"GET", "/pgha/things/1", "", "", http.StatusTeapot},
		{"GET", "/pgha/thingsmore", "", "", http.StatusNotFound},
		{"POST", "/pgha/things", "{}", "", http.StatusUnauthorized},
		{"POST", "/pgha/things/1/cancel", "", "wrong", http.StatusUnauthorized},
		{"DELETE", "/pgha/things/1", "", "", http.StatusUnauthorized},
		{"POST", "/pgha/things", "{}", "secret", http.StatusTeapot},
		{"POST", "/pgha/things", strings.Repeat("x", 11), "secret", http.StatusRequestEntityTooLarge},
	} {
		w := doRequest(s, c.method, c.path, c.body, func(r *http.Request) {
			if c.password != "" {
				r.SetBasicAuth("admin", c.password)
			}
		})
		if w.Code != c.want {
			t.Errorf("%s %s with password %q: got status %d, want %d", c.method, c.path, c.password, w.Code, c.want)
		}
	}
}
