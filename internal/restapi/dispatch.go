package restapi

import (
	"html"
	"maps"
	"net/http"
	"runtime/debug"
	"strconv"
	"strings"

	"go.uber.org/zap"
)

// segment returns the first element of a path.
func segment(path string) string {
	path = strings.TrimPrefix(path, "/")
	first, _, _ := strings.Cut(path, "/")
	return first
}

func healthCode(ok bool) int {
	if ok {
		return http.StatusOK
	}
	return http.StatusServiceUnavailable
}

func (s *Server) getHealth(w http.ResponseWriter, r *http.Request) {
	m, code := s.check(w, r)
	status := m.status()
	if s.LoginRequired() { // the full status is at /patroni
		s.writeJSON(w, code, map[string]any{"state": status.State, "role": status.Role})
		return
	}
	s.write(w, code, typeJSON, spaced(encodeStatus(status)))
}

// Content types of row R-001.
const (
	typeJSON = "application/json"
	typeText = "text/html"
)

func (s *Server) setHeaders(w http.ResponseWriter) {
	set := s.settings.Load()
	h := w.Header()
	maps.Copy(h, set.headers)
	if set.serverHeader != "" {
		h.Set("Server", strings.ReplaceAll(set.serverHeader, "%", s.node.State().Version))
	}
}

// write sends a complete response. Write errors are ignored, because they mean that the client has disconnected.
func (s *Server) write(w http.ResponseWriter, code int, contentType string, body []byte) {
	s.setHeaders(w)
	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	if contentType == typeText {
		// The text may contain user input, such as a candidate's name, and must not be rendered as active content.
		h.Set("Content-Security-Policy", "default-src 'none'")
		h.Set("X-Content-Type-Options", "nosniff")
	}
	w.WriteHeader(code)
	_, _ = w.Write(body)
}

// spaced inserts a space after each colon and comma in JSON, as Python does. Existing scripts grep responses for
// `"role": "primary"`.
func spaced(text []byte) []byte {
	out, quoted := make([]byte, 0, len(text)+len(text)/8), false
	for i := 0; i < len(text); i++ {
		c := text[i]
		out = append(out, c)
		separator := c == ':' || c == ','
		textFollows := i+1 < len(text) && text[i+1] != ' ' && text[i+1] != '\n'
		switch {
		case quoted && c == '\\' && i+1 < len(text):
			i++
			out = append(out, text[i])
		case c == '"':
			quoted = !quoted
		case !quoted && separator && textFollows:
			out = append(out, ' ')
		}
	}
	return out
}

func (s *Server) writeText(w http.ResponseWriter, code int, text string) {
	s.write(w, code, typeText, []byte(text))
}

// writePage sends an error as an HTML page (the rows marked html).
func (s *Server) writePage(w http.ResponseWriter, code int, text string) {
	title := strconv.Itoa(code) + " " + http.StatusText(code)
	page := "<!DOCTYPE html>\n<html><head><title>" + title + "</title></head>\n<body><h1>" + title +
		"</h1><p>" + html.EscapeString(text) + "</p></body></html>\n"
	s.write(w, code, typeText, []byte(page))
}

func (s *Server) writeReply(w http.ResponseWriter, r Reply) {
	switch {
	case r.Code < 100 || r.Code > 999:
		s.writePage(w, http.StatusInternalServerError, "the agent returned no response")
	case r.JSON != nil:
		s.write(w, r.Code, typeJSON, spaced(r.JSON))
	case r.Page:
		s.writePage(w, r.Code, r.Text)
	default:
		s.writeText(w, r.Code, r.Text)
	}
}

// recovered converts a panic in a handler into a 500 response and a log entry. The agent keeps running.
func (s *Server) recovered(w http.ResponseWriter, r *http.Request) {
	p := recover()
	if p == nil {
		return
	}
	s.log.Error("REST API handler panicked; this is a bug in pgha", zap.String("method", r.Method),
		zap.String("path", clip(r.URL.Path)),
		zap.Any("panic", p), zap.ByteString("stack", debug.Stack()))
	s.writePage(w, http.StatusInternalServerError, "internal error")
}
