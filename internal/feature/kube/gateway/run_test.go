package gateway

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/pgha/pgha/internal/base/kubeapi"
)

func TestAPIUnavailable(t *testing.T) {
	for code, want := range map[int]bool{
		http.StatusTooManyRequests: true, http.StatusServiceUnavailable: true, http.StatusForbidden: false,
	} {
		if got := apiUnavailable(fmt.Errorf("could not read: %w", &kubeapi.StatusError{Code: code})); got != want {
			t.Errorf("status %d: got %t", code, got)
		}
	}
}
