// Package journal tracks the current problems of one agent and the journal of its recent decisions and events.
package journal

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

const (
	// StalledAfter is how long an activity may show no progress before it is reported as a problem.
	StalledAfter = scaled.Minute

	eventLifetime = 10 * time.Minute // how long a past event is listed as a problem
	maxEvents     = 10
)

// Tracker holds the problems of this member, which the REST API, pghactl and the metrics show. It is safe for
// concurrent use. Parts of the agent embed it, and use its logger and clock too.
type Tracker struct {
	Log     *zap.Logger
	Clock   func() election.Instant
	Journal *Journal
	// Codes provides the log messages. It may be replaced before the agent runs.
	Codes problem.Catalog
	// Changed wakes the decision loop, which publishes the current problems.
	Changed func()

	mu          sync.Mutex
	invalidKeys []dcs.InvalidKey
	sources     map[string]source
	events      []event
}

// Condition reports whether the subject of a problem, such as a running server, still exists.
type Condition func(*election.View) bool

// source is the latest result of one check.
type source struct {
	problems []problem.Problem
	while    Condition // nil: until the check replaces them
}

// event is a past problem that is listed until it expires.
type event struct {
	problem.Problem
	id      string
	expires election.Instant
}

// NewTracker returns an empty Tracker. It calls changed when the set of problems changes.
func NewTracker(log *zap.Logger, clock func() election.Instant, changed func()) *Tracker {
	return &Tracker{Log: log, Clock: clock, Journal: new(Journal), Codes: problem.Builtin(), Changed: changed}
}

// SetProblems replaces the problems of a source, such as "etcd". Without problems it clears the source. Each new
// problem is logged once.
func (t *Tracker) SetProblems(name string, problems ...problem.Problem) {
	t.SetProblemsWhile(name, nil, problems...)
}

// SetProblemsWhile is like SetProblems, but Expire also clears the source when while no longer holds. It is for checks
// that stop running at that point, and so cannot clear their own problems.
func (t *Tracker) SetProblemsWhile(name string, while Condition, problems ...problem.Problem) {
	added, changed := t.replace(name, source{slices.Clone(problems), while})
	for _, p := range added {
		t.log(p, zap.String("source", name))
	}
	if changed && len(problems) == 0 {
		t.Log.Info("problem resolved", zap.String("source", name))
	}
	if changed {
		t.Changed()
	}
}

// Record is like SetProblems, but neither logs nor calls Changed. It returns the problems that are new.
func (t *Tracker) Record(name string, problems ...problem.Problem) (added []problem.Problem) {
	added, _ = t.replace(name, source{problems: slices.Clone(problems)})
	return added
}

// replace stores next. A problem whose measurements alone differ is neither new nor a change.
func (t *Tracker) replace(name string, next source) (added []problem.Problem, changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.sources[name].problems
	if len(next.problems) == 0 {
		delete(t.sources, name)
		return nil, len(before) > 0
	}
	if t.sources == nil {
		t.sources = map[string]source{}
	}
	t.sources[name] = next
	for _, p := range next.problems {
		if !slices.ContainsFunc(before, p.Same) {
			added = append(added, p)
		}
	}
	return added, !slices.EqualFunc(before, next.problems, problem.Problem.Same)
}

// log uses the title of the code as the message, so that each code has one constant message.
func (t *Tracker) log(p problem.Problem, origin zap.Field) {
	d, _ := t.Codes.Lookup(p.Code)
	level := zap.WarnLevel
	if p.Severity == problem.Info {
		level = zap.InfoLevel
	}
	fields := []zap.Field{
		zap.String("problem", p.Summary), zap.String("code", string(p.Code)),
		zap.String("severity", string(p.Severity)),
	}
	if p.Remedy != "" {
		fields = append(fields, zap.String("remedy", p.Remedy))
	}
	t.Log.Log(level, cmp.Or(d.Title, "problem detected"), append(fields, origin)...)
}

// Expire clears every source whose condition does not hold in v.
func (t *Tracker) Expire(v *election.View) {
	var expired []string
	t.mu.Lock()
	for name, s := range t.sources {
		if s.while != nil && !s.while(v) {
			expired = append(expired, name)
		}
	}
	t.mu.Unlock()
	for _, name := range expired {
		t.SetProblems(name)
	}
}

// Has reports whether a source has problems.
func (t *Tracker) Has(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.sources[name].problems) > 0
}

// ReportSlow reports p if done has not been called after the delay, and clears it when done is called.
func (t *Tracker) ReportSlow(name string, delay time.Duration, p problem.Problem) (done func()) {
	reported := make(chan struct{})
	timer := time.AfterFunc(delay, func() {
		defer close(reported)
		t.SetProblems(name, p)
	})
	return func() {
		if !timer.Stop() {
			<-reported
			t.SetProblems(name)
		}
	}
}

// ReportEvent logs a one-time event, adds it to the journal under id, and lists it as a problem for ten minutes.
func (t *Tracker) ReportEvent(id string, p problem.Problem) {
	t.log(p, zap.String("event", id))
	t.Journal.Event(id, p.String())
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.Clock()
	events := slices.DeleteFunc(t.events, func(e event) bool { return e.Same(p) || e.expires < now })
	events = append(events, event{p, id, now + eventLifetime})
	t.events = events[max(0, len(events)-maxEvents):]
}

// Resolve stops listing the events with the given IDs, because their remedy has been carried out.
func (t *Tracker) Resolve(ids ...string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.events = slices.DeleteFunc(t.events, func(e event) bool { return slices.Contains(ids, e.id) })
}

func invalidKey(g dcs.InvalidKey) problem.Problem {
	return problem.New(problem.EtcdKeyInvalid, "invalid key in the consensus store: %s", g).ForKey(g.Key).
		WithRemedy("find out what writes this key; the leader normally repairs it")
}

// SetInvalidKeys records the keys in etcd that cannot be decoded. Each is also reported as an event, because the leader
// repairs most of them before an operator could see them.
func (t *Tracker) SetInvalidKeys(keys []dcs.InvalidKey) {
	t.mu.Lock()
	before := t.invalidKeys
	t.invalidKeys = keys
	t.mu.Unlock()
	for _, g := range keys {
		if !slices.Contains(before, g) {
			t.ReportEvent("etcd.invalid_key", invalidKey(g))
		}
	}
}

// Problems returns the current problems, followed by the recent events.
func (t *Tracker) Problems() []problem.Problem {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []problem.Problem
	for _, g := range t.invalidKeys {
		all = append(all, invalidKey(g))
	}
	for _, name := range slices.Sorted(maps.Keys(t.sources)) {
		all = append(all, t.sources[name].problems...)
	}
	for _, e := range t.events {
		if t.Clock() < e.expires && !slices.ContainsFunc(all, e.Same) {
			all = append(all, e.Problem)
		}
	}
	return all
}

// Minutes formats d in whole minutes, such as "5 min".
func Minutes(d time.Duration) string { return fmt.Sprintf("%d min", int(d/scaled.Minute)) }

// Reporter returns the view of t that features use.
func (t *Tracker) Reporter() problem.Reporter { return reporter{t} }

type reporter struct{ t *Tracker }

func (r reporter) Set(name string, problems ...problem.Problem) { r.t.SetProblems(name, problems...) }
func (r reporter) Clear(name string)                            { r.t.SetProblems(name) }
