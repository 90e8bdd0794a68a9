package ui

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

const (
	// snapshotInterval is the interval of checks for a new leader. They read only the agent's memory.
	snapshotInterval = 25 * time.Millisecond
	// Agents are queried at reportInterval, or at promotionInterval for up to promotionPeriod while a new leader does
	// not accept writes yet.
	reportInterval    = time.Second
	promotionInterval = 50 * time.Millisecond
	promotionPeriod   = 5 * time.Second
	// reportGrace is how long the agents may take to respond before a new leader is shown from the store alone.
	reportGrace = 75 * time.Millisecond
	// storeTimeout is how long the store may take to respond before the pages are marked as stale.
	storeTimeout = 2 * time.Second
	// linger keeps the observation running while the browser moves from one page to the next.
	linger = 2 * time.Second
)

// frame is the cluster at one time. Its exported fields are immutable.
type frame struct {
	Now   time.Time
	Agent string // this member
	View  *cluster.View
	// StoreSeen is when the store last responded. It is zero if it never has.
	StoreSeen time.Time
	Stale     bool
	Details   map[string]restapi.StatusDocument
	Trends    map[string]trend
	Jobs      []job // newest first

	mu       sync.Mutex
	rendered map[string][]byte // events by view, shared by all pages
	replaced chan struct{}     // closed when a newer frame exists
}

// monitor observes the cluster on behalf of all open pages.
type monitor struct {
	opts   Options
	admin  *admin.Client
	jobs   *jobs
	trends trends // used only by run
	wake   chan struct{}

	mu       sync.Mutex
	watchers int
	lastLeft time.Time
	frame    *frame // its View is nil until there is a current observation
}

func newMonitor(opts Options, client *admin.Client, jobs *jobs) *monitor {
	m := &monitor{opts: opts, admin: client, jobs: jobs, wake: make(chan struct{}, 1)}
	m.publish(&frame{})
	return m
}

// watch keeps the observation running until release is called.
func (m *monitor) watch() (release func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.watchers++
	select {
	case m.wake <- struct{}{}:
	default:
	}
	return func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.watchers, m.lastLeft = m.watchers-1, time.Now()
	}
}

func (m *monitor) watched() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.watchers > 0 || time.Since(m.lastLeft) < linger
}

func (m *monitor) publish(f *frame) {
	f.rendered, f.replaced = map[string][]byte{}, make(chan struct{})
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.frame != nil {
		close(m.frame.replaced)
	}
	m.frame = f
}

// next waits for a frame other than previous, which may be nil. The caller must be watching.
func (m *monitor) next(ctx context.Context, previous *frame) (*frame, error) {
	for {
		m.mu.Lock()
		f := m.frame
		m.mu.Unlock()
		if f != previous && f.View != nil {
			return f, nil
		}
		select {
		case <-f.replaced:
		case <-ctx.Done():
			return nil, fmt.Errorf("could not observe the cluster: %w", ctx.Err())
		}
	}
}

func (m *monitor) run(ctx context.Context, env feature.Env) {
	var view *cluster.View // decoded only after a change, which an idle cluster does not have
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-env.NextTick(sampleInterval):
			if snap, _ := m.opts.Snapshot(); view == nil || view.StoreRevision != snap.Revision {
				view = cluster.ViewOf(cluster.Decode(snap, m.opts.Scope), m.opts.Namespace)
			}
			m.trends.sample(now, view, nil)
		case <-m.wake:
			(&observation{monitor: m}).run(ctx)
			m.publish(&frame{})
		}
	}
}

// probe repeats a request in the background, so that an unresponsive peer delays nothing else.
type probe[T any] struct {
	result chan T // nil unless a request is running
	cancel context.CancelFunc
	due    time.Time
}

func (p *probe[T]) startIfDue(ctx context.Context, log *zap.Logger, request func(context.Context) T) {
	if p.result != nil || time.Now().Before(p.due) {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	result := make(chan T, 1)
	p.result, p.cancel = result, cancel
	spawn(log, func() {
		defer cancel()
		result <- request(ctx)
	})
}

// repeatAfter abandons the running request, if any, and schedules the next one.
func (p *probe[T]) repeatAfter(d time.Duration) {
	if p.cancel != nil {
		p.cancel()
	}
	p.result, p.due = nil, time.Now().Add(d)
}

// observation is the state of the monitor while pages are open.
type observation struct {
	*monitor
	state     *cluster.State
	view      *cluster.View
	details   map[string]restapi.StatusDocument
	storeSeen time.Time
	stale     bool
	// leaderChanged is when the store last showed a step of a role change. outdated is true until view shows it too.
	leaderChanged time.Time
	outdated      bool
	jobsVersion   uint64

	reports probe[*cluster.View]
	members probe[map[string]restapi.StatusDocument]
	store   probe[error]
}

func (o *observation) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ticker := time.NewTicker(snapshotInterval)
	defer ticker.Stop()
	for o.watched() {
		changed := o.readSnapshot()
		o.startProbes(ctx)
		if version := o.jobs.version.Load(); version != o.jobsVersion {
			o.jobsVersion, changed = version, true
		}
		if changed {
			o.show()
		}
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		case o.view = <-o.reports.result:
			o.outdated = false
			o.reports.repeatAfter(o.reportInterval())
			o.show()
		case details := <-o.members.result:
			first := o.details == nil
			o.details = details
			o.members.repeatAfter(reportInterval)
			if first {
				o.show()
			}
		case err := <-o.store.result:
			o.stale = err != nil
			if !o.stale {
				o.storeSeen = time.Now()
			}
			o.store.repeatAfter(reportInterval)
		}
	}
}

func (o *observation) reportInterval() time.Duration {
	if h := o.view.Headline; !h.Writable && h.Member != "" && time.Since(o.leaderChanged) < promotionPeriod {
		return promotionInterval
	}
	return reportInterval
}

// readSnapshot takes over the agent's copy of the store, and reports whether that has changed the view.
func (o *observation) readSnapshot() bool {
	snap, seen := o.opts.Snapshot()
	if seen.After(o.storeSeen) {
		o.storeSeen = seen
	}
	if o.state == nil || !sameRevision(snap, o.state.Snapshot) {
		previous := o.state
		o.state = cluster.Decode(snap, o.opts.Scope)
		if previous == nil {
			// The first read of the store may take storeTimeout to fail, and the first page must not wait for that.
			o.stale = time.Since(seen) > o.state.Config.LoopWait+2*storeTimeout
		} else if leadership(previous) != leadership(o.state) {
			o.leaderChanged, o.outdated = time.Now(), true
			o.reports.repeatAfter(0)
		}
	}
	if !o.outdated || time.Since(o.leaderChanged) < reportGrace {
		return false
	}
	if m, ok := o.state.LeadingMember(); ok && !cluster.IsPrimaryRole(m.Role) {
		return false // only its agent can report whether the promotion is complete
	}
	o.view, o.outdated = o.admin.Status(o.state), false
	return true
}

func sameRevision(a, b dcs.Snapshot) bool {
	return a.ClusterID == b.ClusterID && a.Revision == b.Revision
}

// leadership returns a text that changes whenever the store shows a step of a role change.
func leadership(s *cluster.State) string {
	m, _ := s.LeadingMember()
	return fmt.Sprintln(s.Leader.Name, m.Role, m.State)
}

func (o *observation) startProbes(ctx context.Context) {
	state, log := new(*o.state), o.opts.Log
	state.Stale = o.stale
	o.reports.startIfDue(ctx, log, func(ctx context.Context) *cluster.View {
		return o.admin.Inspect(ctx, state)
	})
	o.members.startIfDue(ctx, log, func(ctx context.Context) map[string]restapi.StatusDocument {
		return o.admin.Details(ctx, state)
	})
	o.store.startIfDue(ctx, log, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, storeTimeout)
		defer cancel()
		_, err := o.opts.Store.Load(ctx)
		return err
	})
}

// show publishes a frame, once the agents have been queried.
func (o *observation) show() {
	if o.view == nil || o.details == nil {
		return
	}
	now := time.Now()
	o.trends.sample(now, o.view, o.details)
	o.publish(&frame{
		Now: now, Agent: o.opts.Name, View: o.view, StoreSeen: o.storeSeen, Stale: o.stale,
		Details: o.details, Trends: o.trends.byMember, Jobs: o.jobs.list(),
	})
}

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
