package ui

import (
	"context"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

const (
	// snapshotInterval is the interval of checks for a new leader. They read only the agent's memory.
	snapshotInterval = 25 * time.Millisecond
	// Agents are queried at reportInterval, or at promotionInterval for up to promotionPeriod while a new leader does
	// not accept writes yet.
	reportInterval    = time.Second
	promotionInterval = 50 * time.Millisecond
	promotionPeriod   = 5 * time.Second
	// quickSurvey is the longest survey whose reports are shown without a refresh.
	quickSurvey = 500 * time.Millisecond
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
	Details   map[string]api.StatusDocument
	Trends    map[string]trend
	Jobs      []job // newest first

	mu       sync.Mutex
	rendered map[rendering][]byte // events, shared by all pages
	replaced chan struct{}        // closed when a newer frame exists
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
	f.rendered, f.replaced = map[rendering][]byte{}, make(chan struct{})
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
	details   map[string]api.StatusDocument
	storeSeen time.Time
	stale     bool
	// leaderChanged is when the store last showed a step of a role change. outdated is true until view shows it too.
	leaderChanged time.Time
	outdated      bool
	jobsVersion   uint64

	// known is the last observation of the agents. A survey replaces it, and can take seconds if a service hangs. A
	// refresh meanwhile keeps the reports of the other agents current.
	known   *cluster.Observation
	survey  probe[survey]
	refresh probe[cluster.Observation]
	members probe[map[string]api.StatusDocument]
	store   probe[error]
}

// survey is the result of admin.Client.Survey.
type survey struct {
	cluster.Observation
	took time.Duration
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
		case s := <-o.survey.result:
			o.survey.repeatAfter(reportInterval)
			if s.took < quickSurvey && o.stale == s.State.Stale && shownState(s.State) == shownState(o.state) {
				o.accept(s.Observation)
			} else {
				o.known = &s.Observation
				o.refresh.repeatAfter(0)
			}
		case refreshed := <-o.refresh.result:
			o.accept(refreshed)
		case details := <-o.members.result:
			first := o.details == nil
			o.details = details
			o.members.repeatAfter(reportInterval)
			if first {
				o.show()
			}
		case err := <-o.store.result:
			if stale := err != nil; stale != o.stale {
				o.stale = stale
				o.refresh.repeatAfter(0)
			}
			if !o.stale {
				o.storeSeen = time.Now()
			}
			o.store.repeatAfter(reportInterval)
		}
	}
}

// accept shows a current observation. The next refresh is due only if no quick survey precedes it.
func (o *observation) accept(current cluster.Observation) {
	o.known = &current
	o.view, o.outdated = cluster.Diagnose(current), false
	next := reportInterval + quickSurvey
	if h := o.view.Headline; !h.Writable && h.Member != "" && time.Since(o.leaderChanged) < promotionPeriod {
		next = promotionInterval
	}
	o.refresh.repeatAfter(next)
	o.show()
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
		}
		if previous != nil && shownState(previous) != shownState(o.state) {
			o.refresh.repeatAfter(0)
		}
	}
	if !o.outdated || o.stale || time.Since(o.leaderChanged) < reportGrace {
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

// shownState returns a text that changes whenever the pages must update at once.
func shownState(s *cluster.State) string { return fmt.Sprint(leadership(s), s.Config.ModRevision) }

func (o *observation) startProbes(ctx context.Context) {
	state, log := new(*o.state), o.opts.Log
	state.Stale = o.stale
	o.survey.startIfDue(ctx, log, func(ctx context.Context) survey {
		start := time.Now()
		observed := o.admin.Survey(ctx, state)
		return survey{observed, time.Since(start)}
	})
	if known := o.known; known != nil {
		o.refresh.startIfDue(ctx, log, func(ctx context.Context) cluster.Observation {
			return o.admin.Refresh(ctx, *known, state)
		})
	}
	o.members.startIfDue(ctx, log, func(ctx context.Context) map[string]api.StatusDocument {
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
		Now: now, Agent: o.opts.Name, View: o.view, StoreSeen: o.storeSeen, Stale: o.view.Source.Stale,
		Details: o.details, Trends: o.trends.byMember, Jobs: o.jobs.list(),
	})
}
