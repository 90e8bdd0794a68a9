package ui

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/election"
)

type historyView struct {
	Axis   *axis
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

// newHistoryView includes the audit trail if audit is set.
func newHistoryView(f *frame, audit bool) historyView {
	v, log := historyView{}, history.Decode(f.View.Source.Snapshot)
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

// axis is a time axis. Positions are percentages, so the SVG has any width without scaling its text.
type axis struct {
	Description string // for screen readers
	Spans       []axisSpan
	Marks       []axisMark
	Ticks       []axisTick

	from, to time.Time
}

type axisSpan struct {
	X, Width, Center string
	Label, Title     string
	Tone             tone
}

type axisMark struct {
	X, Icon, Title string
	Tone           tone
}

type axisTick struct {
	X, Label, Anchor string
	Minor            bool // hidden on narrow screens
}

func newAxis(description string, from, to time.Time) *axis {
	if to.Sub(from) < time.Minute {
		from = to.Add(-time.Minute)
	}
	a := &axis{Description: description, from: from, to: to}
	layout := "Jan 2"
	switch period := to.Sub(from); {
	case period < 10*time.Minute:
		layout = time.TimeOnly
	case period < 12*time.Hour:
		layout = "15:04"
	case period < 5*24*time.Hour:
		layout = "Jan 2 15:04"
	}
	for i, anchor := range []string{"start", "middle", "middle", "middle"} {
		at := from.Add(to.Sub(from) / 4 * time.Duration(i))
		a.Ticks = append(a.Ticks, axisTick{percent(float64(i) / 4), at.UTC().Format(layout), anchor, i%2 == 1})
	}
	a.Ticks[0].Label += " UTC"
	a.Ticks = append(a.Ticks, axisTick{X: percent(1), Label: "now", Anchor: "end"})
	return a
}

func percent(fraction float64) string { return fmt.Sprintf("%.2f%%", 100*fraction) }

// position returns the place of t as a fraction of the axis. Another member's clock may be ahead of this one's.
func (a *axis) position(t time.Time) float64 {
	return min(1, max(0, t.Sub(a.from).Seconds()/a.to.Sub(a.from).Seconds()))
}

// addSpan adds a period. Its label is shown only if it fits on a phone.
func (a *axis) addSpan(from, to time.Time, t tone, label, title string) {
	const phoneWidth = 300
	left := a.position(from)
	width := max(0.002, a.position(to)-left)
	if float64(len(label)*charWidth+8) > width*phoneWidth {
		label = ""
	}
	a.Spans = append(a.Spans, axisSpan{percent(left), percent(width), percent(left + width/2), label, title, t})
}

func (a *axis) addMark(at time.Time, t tone, icon, title string) {
	a.Marks = append(a.Marks, axisMark{percent(a.position(at)), icon, title, t})
}
