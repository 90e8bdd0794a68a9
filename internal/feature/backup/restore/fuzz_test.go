package restore

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// Every body must get a JSON response, and only a JSON object a plan.
func FuzzPlanRequest(f *testing.F) {
	f.Add(`{"target":{"to_latest":true},"in_place":true}`)
	f.Add(`{"target":{"to_time":"9999-99-99","to_lsn":"FFFFFFFF/FFFFFFFF"}}`)
	f.Fuzz(func(t *testing.T, body string) {
		w := httptest.NewRecorder()
		plannerOf(&snapshotStore{stateOf(nil).Snapshot}, oneBackup(15)).route().
			ServeHTTP(w, httptest.NewRequest(http.MethodPost, PlanPath, strings.NewReader(body)))
		if !json.Valid(w.Body.Bytes()) || w.Code == http.StatusOK && !strings.HasPrefix(strings.TrimSpace(body), "{") {
			t.Errorf("got %d %s", w.Code, w.Body)
		}
	})
}
