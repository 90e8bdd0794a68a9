package agentcmd

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/pgha/pgha/internal/feature/kube"
)

func TestAPIUnavailable(t *testing.T) {
	for code, want := range map[int]bool{
		http.StatusTooManyRequests: true, http.StatusServiceUnavailable: true, http.StatusForbidden: false,
	} {
		if got := apiUnavailable(fmt.Errorf("could not read: %w", &kube.StatusError{Code: code})); got != want {
			t.Errorf("status %d: got %t", code, got)
		}
	}
}
