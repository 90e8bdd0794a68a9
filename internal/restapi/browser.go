package restapi

import (
	"net/http"
	"strings"
)

// RedirectBrowsers sends a browser that opens / to target. It must be called before Start.
func (s *Server) RedirectBrowsers(target string) { s.browserTarget = target }

// opensRoot reports whether r is a browser's navigation to /. Accept alone is no evidence, because some health checkers
// accept text/html. Browsers send Sec-Fetch-Mode only to secure origins, and the other header to all.
func opensRoot(r *http.Request) bool {
	root := r.URL.Path == "/" && r.URL.RawQuery == ""
	navigates := r.Header.Get("Sec-Fetch-Mode") == "navigate" || r.Header.Get("Upgrade-Insecure-Requests") == "1"
	return root && navigates && strings.Contains(r.Header.Get("Accept"), "text/html")
}

func (s *Server) redirectBrowser(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store") // a cache must not serve this to a health check
	http.Redirect(w, r, s.browserTarget, http.StatusSeeOther)
}
