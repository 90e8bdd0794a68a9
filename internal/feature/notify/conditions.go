package notify

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/rolechange"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// maxChanges limits the role changes in a report. More cannot happen while the sender is being replaced.
const maxChanges = 5

// report is what one member sends to another.
type report struct {
	Cluster string `json:"cluster"`
	Member  string `json:"member"`
	// Eligible is true if the member has targets and is not isolated. Sender is true if it claims to be the sender.
	Eligible bool `json:"eligible"`
	Sender   bool `json:"sender"`

	Leading  bool              `json:"leading"`
	Decision string            `json:"decision"`
	Problems []problem.Problem `json:"problems,omitempty"`
	// Store is nil while the member cannot reach the consensus store.
	Store  *storeReport `json:"store,omitempty"`
	Ledger ledger       `json:"ledger"`
}

// storeReport is the part of the consensus store that notifications depend on.
type storeReport struct {
	Revision     int64  `json:"revision"`
	Bootstrapped bool   `json:"bootstrapped"`
	Leader       string `json:"leader,omitempty"`
	// Members maps each registered member to the URL of its agent, which is empty for Patroni.
	Members  map[string]string   `json:"members"`
	Expected []string            `json:"expected,omitempty"` // see cluster.State.Expected
	Problems []cluster.Problem   `json:"problems,omitempty"`
	Changes  []rolechange.Record `json:"changes,omitempty"`
}

func newStoreReport(snapshot dcs.Snapshot, scope string) *storeReport {
	c, changes := cluster.Decode(snapshot, scope), rolechange.Decode(snapshot)
	s := &storeReport{
		Revision: snapshot.Revision, Bootstrapped: c.Initialize.State == election.BootstrapDone, Leader: c.Leader.Name,
		Members: map[string]string{}, Problems: cluster.Problems(c), Changes: changes[max(0, len(changes)-maxChanges):],
		Expected: c.Expected(),
	}
	for _, m := range c.Members {
		if s.Members[m.Name] = ""; m.IsPgha() {
			s.Members[m.Name] = m.APIURL
		}
	}
	return s
}

// survey is the state of the cluster according to the members that responded.
type survey struct {
	scope   string
	reports map[string]report
	// known maps the current and recent members to the URLs of their agents.
	known map[string]string
	// store is the newest that any of the members has, or nil.
	store *storeReport
}

func newSurvey(scope string, reports map[string]report, known map[string]string) survey {
	s := survey{scope: scope, reports: reports, known: known}
	for _, r := range reports {
		if r.Store != nil && (s.store == nil || r.Store.Revision > s.store.Revision) {
			s.store = r.Store
		}
	}
	return s
}

func (s survey) responded(member string) bool {
	_, ok := s.reports[member]
	return ok
}

// present reports whether a member responds or is registered. Without the store, Patroni's members are assumed to be.
func (s survey) present(member string) bool {
	if s.store == nil {
		url, known := s.known[member]
		return s.responded(member) || known && url == ""
	}
	_, registered := s.store.Members[member]
	return registered || s.responded(member)
}

// ended reports whether the absence of a condition from the survey proves its end.
func (s survey) ended(e entry) bool {
	if e.Code == string(problem.MemberMissing) {
		return !slices.ContainsFunc(e.Members, func(m string) bool { return !s.present(m) })
	}
	if e.Code == string(problem.NoLeader) && s.leading() {
		return true
	}
	return s.store != nil && !slices.ContainsFunc(e.Members, func(m string) bool {
		url, registered := s.store.Members[m]
		return !s.responded(m) && (!registered || url != "")
	})
}

// leading reports whether some member is the leader. One that does not respond counts as long as it holds the leader
// key, so that a failover is one event and not two.
func (s survey) leading() bool {
	for _, r := range s.reports {
		if r.Leading {
			return true
		}
	}
	return s.store != nil && s.store.Leader != "" && !s.responded(s.store.Leader)
}

// conditions returns the current conditions by key.
func (s survey) conditions(codes problem.Catalog) map[string]Message {
	found := s.problems(codes)
	for name := range s.known {
		removed := s.store != nil && len(s.store.Expected) > 0 && !slices.Contains(s.store.Expected, name)
		if !s.present(name) && !removed {
			found[string(problem.MemberMissing)+"/"+name] = Message{
				Cluster: s.scope, Code: string(problem.MemberMissing), Severity: problem.Warning,
				Members: []string{name},
				Title:   "member " + name + " is lost",
				Details: "Its agent does not respond.\nDo: check its host, and run pghactl list " + s.scope,
			}
		}
	}
	if !s.leading() && (s.store == nil || s.store.Bootstrapped) {
		var lines []string
		for _, name := range slices.Sorted(maps.Keys(s.reports)) {
			lines = append(lines, name+": "+s.reports[name].Decision)
		}
		found[string(problem.NoLeader)] = Message{
			Cluster: s.scope, Code: string(problem.NoLeader), Severity: problem.Critical,
			Title:   "no primary: no member accepts writes",
			Details: strings.Join(append(lines, "Do: pghactl why "+s.scope), "\n"),
		}
	}
	return found
}

// problems returns one condition for each problem code, however many members report it.
func (s survey) problems(codes problem.Catalog) map[string]Message {
	var all []cluster.Problem
	if s.store != nil {
		if !s.store.Bootstrapped { // members wait for each other, and the operator is watching
			return map[string]Message{}
		}
		all = slices.Clone(s.store.Problems)
	}
	for name, r := range s.reports {
		for _, p := range r.Problems {
			all = append(all, cluster.Problem{Member: name, Problem: p})
		}
	}
	slices.SortStableFunc(all, func(a, b cluster.Problem) int {
		return cmp.Or(cmp.Compare(a.Severity.Rank(), b.Severity.Rank()), strings.Compare(a.Member, b.Member))
	})
	byCode := map[problem.Code][]cluster.Problem{}
	for _, p := range all {
		switch p.Code {
		case problem.NoLeader, problem.MemberMissing: // conditions determines these, also without the store
			continue
		case problem.DecisionBlocked, problem.FailoverVote, problem.LeaderNotRegistered:
			if !s.leading() || s.store == nil { // the message about the cause includes them
				continue
			}
		default:
		}
		byCode[p.Code] = append(byCode[p.Code], p)
	}
	found := map[string]Message{}
	for code, problems := range byCode {
		found[string(code)] = describe(s.scope, codes, problems)
	}
	return found
}

// describe folds problems with the same code, the most urgent first, into one message.
func describe(scope string, codes problem.Catalog, problems []cluster.Problem) Message {
	worst := problems[0]
	m := Message{Cluster: scope, Code: string(worst.Code), Severity: worst.Severity, Title: string(worst.Code)}
	if d, ok := codes.Lookup(worst.Code); ok {
		m.Title = d.Title
	}
	var lines []string
	for _, p := range problems {
		line := p.Summary
		if p.Member != "" {
			line, m.Members = p.Member+": "+line, union(m.Members, []string{p.Member})
		}
		if !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	if len(m.Members) > 0 {
		m.Title += " (" + strings.Join(m.Members, ", ") + ")"
	}
	if worst.Remedy != "" {
		lines = append(lines, "Do: "+worst.Remedy)
	}
	m.Details = strings.Join(lines, "\n")
	return m
}

// isolationKey is the key of the only condition that an isolated member sends.
func isolationKey(member string) string { return "isolated/" + member }

// isolation describes a member that reaches neither the store nor a majority. It cannot determine whether it is cut off
// or the rest of the cluster is down.
func (s survey) isolation(member string) Message {
	details := "Either this member is cut off, or the cluster is down and accepts no writes."
	if silent := slices.DeleteFunc(slices.Sorted(maps.Keys(s.known)), s.responded); len(silent) > 0 {
		details = "These members do not respond either: " + strings.Join(silent, ", ") + ". " + details
	}
	return Message{
		Cluster: s.scope, Code: string(problem.EtcdUnreachable), Severity: problem.Critical, Members: []string{member},
		Title:   "member " + member + " is isolated from the consensus store and the cluster",
		Details: details + "\nDo: pghactl list " + s.scope,
	}
}

// addRoleChanges enters the recent role changes that the ledger lacks.
func (l *ledger) addRoleChanges(s survey, now time.Time) {
	if s.store == nil {
		return
	}
	for _, r := range s.store.Changes {
		key := fmt.Sprintf("role_change/%d/%d", r.Epoch, r.Time.UnixMilli())
		if _, known := l.Entries[key]; known || r.Time.Before(l.Started) || now.Sub(r.Time) > deliveryWindow {
			continue
		}
		m := Message{
			Cluster: s.scope, Code: r.Kind(), Status: Event, Severity: problem.Warning, Members: []string{r.From, r.To},
			Title: r.Summary(), Since: r.Time,
		}
		switch {
		case r.Cause.Planned():
			m.Severity = problem.Info
		case !r.Lossless && !r.ByQuorum():
			m.Severity = problem.Critical
		}
		cause := strings.ReplaceAll(string(r.Cause), "_", " ")
		if r.Detail != "" {
			cause += ": " + r.Detail
		}
		if r.Requester != "" {
			cause += ", requested by " + r.Requester
		}
		m.Details = fmt.Sprintf("Cause: %s\nNo writes for: %s\nData loss: %s", cause, r.Phases.Total(), r.LossText())
		if note := r.LossNote(); note != "" {
			m.Details += "; " + note
		}
		l.put(key, entry{Message: m}, now)
	}
}
