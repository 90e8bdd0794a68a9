package problem

import (
	"slices"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/restapi"
)

// journalSize is how many decisions are remembered for `pghactl why`.
const journalSize = 100

// Journal remembers the last decisions that differed from the one before.
type Journal struct {
	mu   sync.Mutex
	list []restapi.Decision
	// lastRefusal is why the last switchover was refused, for the operator who waits for it.
	lastRefusal   string
	lastRefusalAt time.Time
	last          election.Plan
	loop          restapi.LoopState
}

// Add remembers what was decided of a View if it is news, and says whether it was.
func (j *Journal) Add(v *election.View, p election.Plan) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.loop.Count++
	j.loop.LastAt, j.loop.Reason = v.Now, p.Reason
	if rule := string(p.Rule); j.loop.Rule != rule {
		j.loop.Rule, j.loop.Since = rule, v.Now
	}
	// A wait that counts down, a position that is published, a question asked again: the same rule
	// with no new job is no news.
	quiet := p.Rule == j.last.Rule && jobOf(p) == jobOf(j.last) && len(j.list) > 0
	j.last = p
	if quiet {
		j.list[len(j.list)-1].Reason = p.Reason
		return false
	}
	d := restapi.Decision{At: v.Wall.UTC(), Rule: string(p.Rule), Reason: p.Reason, Change: p.Change}
	for _, a := range p.Actions {
		d.Actions = append(d.Actions, election.ActionText(a))
	}
	j.insert(len(j.list), d)
	return true
}

// Alive notes that the loop lives although it decides nothing at the moment.
func (j *Journal) Alive(now election.Instant) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.loop.LastAt = now
}

// Event remembers something that happened and was no decision. It stands before the decision in force, which
// stays the last.
func (j *Journal) Event(id, what string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	d := restapi.Decision{At: time.Now().UTC(), Rule: id, Reason: what}
	j.insert(max(0, len(j.list)-1), d)
}

// insert keeps the list within its bounds. Callers hold mu.
func (j *Journal) insert(at int, d restapi.Decision) {
	j.list = slices.Insert(j.list, at, d)
	j.list = j.list[max(0, len(j.list)-journalSize):]
}

// jobOf is the long piece of work that a plan starts, empty if none.
func jobOf(p election.Plan) string {
	for _, a := range p.Actions {
		if election.IsJob(a) {
			return election.ActionText(a)
		}
	}
	return ""
}

// Result notes what came of the last decision.
func (j *Journal) Result(s string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if n := len(j.list); n > 0 {
		j.list[n-1].Result = s
	}
}

// Refused notes why a request for a switchover was turned down.
func (j *Journal) Refused(why string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lastRefusal, j.lastRefusalAt = why, time.Now()
}

func (j *Journal) RefusalSince(t time.Time) string {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.lastRefusalAt.After(t) {
		return j.lastRefusal
	}
	return ""
}

func (j *Journal) View() (list []restapi.Decision, last election.Plan, loop restapi.LoopState) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return append([]restapi.Decision(nil), j.list...), j.last, j.loop
}
