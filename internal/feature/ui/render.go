package ui

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"mime"
	"net/http"
	"path"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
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
	viewer
	Data any
	// Events is the URL of the stream that updates the live part, and Live is its first content.
	Events string
	Live   content
}

// viewer is what a user may see and do.
type viewer struct {
	Role account.Role // empty unless signed in
	// ReadOnly is the reason why nobody can sign in, or empty.
	ReadOnly string
	// viewersOnly is true if signing in permits no changes.
	viewersOnly bool
}

// SignedIn reports whether the user has a session.
func (v viewer) SignedIn() bool { return v.Role != "" }

// Offers reports whether the page shows an action that needs a role. Before sign-in, it shows all of them.
func (v viewer) Offers(needed account.Role) bool {
	return v.ReadOnly == "" && (!v.SignedIn() && !v.viewersOnly || v.Role.Covers(needed))
}

// link is an entry of the navigation, or leads to another member.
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
		URL: Path + "/", Session: s, viewer: viewer{s.Role, h.readOnlyReason(), h.opts.ReadOnly}, Data: data,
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

// withoutStatus reduces the error of a request to one member to the agent's response, without its HTTP status.
func withoutStatus(err error) error {
	response, ok := errors.AsType[*admin.ResponseError](err)
	if !ok || response.Failure.Message != "" {
		return err
	}
	return errhint.With(errors.New(response.Text), "%s", errhint.Of(err))
}

// fail responds with a page that has only a message.
func (h *Handler) fail(w http.ResponseWriter, r *http.Request, code int, title, text string) {
	h.render(w, code, "error-page", h.newPage(r, "", title, text))
}

// tone selects a color and an icon. It is the name of a CSS class and of an SVG symbol.
type tone string

const (
	toneOK       tone = "ok"
	toneInfo     tone = "info"
	toneWarning  tone = "warning"
	toneCritical tone = "critical"
	toneIdle     tone = "idle"
)

func toneOf(s problem.Severity) tone {
	return [...]tone{toneCritical, toneWarning, toneInfo}[s.Rank()]
}

func formatBytes(n uint64) string { return humanize.IBytes(n) }

func formatTime(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }

// formatDuration returns a measured duration, such as "840 ms" or "9.6 s".
func formatDuration(d time.Duration) string {
	switch {
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Milliseconds())
	case d < time.Minute:
		return fmt.Sprintf("%.1f s", d.Seconds())
	}
	return formatAge(d)
}

// formatAge returns a duration in one unit, such as "12 s" or "3 days".
func formatAge(d time.Duration) string {
	switch {
	case d < 2*time.Minute:
		return fmt.Sprintf("%d s", max(0, d/time.Second))
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min", d/time.Minute)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", d/time.Hour)
	}
	return fmt.Sprintf("%d days", d/(24*time.Hour))
}

func ago(t, now time.Time) string { return formatAge(now.Sub(t)) + " ago" }

// sentence capitalizes a message. It must not be used for a text that may begin with the name of a member or setting.
func sentence(text string) string {
	if text == "" || text[0] < 'a' || text[0] > 'z' || strings.HasPrefix(text, "pg") ||
		strings.HasPrefix(text, "etcd") {
		return text
	}
	return strings.ToUpper(text[:1]) + text[1:]
}

// shorten limits a label in a diagram, where text does not wrap, to n characters. It keeps the end, because the names
// of members often differ only there.
func shorten(text string, n int) string {
	r := []rune(text)
	if len(r) <= n {
		return text
	}
	return string(r[:n/2]) + "…" + string(r[len(r)-(n-n/2-1):])
}

// span is a part of a paragraph.
type span struct {
	Text string
	Code bool
}

var markdownLink = lazy.Regexp(`\[([^\]]+)\]\([^)]+\)`)

// spans splits the Markdown of a rule or problem into text and code. Links become their text, because the
// documentation is not embedded.
func spans(markdown string) []span {
	var out []span
	plain := markdownLink().ReplaceAllString(markdown, "$1")
	for i, text := range strings.Split(plain, "`") {
		out = append(out, span{text, i%2 == 1})
	}
	return out
}

var (
	commandInText = lazy.Regexp(`(?:pghactl|systemctl|journalctl|kubectl|pgha-agent (?:init|recover))[^,;()]*?` +
		`(?:$|[,;()]|\. | (?:to|if|and|or|on|for|then|after|before|with|explains|shows|has|may|gives|ends|names) )`)
	commandEnd = lazy.Regexp(`(?:[,;()]|\. | \w+ )?$`)
)

// markCommands puts the commands in a remedy in backquotes. A command ends at punctuation, a conjunction or a verb.
func markCommands(remedy string) string {
	return commandInText().ReplaceAllStringFunc(remedy, func(match string) string {
		i := commandEnd().FindStringIndex(match)[0]
		return "`" + match[:i] + "`" + match[i:]
	})
}

var plainShellWord = lazy.Regexp(`^[\w@%+=:,./-]+$`)

// commandLine returns a pghactl command, with its arguments quoted for a shell.
func commandLine(args ...string) string {
	line := []string{"pghactl"}
	for _, arg := range args {
		if !plainShellWord().MatchString(arg) {
			arg = safetext.ShellQuote(arg)
		}
		line = append(line, arg)
	}
	return strings.Join(line, " ")
}

// formatValue returns the value of a setting as it is typed into a form.
func formatValue(value any) string {
	if text, ok := value.(string); ok {
		return text
	}
	text, _ := json.Marshal(value) // the value was decoded from JSON
	return string(text)
}
