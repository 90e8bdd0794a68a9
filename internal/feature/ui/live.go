package ui

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
)

// Every page that shows a state has one live part. The agent renders it for each frame, and sends it as a server-sent
// event. There is no other heartbeat, so a page whose frames stop becomes stale, whatever the cause (static/app.js).

const (
	eventWriteTimeout = 5 * time.Second
	frameTimeout      = 8 * time.Second
	// feedTimeout is how long a page waits for a feed before it is sent without the result.
	feedTimeout = 2 * time.Second

	eventStream = "text/event-stream"
	eventStart  = "retry: 1000\n\n"
	eventAlive  = "event: alive\ndata:\n\n"
	// eventReload makes the browser load the page again, because the session has ended or changed.
	eventReload = "event: signed-out\ndata:\n\n"
)

// view is the live part of a page. Its template has the name of the view.
type view struct {
	path string // of the page, below Path
	// fromAgents is true if the data is current without the store.
	fromAgents bool
	// data may wait for feeds until ctx ends.
	data func(ctx context.Context, f *frame, r reader) any
}

// reader is all that the content of a view depends on, apart from the frame. Equal readers share a rendering.
type reader struct {
	viewer
	// subject is the parameter q: the search of the settings, or the leader for which a form was shown.
	subject string
}

func (h *Handler) newViews() map[string]view {
	return map[string]view{
		"overview": {"/", true, func(_ context.Context, f *frame, _ reader) any { return newOverview(f, h.opts.Codes) }},
		"members":  {"/members", true, func(_ context.Context, f *frame, _ reader) any { return newMembersView(f) }},
		"history": {"/history", false, func(_ context.Context, f *frame, r reader) any {
			return newHistoryView(f, r.SignedIn())
		}},
		"backups":  {"/backups", false, h.backupsData},
		"settings": {"/settings", false, h.settingsData},
		"actions":  {"/actions", false, h.actionsData},
		"clusters": {"/clusters", false, h.clustersData},
		"form":     {"/", false, formData},
	}
}

// content is the data of a view's template.
type content struct {
	viewer
	Status status
	Data   any // nil if Status.Stale
}

// status is the part of the content that all views have.
type status struct {
	Agent string // empty on the OperatorPage
	Peers []link // the same page on the other members
	// NoStore is set while the agent cannot reach the store. Stale is true if the view then has no data.
	NoStore string
	Stale   bool
	// Trouble is the headline of the overview, unless the cluster accepts writes.
	Trouble *headline
}

func (h *Handler) newStatus(state *cluster.State, path string) status {
	s := status{Agent: h.opts.Name}
	for _, m := range state.Members {
		if origin := uiOrigin(m.APIURL); origin != "" && m.IsPgha() && m.Name != h.opts.Name {
			s.Peers = append(s.Peers, link{m.Name, origin + Path + path})
		}
	}
	return s
}

// uiOrigin returns the scheme and the address of a member's API URL, or "" if a browser cannot open it.
func uiOrigin(apiURL string) string {
	u, err := url.Parse(apiURL)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" {
		return ""
	}
	return u.Scheme + "://" + u.Host
}

func (h *Handler) content(ctx context.Context, f *frame, name string, r reader) content {
	v := h.views[name]
	c := content{viewer: r.viewer, Status: h.newStatus(f.View.Source, v.path)}
	if f.Stale {
		c.Status.Stale = !v.fromAgents
		c.Status.NoStore = fmt.Sprintf("Agent %s has not reached the consensus store since it started.", f.Agent)
		if !f.StoreSeen.IsZero() {
			c.Status.NoStore = fmt.Sprintf("Agent %s last reached the consensus store %s.", f.Agent, ago(f.StoreSeen, f.Now))
		}
	}
	if c.Status.Stale {
		return c
	}
	if name != "overview" && f.View.Headline.Severity != problem.Info {
		c.Status.Trouble = new(newHeadline(f))
	}
	c.Data = v.data(ctx, f, r)
	return c
}

// forLeader precedes the name of the leader in the subject of a form that is valid only for that leader.
const forLeader = "leader "

// formData returns a notice if the leader is no longer the one for which a form was shown.
func formData(_ context.Context, f *frame, r reader) any {
	if leader, bound := strings.CutPrefix(r.subject, forLeader); bound && leader != f.View.Source.Leader.Name {
		return &notice{Tone: toneWarning, Text: "The leader has changed since this form was loaded."}
	}
	return nil
}

func (h *Handler) newReader(r *http.Request, s session) reader {
	return reader{viewer{s.Role, h.readOnlyReason(), h.opts.ReadOnly}, r.URL.Query().Get("q")}
}

// eventsURL returns the stream of a view for a page that was rendered for s.
func eventsURL(name, subject string, s session) string {
	return Path + "/events/" + name + "?" + url.Values{"q": {subject}, "session": {s.fingerprint()}}.Encode()
}

// livePage returns the handler of the page that consists of a view.
func (h *Handler) livePage(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) { h.renderLive(w, r, name, nil) }
}

// renderLive responds with the page of a view. data is for the part that does not update.
func (h *Handler) renderLive(w http.ResponseWriter, r *http.Request, name string, data any) {
	defer h.monitor.watch()()
	ctx, cancel := context.WithTimeout(r.Context(), frameTimeout)
	defer cancel()
	f, err := h.monitor.next(ctx, nil)
	if err != nil {
		h.fail(w, r, http.StatusServiceUnavailable, "The agent is not ready", sentence(err.Error())+". Reload the page.")
		return
	}
	ctx, cancel = context.WithTimeout(r.Context(), feedTimeout)
	defer cancel()
	p := h.newPage(r, sentence(name), sentence(name), data)
	who := h.newReader(r, p.Session)
	p.Events, p.Live = eventsURL(name, who.subject, p.Session), h.content(ctx, f, name, who)
	h.render(w, http.StatusOK, name+"-page", p)
}

// renderForm responds with a form, which becomes stale like any page. It does not wait for a frame.
func (h *Handler) renderForm(w http.ResponseWriter, code int, name, subject string, p page) {
	snap, _ := h.opts.Snapshot()
	p.Events = eventsURL("form", subject, p.Session)
	p.Live = content{Status: h.newStatus(cluster.Decode(snap, h.opts.Scope), "/")}
	h.render(w, code, name, p)
}

// updateEvent returns the server-sent event that holds the content of a view.
func (h *Handler) updateEvent(name string, c content) ([]byte, error) {
	var html strings.Builder
	if err := h.templates.ExecuteTemplate(&html, name, c); err != nil {
		return nil, fmt.Errorf("could not render the view %s: %w", name, err)
	}
	// A carriage return also ends a line of an event.
	data := strings.NewReplacer("\n", "\ndata: ", "\r", "\ndata: ").Replace(html.String())
	return []byte("event: update\ndata: " + data + "\n\n"), nil
}

// rendering identifies an event of a frame.
type rendering struct {
	view string
	reader
}

// event returns the event for a view of f. It waits for no feed.
func (h *Handler) event(ctx context.Context, f *frame, name string, r reader) (event []byte, err error) {
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	f.mu.Lock()
	defer f.mu.Unlock()
	key := rendering{name, r}
	if f.rendered[key] == nil {
		f.rendered[key], err = h.updateEvent(name, h.content(ctx, f, name, r))
	}
	return f.rendered[key], err
}

// getEvents sends a view whenever it changes, until the client disconnects or its session ends.
func (h *Handler) getEvents(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("view")
	if _, ok := h.views[name]; !ok {
		h.notFound(w, r)
		return
	}
	done, err := h.opts.Access.Stream(w, r)
	if err != nil {
		return // Stream has responded
	}
	defer done()
	defer h.monitor.watch()()
	// The page names its session, because a hidden tab connects again later, with the cookie of that time.
	shownFor := r.URL.Query().Get("session")
	if !r.URL.Query().Has("session") {
		s, _ := h.session(r)
		shownFor = s.fingerprint()
	}
	var f *frame
	h.stream(w, func() (event []byte, err error) {
		if f, err = h.monitor.next(r.Context(), f); err != nil {
			return nil, nil //nolint:nilerr // the client has disconnected
		}
		s, _ := h.session(r)
		if s.fingerprint() != shownFor || !h.mayRead(r) {
			return []byte(eventReload), nil
		}
		return h.event(r.Context(), f, name, h.newReader(r, s))
	})
}

// stream sends the events that next returns, until it returns nil or eventReload. It replaces a repeated event with
// eventAlive.
func (h *Handler) stream(w http.ResponseWriter, next func() ([]byte, error)) {
	w.Header().Set("Content-Type", eventStream)
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold the events back
	var last []byte
	for event := []byte(eventStart); send(w, event) && string(event) != eventReload; {
		update, err := next()
		switch {
		case err != nil:
			h.opts.Log.Error("could not render a page of the web UI", zap.Error(err))
			return
		case update == nil:
			return
		case bytes.Equal(update, last):
			event = []byte(eventAlive)
		default:
			event, last = update, update
		}
	}
}

// send reports whether the event could be written.
func send(w http.ResponseWriter, event []byte) bool {
	control := http.NewResponseController(w)
	_ = control.SetWriteDeadline(time.Now().Add(eventWriteTimeout)) // a failed connection also fails the write
	_, err := w.Write(event)
	return err == nil && control.Flush() == nil
}

// refuseStream makes the page of a refused stream load again, and so show why. It reports whether r is such a request.
// A script can see neither the status of a stream nor its redirection.
func refuseStream(w http.ResponseWriter, r *http.Request) bool {
	if r.Header.Get("Accept") != eventStream {
		return false
	}
	w.Header().Set("Content-Type", eventStream)
	send(w, []byte(eventReload))
	return true
}
