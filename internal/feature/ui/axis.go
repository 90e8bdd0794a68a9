package ui

import (
	"fmt"
	"time"
)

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
