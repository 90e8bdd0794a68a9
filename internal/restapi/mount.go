package restapi

import (
	"net/http"
	"strings"

	"go.uber.org/zap"
)

// Mount serves path and everything below it with handler. Methods other than GET are authenticated, limited in size
// and logged like every other change; HEAD and OPTIONS remain health checks. Mount must be called before Start.
func (s *Server) Mount(path string, handler http.Handler) {
	s.mounts = append(s.mounts, mount{path, handler})
}

type mount struct {
	path    string
	handler http.Handler
}

// serveMounted reports whether r belongs to a mounted handler, and serves it if so.
func (s *Server) serveMounted(w http.ResponseWriter, r *http.Request) bool {
	if r.Method == http.MethodHead || r.Method == http.MethodOptions {
		return false
	}
	for _, m := range s.mounts {
		if rest, ok := strings.CutPrefix(r.URL.Path, m.path); !ok || rest != "" && rest[0] != '/' {
			continue
		}
		s.setHeaders(w)
		if r.Method == http.MethodGet {
			m.handler.ServeHTTP(w, r)
		} else {
			s.changeMounted(w, r, m.handler)
		}
		return true
	}
	return false
}

func (s *Server) changeMounted(w http.ResponseWriter, r *http.Request, handler http.Handler) {
	set := s.settings.Load()
	if err := set.admit(r, s.node.State(), false); err != nil {
		s.refuse(w, r, err)
		return
	}
	recorder := &statusRecorder{ResponseWriter: w, code: http.StatusOK}
	http.MaxBytesHandler(handler, set.MaxBody).ServeHTTP(recorder, r)
	user, _, _ := r.BasicAuth()
	s.log.Info("REST API change request completed", zap.String("method", r.Method), zap.String("path", r.URL.Path),
		zap.String("remote", r.RemoteAddr), zap.String("user", user), zap.Int("code", recorder.code))
}

// statusRecorder records the status code of a response.
type statusRecorder struct {
	http.ResponseWriter
	code int
}

func (r *statusRecorder) WriteHeader(code int) {
	r.code = code
	r.ResponseWriter.WriteHeader(code)
}
