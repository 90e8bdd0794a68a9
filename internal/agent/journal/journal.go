package journal

import (
	"slices"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

// journalSize is the number of entries kept for `pghactl why`.
const journalSize = 100

// Journal records recent decision changes and events. It is safe for concurrent use.
type Journal struct {
	mu   sync.Mutex
	list []api.Decision
	// lastRefusal is the reason the last switchover was refused, for the request that waits for the outcome.
	lastRefusal   string
	lastRefusalAt time.Time
	last          election.Plan
	loop          api.LoopState
}

// Add records the plan decided for v, and reports whether it created a new entry.
func (j *Journal) Add(v *election.View, p election.Plan) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.loop.Count++
	j.loop.LastAt, j.loop.Reason = v.Now, p.Reason
	if rule := string(p.Rule); j.loop.Rule != rule {
		j.loop.Rule, j.loop.Since = rule, v.Now
	}
	// The same rule without a new job (a countdown, a position update, a repeated probe) only updates the texts of the
	// last entry.
	quiet := p.Rule == j.last.Rule && jobOf(p) == jobOf(j.last) && len(j.list) > 0
	j.last = p
	if quiet {
		last := &j.list[len(j.list)-1]
		last.Reason, last.Change = p.Reason, p.Change
		return false
	}
	d := api.Decision{At: v.Wall.UTC(), Rule: string(p.Rule), Reason: p.Reason, Change: p.Change}
	for _, a := range p.Actions {
		d.Actions = append(d.Actions, election.ActionText(a))
	}
	j.insert(len(j.list), d)
	return true
}

// Alive records that the decision loop is alive while it is not making decisions.
func (j *Journal) Alive(now election.Instant) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.loop.LastAt = now
}

// Event records an event. It is inserted before the current decision, which remains the last entry.
func (j *Journal) Event(id, message string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	d := api.Decision{At: time.Now().UTC(), Rule: id, Reason: message}
	j.insert(max(0, len(j.list)-1), d)
}

// insert adds d at the given index and drops the oldest entries beyond journalSize. The caller must hold mu.
func (j *Journal) insert(at int, d api.Decision) {
	j.list = slices.Insert(j.list, at, d)
	j.list = j.list[max(0, len(j.list)-journalSize):]
}

// jobOf describes the job that p starts, or returns "" if it starts none.
func jobOf(p election.Plan) string {
	for _, a := range p.Actions {
		if election.IsJob(a) {
			return election.ActionText(a)
		}
	}
	return ""
}

// Result records the result of the last decision.
func (j *Journal) Result(s string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if n := len(j.list); n > 0 {
		j.list[n-1].Result = s
	}
}

// Refused records the reason a switchover request was refused.
func (j *Journal) Refused(reason string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lastRefusal, j.lastRefusalAt = reason, time.Now()
}

// RefusalSince returns the reason for the last switchover refusal if it occurred after t, and "" otherwise.
func (j *Journal) RefusalSince(t time.Time) string {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.lastRefusalAt.After(t) {
		return j.lastRefusal
	}
	return ""
}

// View returns a copy of the entries, the last plan and the state of the decision loop.
func (j *Journal) View() (list []api.Decision, last election.Plan, loop api.LoopState) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return append([]api.Decision(nil), j.list...), j.last, j.loop
}
