package ui

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

type historyView struct {
	Stale  *notice
	Axis   *axis
	Audit  bool       // the events include the audit trail
	Events []eventRow // newest first
}

type eventRow struct {
	history.Event
	Tone       tone
	Icon       string
	Why, Total string
	Bars       []phaseBar
}

type phaseBar struct{ Name, Duration, X, Width string }

func newHistoryView(f *frame, audit bool) historyView {
	v, log := historyView{Stale: staleNotice(f), Audit: audit}, history.Decode(f.View.Source.Snapshot)
	if !audit {
		log.Changes = nil
		log.Refusals = nil
		log.Unauthenticated = nil
	}
	for _, e := range slices.Backward(log.Events()) {
		v.Events = append(v.Events, newEventRow(e))
	}
	records := log.RoleChanges
	if len(records) == 0 {
		return v
	}
	// Rounding keeps the view unchanged from one frame to the next.
	end := f.Now.Truncate(5 * time.Second).Add(5 * time.Second)
	v.Axis = newAxis("The leader over time", records[0].Time.Add(-end.Sub(records[0].Time)/6), end)
	v.Axis.addSpan(v.Axis.from, records[0].Time, toneIdle, records[0].From, "Leader "+records[0].From)
	for i, r := range records {
		until, spanTone := end, toneInfo
		if i+1 < len(records) {
			until, spanTone = records[i+1].Time, toneIdle
		}
		v.Axis.addSpan(r.Time, until, spanTone, r.To, "Leader "+r.To)
	}
	for _, row := range slices.Backward(v.Events) {
		if r := row.RoleChange; r != nil {
			v.Axis.addMark(r.Time, row.Tone, row.Icon, formatTime(r.Time)+": "+r.Summary())
		}
	}
	return v
}

func newEventRow(e history.Event) eventRow {
	row, r := eventRow{Event: e, Tone: toneOf(e.Severity), Icon: string(toneOf(e.Severity))}, e.RoleChange
	if r == nil {
		return row
	}
	total := r.Phases.Total()
	row.Why, row.Total = causeText(*r), formatDuration(total)
	if r.Cause.Planned() {
		row.Icon = "switch"
	}
	start := 0.0
	for _, p := range r.Phases.List() {
		width := p.Duration.Seconds() / max(total, time.Millisecond).Seconds()
		row.Bars = append(row.Bars, phaseBar{p.Name, formatDuration(p.Duration), percent(start), percent(width)})
		start += width
	}
	return row
}

// causeText returns why the leader changed, such as "leader lost" or "requested by alice".
func causeText(r history.RoleChange) string {
	if r.Requester != "" {
		return "requested by " + r.Requester
	}
	if r.Cause == history.Switchover {
		return "on request"
	}
	return strings.ReplaceAll(string(r.Cause), "_", " ")
}

// reference is the description of a rule or problem code.
type reference struct{ Kind, ID, Explanation, Action string }

func (h *Handler) getRule(w http.ResponseWriter, r *http.Request) {
	for _, rule := range election.Rules() {
		if id := string(rule.ID); id == r.PathValue("id") {
			data := reference{Kind: "Rule", ID: id, Explanation: rule.Doc}
			h.render(w, http.StatusOK, "reference-page", h.newPage(r, "", "Rule "+id, data))
			return
		}
	}
	h.notFound(w, r)
}

func (h *Handler) getProblem(w http.ResponseWriter, r *http.Request) {
	d, ok := h.opts.Codes.Lookup(problem.Code(r.PathValue("code")))
	if !ok {
		h.notFound(w, r)
		return
	}
	data := reference{Kind: "Problem", ID: string(d.Code), Explanation: d.Explanation, Action: d.Action}
	h.render(w, http.StatusOK, "reference-page", h.newPage(r, "", sentence(d.Title), data))
}
