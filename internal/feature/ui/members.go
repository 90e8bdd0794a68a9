package ui

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/restapi"
)

const stateStreaming = "streaming"

// The used fractions of a volume at which the shipped alert rules fire.
const diskWarning, diskCritical = 0.70, 0.85

// member is a registered or missing member, as the views show it.
type member struct {
	cluster.MemberView
	Tone                 tone
	Leader, Sync, Absent bool
	RoleText             string
}

func running(m cluster.MemberView) bool {
	return slices.Contains([]string{"running", stateStreaming, "in archive recovery"}, m.State)
}

// membersOf returns the members of v: the leader, the synchronous standbys, the others, and the missing ones.
func membersOf(v *cluster.View) []member {
	var members []member
	for _, m := range v.Members {
		out := member{
			MemberView: m, Tone: memberTone(v, m), Leader: m.Name == v.Leader, Absent: m.NotResponding,
			Sync:     m.Role == "sync_standby" || m.Role == "quorum_standby",
			RoleText: sentence(strings.ReplaceAll(m.Role, "_", " ")),
		}
		members = append(members, out)
	}
	rank := func(m member) int { return slices.Index([]bool{m.Leader, m.Sync, true}, true) }
	slices.SortStableFunc(members, func(a, b member) int { return rank(a) - rank(b) })
	for _, m := range v.Missing {
		members = append(members, member{
			MemberView: cluster.MemberView{Name: m.Name, Host: m.Host, Port: m.Port, State: m.State()},
			Tone:       toneWarning, Absent: true, RoleText: "No role",
		})
	}
	return members
}

// memberTone returns the tone of the member's most urgent problem.
func memberTone(v *cluster.View, m cluster.MemberView) tone {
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
	if m.Tone == toneWarning && running(m.MemberView) {
		return toneOK
	}
	return m.Tone
}

type membersView struct {
	Stale   *notice
	Members []memberRow
	Slots   []slotRow
}

type memberRow struct {
	member
	Address    string
	PostgreSQL string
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
	restapi.SlotUsage
	Member string
}

func newMembersView(f *frame) membersView {
	v := membersView{Stale: staleNotice(f)}
	for _, m := range membersOf(f.View) {
		details := f.Details[m.Name]
		row := memberRow{member: m, Lag: lagGauge(f, m), Disk: diskGauge(f, m.Name), Notes: memberNotes(f.View, m)}
		row.Address = m.Host
		if m.Port != 0 {
			row.Address = net.JoinHostPort(m.Host, strconv.Itoa(m.Port))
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
	lag, ok := lagOf(m.MemberView)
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
