package ui

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
)

// The overview shows a finished job for this long.
const (
	showSucceeded = 20 * time.Second
	showFailed    = 5 * time.Minute
)

type overview struct {
	Headline   headline
	Durability notice
	Facts      []fact
	Jobs       []job
	Diagrams   []diagram
	Problems   []problemRow
	Urgent     int // the number of Problems that the headline counts
}

type headline struct {
	Tone                 tone
	Text, Reason, Remedy string
}

// fact is a labeled value. Note and Href may be empty.
type fact struct{ Label, Value, Note, Href string }

type problemRow struct {
	cluster.Problem
	Tone  tone
	Known bool // this version of pgha has a description of the code
}

func newOverview(f *frame, catalog problem.Catalog) overview {
	o := overview{
		Headline: newHeadline(f), Durability: durability(f),
		Facts:    []fact{membersFact(f.View), replicationFact(f.View), timelineFact(f.View), roleChangeFact(f)},
		Diagrams: []diagram{wideDiagram(f), tallDiagram(f)},
	}
	for i, j := range f.Jobs {
		if slices.ContainsFunc(f.Jobs[:i], func(later job) bool { return later.Title == j.Title }) {
			continue // it was repeated
		}
		age := f.Now.Sub(j.Finished)
		if j.Finished.IsZero() || age < showSucceeded || j.Tone == toneCritical && age < showFailed {
			o.Jobs = append(o.Jobs, j)
		}
	}
	for _, p := range f.View.Incidents {
		p.Summary = unlessNamed(f.View, p.Cause())
		_, known := catalog.Lookup(p.Code)
		o.Problems = append(o.Problems, problemRow{p, toneOf(p.Severity), known})
	}
	o.Urgent = len(urgentProblems(f.View))
	return o
}

func newHeadline(f *frame) headline {
	h := f.View.Headline
	out := headline{Tone: toneOf(h.Severity), Text: h.Text, Reason: unlessNamed(f.View, h.Reason), Remedy: h.Remedy}
	out.Text = unlessNamed(f.View, out.Text)
	for _, m := range f.View.Members {
		if m.FailoverInSeconds > 0 {
			out.Text += fmt.Sprintf(", failover in at most %d s", m.FailoverInSeconds)
		}
	}
	if h.Severity == problem.Info {
		out.Tone = toneOK
		out.Reason = cmp.Or(out.Reason, healthSummary(f.View))
	}
	return out
}

// unlessNamed capitalizes a text unless it begins with the name of a member.
func unlessNamed(v *cluster.View, text string) string {
	first, _, _ := strings.Cut(text, " ")
	first = strings.TrimRight(first, ":,")
	_, named := v.Source.Find(first)
	named = named || slices.ContainsFunc(v.Missing, func(m cluster.MissingMember) bool { return m.Name == first }) ||
		slices.ContainsFunc(v.Problems, func(p cluster.Problem) bool { return p.Member == first })
	if named || first == v.Leader || strings.ContainsAny(first, "_.-") {
		return text
	}
	return sentence(text)
}

// urgentProblems returns the incidents that need attention, the most urgent first.
func urgentProblems(v *cluster.View) []cluster.Problem {
	return slices.DeleteFunc(slices.Clone(v.Incidents), func(p cluster.Problem) bool {
		return p.Severity == problem.Info
	})
}

func healthSummary(v *cluster.View) string {
	urgent := len(urgentProblems(v))
	switch {
	case v.Pause:
		return "Maintenance mode is on, so there is no automatic failover."
	case v.Switchover != nil:
		return "A switchover is scheduled for " + formatTime(v.Switchover.At) + "."
	case urgent == 1:
		return "1 problem needs attention."
	case urgent > 1:
		return fmt.Sprintf("%d problems need attention.", urgent)
	case len(v.Members) == 1:
		return "There is no standby to fail over to."
	}
	return "Automatic failover is on, and nothing needs attention."
}

func membersFact(v *cluster.View) fact {
	up, streaming := 0, 0
	for _, m := range v.Members {
		if running(m) {
			up++
		}
		if m.State == stateStreaming {
			streaming++
		}
	}
	return fact{
		Label: "Members", Value: fmt.Sprintf("%d of %d running", up, len(v.Members)+len(v.Missing)),
		Note: fmt.Sprintf("%d streaming", streaming),
	}
}

func replicationFact(v *cluster.View) fact {
	f := fact{Label: "Replication", Value: "Synchronous", Note: syncSummary(v)}
	switch v.Synchronous {
	case "off":
		f.Value, f.Note = "Asynchronous", "commits wait for no standby"
	case "unknown":
		f.Value, f.Note = "Unknown", "the store is unavailable"
	case "quorum":
		f.Value = "Quorum commit"
	}
	return f
}

// syncSummary describes the standbys that a commit waits for.
func syncSummary(v *cluster.View) string {
	count := len(v.SyncStandbys)
	wait := count
	if q := v.QuorumConfig; q != nil && len(q.Sets) > 0 {
		set := q.Sets[len(q.Sets)-1]
		wait, count = set.Wait, len(set.Voters)
	} else if v.Synchronous == "quorum" {
		wait = count - v.Source.Sync.Quorum
	}
	if count == 0 {
		return "no synchronous standby"
	}
	return fmt.Sprintf("commits wait for %d of %d", wait, count)
}

func timelineFact(v *cluster.View) fact {
	f := fact{Label: "Timeline", Value: "Unknown"}
	if m, ok := v.Source.LeadingMember(); ok && m.Timeline != 0 {
		f.Value = strconv.Itoa(int(m.Timeline))
	}
	if v.LeaderLSN != "" {
		f.Note = "WAL at " + v.LeaderLSN
	}
	return f
}

func roleChangeFact(f *frame) fact {
	records := admin.RoleChanges(f.View.Source)
	if f.Stale {
		return fact{Label: "Last role change", Value: "Unknown", Note: "the store is unavailable"}
	}
	if len(records) == 0 {
		return fact{Label: "Last role change", Value: "None recorded"}
	}
	r := records[len(records)-1]
	why, _, _ := strings.Cut(causeText(r), " (") // the history has the requester's address
	why, _, _ = strings.Cut(why, " from ")
	return fact{
		Label: "Last role change", Value: sentence(r.Kind()) + " " + ago(r.Time, f.Now), Href: Path + "/history",
		Note: r.From + " → " + r.To + ", " + why,
	}
}
