// Package problem tracks the current problems of one agent and the journal of its recent decisions and events.
package problem

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/problem"
)

// Tracker holds what this member has to say about its surroundings, whatever it decides: GET /pgha/why
// and `pghactl list` show them for as long as they last.
type Tracker struct {
	Log     *zap.Logger
	Clock   func() election.Instant
	Journal *Journal
	// Changed has the member publish what is said by now.
	Changed func()

	mu       sync.Mutex
	garbled  []dcs.Garbled       // keys in the store that nobody can read
	standing map[string][]string // by topic: what is wrong until setProblems says otherwise
	lately   []incident          // what happened and is over
}

// NewTracker returns an empty Tracker. It calls changed when the set of problems changes.
func NewTracker(log *zap.Logger, clock func() election.Instant, changed func()) *Tracker {
	return &Tracker{Log: log, Clock: clock, Journal: new(Journal), Changed: changed}
}

// SetProblems replaces what is wrong with a topic, such as "etcd"; without any, all is well there. `list` and `why` show each
// sentence as it stands, so it names the value, the field and the remedy. A new one is logged once.
func (t *Tracker) SetProblems(topic string, problems ...string) {
	fresh, changed := t.Record(topic, problems...)
	for _, p := range fresh {
		t.Log.Warn("problem", zap.String("topic", topic), zap.String("problem", p))
	}
	if changed && len(problems) == 0 {
		t.Log.Info("no problem any more", zap.String("topic", topic))
	}
	if changed {
		t.Changed()
	}
}

// Record is setProblems for who says it in the log himself. It returns the new ones, and whether anything changed.
func (t *Tracker) Record(topic string, problems ...string) (fresh []string, changed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	before := t.standing[topic]
	if slices.Equal(before, problems) {
		return nil, false
	}
	if t.standing == nil {
		t.standing = map[string][]string{}
	}
	t.standing[topic] = slices.Clone(problems)
	return slices.DeleteFunc(slices.Clone(problems), func(p string) bool { return slices.Contains(before, p) }), true
}

// Has says that something is wrong with a topic.
func (t *Tracker) Has(topic string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.standing[topic]) > 0
}

// ReportWhile says a sentence in `list` if something has not ended after a while, and until it has.
func (t *Tracker) ReportWhile(topic string, after time.Duration, words string) (ended func()) {
	told := make(chan struct{})
	late := time.AfterFunc(after, func() {
		defer close(told)
		t.SetProblems(topic, words)
	})
	return func() {
		if !late.Stop() {
			<-told
			t.SetProblems(topic)
		}
	}
}

// incident is something that people should know of although it is over, until then.
type incident struct {
	what  string
	until election.Instant
}

// How long, and how many of them, `why` and `list` show.
const (
	incidentShown = 10 * time.Minute
	incidentsKept = 10
)

// ReportEvent tells of an incident: in the log, in the journal of `why`, and for a while as a trouble.
func (t *Tracker) ReportEvent(id, what string) {
	t.Log.Warn(what, zap.String("event", id))
	t.Journal.Event(id, what)
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.Clock()
	l := slices.DeleteFunc(t.lately, func(i incident) bool { return i.what == what || i.until < now })
	l = append(l, incident{what, now + incidentShown})
	t.lately = l[max(0, len(l)-incidentsKept):]
}

func garbledWords(g dcs.Garbled) string { return "in the consensus store, " + g.String() }

// SetUnreadableKeys takes up which keys cannot be read. The leader repairs most of them within moments:
// a look at the present would miss them.
func (t *Tracker) SetUnreadableKeys(now []dcs.Garbled) {
	t.mu.Lock()
	before := t.garbled
	t.garbled = now
	t.mu.Unlock()
	for _, g := range now {
		if !slices.Contains(before, g) {
			t.ReportEvent("etcd.garbled", garbledWords(g))
		}
	}
}

// AppendTo says all of them after what was said already.
func (t *Tracker) AppendTo(said []string) []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, g := range t.garbled {
		said = append(said, garbledWords(g))
	}
	for _, topic := range slices.Sorted(maps.Keys(t.standing)) {
		said = append(said, t.standing[topic]...)
	}
	for _, i := range t.lately {
		if t.Clock() < i.until && !slices.Contains(said, i.what) {
			said = append(said, i.what)
		}
	}
	return said
}

// StalledAfter is how long an activity may show no progress before it is reported as a problem.
const StalledAfter = election.Minute

// Minutes formats d in whole minutes, such as "5 min".
func Minutes(d time.Duration) string { return fmt.Sprintf("%d min", int(d/election.Minute)) }

// Reporter returns the view of t that features use.
func (t *Tracker) Reporter() problem.Reporter { return reporter{t} }

type reporter struct{ t *Tracker }

func (r reporter) Clear(source string) { r.t.SetProblems(source) }

func (r reporter) Set(source string, problems ...problem.Problem) {
	texts := make([]string, len(problems))
	for i, p := range problems {
		texts[i] = p.String()
	}
	r.t.SetProblems(source, texts...)
}
