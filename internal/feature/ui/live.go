package ui

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"go.uber.org/zap"
)

const (
	// heartbeatInterval is the longest pause between two events. static/app.js reports a longer one.
	heartbeatInterval = 2 * time.Second
	eventWriteTimeout = 5 * time.Second
	frameTimeout      = 8 * time.Second
)

// liveView returns the function that builds the data of a view that updates automatically, or nil. The view's template
// has the same name. These views are the same for all users, so each frame is rendered once.
func (h *Handler) liveView(name string) func(*frame) any {
	switch name {
	case "overview":
		return func(f *frame) any { return newOverview(f, h.opts.Codes) }
	case "members":
		return func(f *frame) any { return newMembersView(f) }
	case "history", "audit":
		return func(f *frame) any { return newHistoryView(f, name == "audit") }
	}
	return nil
}

// viewFor returns the view to show in place of the named one. Only signed-in users see the audit trail.
func (h *Handler) viewFor(r *http.Request, name string) string {
	if name != "history" && name != "audit" {
		return name
	}
	if _, signedIn := h.session(r); signedIn {
		return "audit"
	}
	return "history"
}

// currentFrame returns a current frame. If there is none, it responds with an error and returns nil.
func (h *Handler) currentFrame(w http.ResponseWriter, r *http.Request) *frame {
	defer h.monitor.watch()()
	ctx, cancel := context.WithTimeout(r.Context(), frameTimeout)
	defer cancel()
	f, err := h.monitor.next(ctx, nil)
	if err != nil {
		h.fail(w, r, http.StatusServiceUnavailable, "The agent is not ready",
			sentence(err.Error())+". Reload the page.")
	}
	return f
}

func (h *Handler) livePage(name string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if f := h.currentFrame(w, r); f != nil {
			data := h.liveView(h.viewFor(r, name))(f)
			h.render(w, http.StatusOK, name+"-page", h.newPage(r, sentence(name), sentence(name), data))
		}
	}
}

// event returns the server-sent event that holds a view of f.
func (h *Handler) event(f *frame, name string) ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if event, ok := f.rendered[name]; ok {
		return event, nil
	}
	var html strings.Builder
	if err := h.templates.ExecuteTemplate(&html, name, h.liveView(name)(f)); err != nil {
		return nil, fmt.Errorf("could not render the view %s: %w", name, err)
	}
	// A carriage return also ends a line of an event.
	data := strings.NewReplacer("\n", "\ndata: ", "\r", "\ndata: ").Replace(html.String())
	f.rendered[name] = []byte("event: update\ndata: " + data + "\n\n")
	return f.rendered[name], nil
}

// getEvents sends a view whenever it changes, until the client disconnects.
func (h *Handler) getEvents(w http.ResponseWriter, r *http.Request) {
	name := r.PathValue("view")
	if h.liveView(name) == nil {
		h.notFound(w, r)
		return
	}
	done, err := h.opts.Access.Stream(w, r)
	if err != nil {
		return // Stream has responded
	}
	defer done()
	defer h.monitor.watch()()
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // nginx would hold the events back
	var shown *frame
	var sent []byte
	for r.Context().Err() == nil {
		if !h.mayRead(r) {
			send(w, []byte("event: signed-out\ndata:\n\n"))
			return
		}
		event := []byte("retry: 1000\nevent: alive\ndata:\n\n")
		ctx, cancel := context.WithTimeout(r.Context(), heartbeatInterval)
		f, err := h.monitor.next(ctx, shown)
		cancel()
		if err == nil {
			update, err := h.event(f, h.viewFor(r, name))
			if err != nil {
				h.opts.Log.Error("could not render a page of the web UI", zap.String("template", name), zap.Error(err))
				return
			}
			shown = f
			if !bytes.Equal(update, sent) {
				event, sent = update, update
			}
		}
		if !send(w, event) {
			return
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
