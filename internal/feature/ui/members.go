package ui

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/problem"
)

const stateStreaming = "streaming"

// The used fractions of a volume at which the shipped alert rules fire.
const diskWarning, diskCritical = 0.70, 0.85

// member is a registered or missing member, as the views show it.
type member struct {
	api.MemberStatus
	Tone                 tone
	Leader, Sync, Absent bool
	RoleText             string
}

func running(m api.MemberStatus) bool {
	return slices.Contains([]string{"running", stateStreaming, "in archive recovery"}, m.State)
}

// membersOf returns the members of v: the leader, the synchronous standbys, the others, and the missing ones.
func membersOf(v *cluster.View) []member {
	var members []member
	for _, m := range v.Members {
		out := member{
			MemberStatus: m, Tone: memberTone(v, m), Leader: m.Name == v.Leader, Absent: m.NotResponding,
			Sync:     m.Role == "sync_standby" || m.Role == "quorum_standby",
			RoleText: sentence(strings.ReplaceAll(m.Role, "_", " ")),
		}
		members = append(members, out)
	}
	rank := func(m member) int { return slices.Index([]bool{m.Leader, m.Sync, true}, true) }
	slices.SortStableFunc(members, func(a, b member) int { return rank(a) - rank(b) })
	for _, m := range v.Missing {
		members = append(members, member{
			MemberStatus: api.MemberStatus{Name: m.Name, Host: m.Host, Port: m.Port, State: m.State()},
			Tone:         toneWarning, Absent: true, RoleText: "No role",
		})
	}
	return members
}

// memberTone returns the tone of the member's most urgent problem.
func memberTone(v *cluster.View, m api.MemberStatus) tone {
	worst := problem.Info
	for _, p := range v.Problems {
		if v.Subject(p) == m.Name && p.Severity.Rank() < worst.Rank() {
			worst = p.Severity
		}
	}
	if worst == problem.Info && running(m) {
		return toneOK
	}
	return toneOf(worst)
}

// StateTone returns the tone of the state alone. A running member's warnings are listed next to it.
func (m member) StateTone() tone {
	if m.Tone == toneWarning && running(m.MemberStatus) {
		return toneOK
	}
	return m.Tone
}

type membersView struct {
	Members []memberRow
	Slots   []slotRow
}

type memberRow struct {
	member
	Address    string
	PostgreSQL string
	TagList    []string
	Lag, Disk  gauge
	Job        *progress
	Notes      []notice
}

// gauge is a current value with its recent history. Tone is empty unless the value needs attention.
type gauge struct {
	Value, Note string
	Tone        tone
	Spark       *sparkline
}

// progress describes running work. Total is zero if it is unknown.
type progress struct {
	Text, Note  string
	Done, Total int64
}

type slotRow struct {
	api.SlotUsage
	Member string
}

func newMembersView(f *frame) membersView {
	var v membersView
	for _, m := range membersOf(f.View) {
		details := f.Details[m.Name]
		row := memberRow{member: m, Lag: lagGauge(f, m), Disk: diskGauge(f, m.Name), Notes: memberNotes(f.View, m)}
		row.Address = m.Host
		if m.Port != 0 {
			row.Address = net.JoinHostPort(m.Host, strconv.Itoa(m.Port))
		}
		for _, name := range slices.Sorted(maps.Keys(m.Tags)) {
			row.TagList = append(row.TagList, name+": "+formatValue(m.Tags[name]))
		}
		if n := details.ServerVersion; n != 0 {
			row.PostgreSQL = fmt.Sprintf("%d.%d", n/10000, n%10000)
		}
		if j := details.Pgha.Job; j.Kind != "" {
			row.Job = byteProgress(sentence(strings.TrimSpace(string(j.Kind)+" "+j.Detail)), j.Done, j.Total, j.Rate)
		}
		if details.Usage != nil {
			for _, slot := range details.Usage.Slots {
				v.Slots = append(v.Slots, slotRow{slot, m.Name})
			}
		}
		v.Members = append(v.Members, row)
	}
	return v
}

// byteProgress describes work that is measured in bytes. rate is in bytes per second, or zero.
func byteProgress(text string, done, total int64, rate float64) *progress {
	p := &progress{Text: text, Done: done, Total: total}
	if total > 0 {
		p.Note = formatBytes(uint64(done)) + " of " + formatBytes(uint64(total))
	}
	if total > done && rate > 0 {
		left := time.Duration(float64(total-done) / rate * float64(time.Second))
		p.Note += ", " + formatBytes(uint64(rate)) + "/s, " + formatAge(left) + " left"
	}
	return p
}

func lagGauge(f *frame, m member) gauge {
	lag, ok := lagOf(m.MemberStatus)
	if !ok {
		return gauge{}
	}
	format := func(n float64) string { return formatBytes(uint64(n)) }
	const floor = 1 << 20 // a few bytes of lag should not look like a peak
	g := gauge{
		Value: formatBytes(lag),
		Spark: newSparkline(f.Trends[m.Name].lag, point{f.Now, float64(lag)}, floor, format),
	}
	if u := f.Details[m.Name].Usage; u != nil && u.Lag != nil && u.Lag.Seconds >= 1 {
		g.Note = formatAge(time.Duration(u.Lag.Seconds*float64(time.Second))) + " behind"
	}
	return g
}

func diskGauge(f *frame, name string) gauge {
	volume, ok := f.Details[name].Usage.Fullest()
	if !ok {
		return gauge{}
	}
	used := volume.UsedRatio()
	format := func(ratio float64) string { return fmt.Sprintf("%.0f%%", 100*ratio) }
	g := gauge{
		Value: format(used), Note: formatBytes(uint64(volume.FreeBytes)) + " free",
		Spark: newSparkline(f.Trends[name].disk, point{f.Now, used}, 1, format),
	}
	switch {
	case used >= diskCritical:
		g.Tone = toneCritical
	case used >= diskWarning:
		g.Tone = toneWarning
	}
	return g
}

// memberNotes returns the member's problems, which include a pending restart, and its scheduled restart.
func memberNotes(v *cluster.View, m member) []notice {
	var notes []notice
	for _, p := range v.Problems {
		if v.Subject(p) == m.Name {
			notes = append(notes, notice{Tone: toneOf(p.Severity), Text: unlessNamed(v, p.Summary)})
		}
	}
	if r := m.ScheduledRestart; r != nil {
		notes = append(notes, notice{Tone: toneInfo, Text: "A restart is scheduled for " + r.Schedule})
	}
	return notes
}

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
func (t *trends) sample(now time.Time, v *cluster.View, details map[string]api.StatusDocument) {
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
func lagOf(m api.MemberStatus) (uint64, bool) {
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
