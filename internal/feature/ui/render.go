package ui

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"html/template"
	"mime"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
)

//go:embed static templates
var files embed.FS

// asset is a static file. Its URL contains version, so browsers may cache it indefinitely.
type asset struct {
	content []byte
	version string
}

func loadAssets() map[string]asset {
	assets := map[string]asset{}
	entries, _ := files.ReadDir("static") // embedded files cannot fail to be read
	for _, e := range entries {
		content, _ := files.ReadFile("static/" + e.Name())
		sum := sha256.Sum256(content)
		assets[e.Name()] = asset{content, hex.EncodeToString(sum[:4])}
	}
	return assets
}

func (h *Handler) getAsset(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("file")
	a, ok := h.assets[name]
	if !ok {
		h.notFound(w, r)
		return
	}
	w.Header().Set("Content-Type", mime.TypeByExtension(path.Ext(name)))
	// Behind a load balancer, the page may have come from an agent of another version.
	if r.URL.Query().Get("v") == a.version {
		w.Header().Set("Cache-Control", "max-age=31536000, immutable")
	}
	_, _ = w.Write(a.content) // an error means that the client has disconnected
}

func parseTemplates(assets map[string]asset) *template.Template {
	return template.Must(template.New("").Funcs(template.FuncMap{
		"asset":    func(name string) string { return Path + "/static/" + name + "?v=" + assets[name].version },
		"sentence": sentence,
		"spans":    spans,
		"remedy":   func(text string) string { return markCommands(sentence(text)) },
		"bytes":    func(n int64) string { return formatBytes(uint64(max(0, n))) },
		"time":     formatTime,
	}).ParseFS(files, "templates/*.html"))
}

// page is the data of a complete page.
type page struct {
	Title                 string
	Section               string // the current entry of the navigation
	Scope, Agent, Version string // Agent is empty on the OperatorPage
	URL                   string
	Session               session // zero unless signed in
	// ReadOnly is the reason why nobody can sign in, or empty.
	ReadOnly string
	Data     any
}

// Offers reports whether the page shows an action that needs a role. Before sign-in, it shows all of them.
func (p page) Offers(needed account.Role) bool {
	return p.ReadOnly == "" && (p.Session.CSRF == "" || p.Session.Role.Covers(needed))
}

// link is an entry of the navigation.
type link struct{ Title, Href string }

// Sections returns the navigation.
func (page) Sections() []link {
	links := []link{{"Overview", Path + "/"}}
	for _, title := range []string{"Members", "History", "Backups", "Settings", "Actions", "Clusters"} {
		links = append(links, link{title, Path + "/" + strings.ToLower(title)})
	}
	return links
}

func (h *Handler) newPage(r *http.Request, section, title string, data any) page {
	s, _ := h.session(r)
	p := page{
		Title: title, Section: section, Scope: h.opts.Scope, Agent: h.opts.Name, Version: h.opts.Version,
		URL: Path + "/", Session: s, ReadOnly: h.readOnlyReason(), Data: data,
	}
	if r.Method == http.MethodGet {
		p.URL = r.URL.RequestURI()
	}
	return p
}

func (h *Handler) render(w http.ResponseWriter, code int, name string, data any) {
	var out bytes.Buffer
	if err := h.templates.ExecuteTemplate(&out, name, data); err != nil {
		h.opts.Log.Error("could not render a page of the web UI", zap.String("template", name), zap.Error(err))
		http.Error(w, "could not render the page; see the agent's log", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(code)
	_, _ = w.Write(out.Bytes()) // an error means that the client has disconnected
}

// notice is a message with a tone and an optional remedy.
type notice struct {
	Tone       tone
	Text, Hint string
}

func errorNotice(err error) *notice {
	return &notice{Tone: toneCritical, Text: err.Error(), Hint: errhint.Of(err)}
}

// fail responds with a page that has only a message.
func (h *Handler) fail(w http.ResponseWriter, r *http.Request, code int, title, text string) {
	h.render(w, code, "error-page", h.newPage(r, "", title, text))
}

// cache shares a result that is expensive to obtain between all pages.
type cache[T any] struct {
	mu      sync.Mutex
	value   T
	expires time.Time
}

// get returns the cached value, or calls load and keeps its result for ttl. Concurrent callers wait for one load.
func (c *cache[T]) get(ttl time.Duration, load func() T) T {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Now().After(c.expires) {
		c.value = load()
		c.expires = time.Now().Add(ttl)
	}
	return c.value
}
