package ui

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/restapi"
)

// A sparkline shows up to trendPeriod, with one sample per sampleInterval.
const (
	sampleInterval = 5 * time.Second
	trendPeriod    = 10 * time.Minute
)

type point struct {
	at    time.Time
	value float64
}

// trend is the recent history of one member. Lag is in bytes, and disk is the used fraction of its fullest volume.
type trend struct{ lag, disk []point }

// trends holds the history of all members. A sample replaces the map and its slices, so frames can share them.
type trends struct {
	byMember map[string]trend
	last     time.Time
}

// sample records the members in v if a sample is due. details is nil while no page is open.
func (t *trends) sample(now time.Time, v *cluster.View, details map[string]restapi.StatusDocument) {
	if now.Sub(t.last) < sampleInterval*9/10 {
		return
	}
	next := map[string]trend{}
	for _, m := range v.Members {
		history := t.byMember[m.Name]
		if lag, ok := lagOf(m); ok {
			history.lag = record(history.lag, point{now, float64(lag)})
		}
		if volume, ok := details[m.Name].Usage.Fullest(); ok {
			history.disk = record(history.disk, point{now, volume.UsedRatio()})
		}
		next[m.Name] = history
	}
	t.byMember, t.last = next, now
}

func record(points []point, p point) []point {
	kept := slices.DeleteFunc(slices.Clone(points), func(old point) bool { return p.at.Sub(old.at) > trendPeriod })
	return append(kept, p)
}

// lagOf returns the WAL, in bytes, that a standby has not replayed.
func lagOf(m cluster.MemberView) (uint64, bool) {
	for _, lag := range []*uint64{m.ReplayLag, m.ReceiveLag} {
		if lag != nil && !m.NotResponding {
			return *lag, true
		}
	}
	return 0, false
}

// sparkline holds SVG point lists for a box of 100 by 30 units.
type sparkline struct{ Line, Area, Label string }

// newSparkline draws the history and the current value. The top of the box is the largest value, but at least floor.
func newSparkline(history []point, current point, floor float64, format func(float64) string) *sparkline {
	points := record(history, current)
	peak := 0.0
	for _, p := range points {
		peak = max(peak, p.value)
	}
	period := max(current.at.Sub(points[0].at), time.Minute)
	left := 0.0
	var line []string
	for i, p := range points {
		x := 100 - 100*current.at.Sub(p.at).Seconds()/period.Seconds()
		if i == 0 {
			left = x
		}
		line = append(line, fmt.Sprintf("%.1f,%.1f", x, 29-28*p.value/max(peak, floor)))
	}
	s := &sparkline{
		Line:  strings.Join(line, " "),
		Label: "Highest in the last " + formatAge(period) + ": " + format(peak),
	}
	s.Area = fmt.Sprintf("%.1f,30 %s 100,30", left, s.Line)
	return s
}
