package ui

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

func TestSettings_NeedLoginWhereTLSIsRequired(t *testing.T) {
	t.Parallel()
	for _, readOnly := range []bool{false, true} {
		s := newSite(t, func(o *Options, c *config.Config) {
			o.ReadOnly, c.Pgha.TLS.Secret = readOnly, config.NewSecret("cluster secret")
		})
		for _, path := range []string{"/settings", "/settings?q=mem", "/settings/work_mem", "/events/settings"} {
			s.want(s.do(visitor{}, Path+path, nil), http.StatusSeeOther)
		}
		head := httptest.NewRecorder()
		s.ServeHTTP(head, httptest.NewRequestWithContext(t.Context(), http.MethodHead, Path+"/settings", nil))
		if head.Code != http.StatusSeeOther {
			t.Errorf("HEAD: got status %d", head.Code)
		}
		s.want(s.do(visitor{}, Path+"/", nil), http.StatusOK, "Topology")
		s.want(s.do(s.signIn(), Path+"/settings", nil), http.StatusOK, "shared_buffers")
	}
}
