package notify

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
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

	// Problems are those that the member finds only for notifications. The diagnosis has all others.
	Problems []problem.Problem `json:"problems,omitempty"`
	// Store is nil while the member cannot reach the consensus store.
	Store  *storeReport `json:"store,omitempty"`
	Ledger ledger       `json:"ledger"`
}

// storeReport is the part of the consensus store that notifications depend on.
type storeReport struct {
	Revision     int64 `json:"revision"`
	Bootstrapped bool  `json:"bootstrapped"`
	// Members maps each registered member to the URL of its agent, which is empty for Patroni.
	Members map[string]string    `json:"members"`
	Changes []history.RoleChange `json:"changes,omitempty"`
}

func newStoreReport(snapshot dcs.Snapshot, scope string) *storeReport {
	c, changes := cluster.Decode(snapshot, scope), history.Decode(snapshot).RoleChanges
	s := &storeReport{
		Revision: snapshot.Revision, Bootstrapped: c.Initialize.State == election.BootstrapDone,
		Members: map[string]string{}, Changes: changes[max(0, len(changes)-maxChanges):],
	}
	for _, m := range c.Members {
		s.Members[m.Name] = ""
		if m.IsPgha() {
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

// ended reports whether the absence of a condition proves its end. It does not while the condition is a symptom of
// another, or while a member that it concerns cannot report it.
func (s survey) ended(v *cluster.View, e entry) bool {
	for _, p := range v.Problems {
		sameKind := string(p.Code) == e.Code && p.Service == e.Service
		if sameKind && (p.Member == "" || slices.Contains(e.Members, p.Member)) {
			return false
		}
	}
	return !v.FromAgents && !slices.ContainsFunc(e.Members, func(m string) bool {
		return s.known[m] != "" && !s.responded(m) && !v.Removed(m)
	})
}

// conditions returns the incidents of v by key. Those of one kind are one condition, however many members have them,
// except that each host or service that is down has its own.
func (s survey) conditions(v *cluster.View, codes problem.Catalog) map[string]Message {
	found := map[string]Message{}
	dataLost := slices.ContainsFunc(v.Incidents, func(p cluster.Problem) bool { return p.Code == problem.EtcdDataLost })
	if s.store != nil && !s.store.Bootstrapped && !dataLost { // members wait for each other, and the operator is watching
		return found
	}
	var further []cluster.Problem
	for _, name := range slices.Sorted(maps.Keys(s.reports)) {
		for _, p := range s.reports[name].Problems {
			further = append(further, cluster.Problem{Member: name, Members: []string{name}, Problem: p})
		}
	}
	if v.FromAgents && v.Leader == "" { // the end of failsafe mode is news, although its cause has been sent
		key := string(problem.NoLeader)
		p := problem.New(problem.NoLeader, "%s: %s", v.Headline.Text, v.Headline.Reason).WithRemedy("%s", v.Headline.Remedy)
		found[key] = describe(v, s.scope, codes, []cluster.Problem{{Problem: p}})
	}
	byKey := map[string][]cluster.Problem{}
	for _, p := range slices.Concat(v.Incidents, slices.DeleteFunc(further, v.Explains)) {
		key := string(p.Code)
		if p.Service != "" {
			key = path.Join(key, string(p.Service), p.Peer)
		}
		outage := p.Code == problem.HostDown || p.Code == problem.MemberMissing || p.Code == problem.ServiceStopped
		if !outage || p.Peer != "" {
			byKey[key] = append(byKey[key], p)
			continue
		}
		for _, name := range p.Members { // the key must not change when another host fails or returns
			p.Members = []string{name}
			byKey[path.Join(key, name)] = []cluster.Problem{p}
		}
	}
	for key, problems := range byKey {
		found[key] = describe(v, s.scope, codes, problems)
	}
	return found
}

// describe folds problems with the same code into one message.
func describe(v *cluster.View, scope string, codes problem.Catalog, problems []cluster.Problem) Message {
	worst := slices.MinFunc(problems, func(a, b cluster.Problem) int { return a.Severity.Rank() - b.Severity.Rank() })
	m := Message{Cluster: scope, Code: string(worst.Code), Severity: worst.Severity, Title: string(worst.Code)}
	if d, ok := codes.Lookup(worst.Code); ok {
		m.Title = d.Title
	}
	if worst.Service != "" {
		m.Service = worst.Service
		m.Title = string(m.Service) + ": " + m.Title
	}
	var lines []string
	for _, p := range problems {
		m.Members = union(m.Members, p.Members)
		lines = append(lines, p.Cause())
		if p.Decision != nil {
			lines = append(lines, "Why: "+p.Decision.Reason)
		}
	}
	if worst.Effect != "" {
		lines = append(lines, "Effect: "+worst.Effect)
	}
	if subject := v.Subject(worst); subject != worst.Member {
		m.Title += " (" + subject + ")"
	} else if len(m.Members) > 0 {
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
func (s survey) isolation(member string, v *cluster.View) Message {
	details := "Either this member is cut off, or the cluster is down and accepts no writes."
	if len(v.Incidents) > 0 {
		details += "\n" + describe(v, s.scope, nil, v.Incidents[:1]).Details
	}
	return Message{
		Cluster: s.scope, Code: string(problem.EtcdUnreachable), Severity: problem.Critical, Members: []string{member},
		Title:   "member " + member + " is isolated from the consensus store and the cluster",
		Details: details,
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
		case len(r.LostSlots) > 0:
			m.Severity = problem.Critical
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
		m.Details = fmt.Sprintf("Cause: %s\nNo writes for: %s\nData loss: %s", cause, r.OutageText(), r.LossText())
		if note := r.LossNote(); note != "" {
			m.Details += "; " + note
		}
		l.put(key, entry{Message: m}, now)
	}
}
