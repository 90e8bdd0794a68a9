package kubeapi

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

func TestCall_DistinguishesRequestsThatHadNoEffect(t *testing.T) {
	var requests atomic.Int32
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		switch r.URL.Path {
		case "/status":
			w.Header().Set("Retry-After", "0")
			http.Error(w, `{"kind": "Status", "status": "Failure", "message": "slow down"}`, http.StatusTooManyRequests)
		case "/text":
			http.Error(w, "<html>", http.StatusBadGateway)
		default:
			panic(http.ErrAbortHandler)
		}
	}))
	defer s.Close()
	c := Connection{Server: s.URL, HTTP: s.Client()}
	put := func(path string) error { return c.Call(t.Context(), http.MethodPut, path, ContentJSON, 1, nil) }

	if err := put("/status"); !IsStatus(err, http.StatusTooManyRequests) || err.Error() != "slow down (429)" {
		t.Errorf("a Status: got %v", err)
	}
	if err := put("/text"); !IsStatus(err, http.StatusBadGateway) || err.Error() != "502 Bad Gateway (502)" {
		t.Errorf("a proxy's page: got %v", err)
	}
	if err := put("/lost"); err == nil || errors.As(err, new(*UnsentError)) {
		t.Errorf("a lost response: got %#v", err)
	}
	if n := requests.Load(); n != 3 {
		t.Errorf("three calls sent %d requests", n)
	}
	s.Close()
	if err := put("/status"); !errors.As(err, new(*UnsentError)) {
		t.Errorf("no connection: got %#v", err)
	}
}
