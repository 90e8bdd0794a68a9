package client

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/memberkey"
)

func TestSuccessions_RejectsForgedResponses(t *testing.T) {
	ring, body := memberkey.New("secret", "main"), []byte(`{"name":"c"}`)
	c, err := New(Options{MemberKeys: ring})
	if err != nil {
		t.Fatal(err)
	}
	for name, proof := range map[string]func(*http.Request) string{
		"genuine":    func(r *http.Request) string { return ring.Sign(api.ResponseProof, r.RequestURI, body) },
		"no proof":   func(*http.Request) string { return "" },
		"reflected":  func(r *http.Request) string { return r.Header.Get(memberkey.Header) },
		"other body": func(r *http.Request) string { return ring.Sign(api.ResponseProof, r.RequestURI, nil) },
		"replayed":   func(r *http.Request) string { return ring.Sign(api.ResponseProof, r.URL.Path+"?nonce=1", body) },
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set(memberkey.Header, proof(r))
			_, _ = w.Write(body)
		}))
		if got, err := c.Successions(t.Context(), server.URL); (err == nil && got.Name == "c") != (name == "genuine") {
			t.Errorf("%s: got %+v, %v", name, got, err)
		}
		server.Close()
	}
}
