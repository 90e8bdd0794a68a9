package ui

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/rolechange"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

type historyView struct {
	Stale         *notice
	Axis          *axis
	Changes       []changeRow               // newest first
	Interruptions []rolechange.Interruption // newest first
	Unprotected   []rolechange.Unprotected  // newest first
}

type changeRow struct {
	rolechange.Record
	Tone       tone
	Icon       string
	Why, Total string
	Bars       []phaseBar
}

type phaseBar struct{ Name, Duration, X, Width string }

func newHistoryView(f *frame) historyView {
	v := historyView{Stale: staleNotice(f), Interruptions: rolechange.DecodeInterruptions(f.View.Source.Snapshot)}
	slices.Reverse(v.Interruptions)
	v.Unprotected = rolechange.DecodeUnprotected(f.View.Source.Snapshot)
	slices.Reverse(v.Unprotected)
	records := admin.RoleChanges(f.View.Source)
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
		row := newChangeRow(r)
		v.Axis.addSpan(r.Time, until, spanTone, r.To, "Leader "+r.To)
		v.Axis.addMark(r.Time, row.Tone, row.Icon, formatTime(r.Time)+": "+r.Summary())
		v.Changes = append(v.Changes, row)
	}
	slices.Reverse(v.Changes)
	return v
}

func newChangeRow(r rolechange.Record) changeRow {
	total := r.Phases.Total()
	row := changeRow{Record: r, Tone: toneWarning, Icon: "warning", Why: causeText(r), Total: formatDuration(total)}
	if r.Cause.Planned() {
		row.Tone, row.Icon = toneInfo, "switch"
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
func causeText(r rolechange.Record) string {
	if r.Requester != "" {
		return "requested by " + r.Requester
	}
	if r.Cause == rolechange.Switchover {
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
