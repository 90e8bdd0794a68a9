package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestPeer_RejectsDeepResponse(t *testing.T) {
	peer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"tags":`+strings.Repeat(`{"a":`, 5000)+"1"+strings.Repeat("}", 5001))
	}))
	defer peer.Close()
	if _, err := newClient(t, Options{}).Peer(t.Context(), AnyMemberAt(peer.URL)); err == nil || !strings.Contains(err.Error(), "too deeply") {
		t.Errorf("got %v", err)
	}
}
