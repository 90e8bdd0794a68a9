package ui

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// diagram is the topology, laid out in SVG units. The page has a wide and a tall one, and CSS shows the one that fits.
type diagram struct {
	Class         string
	Width, Height int
	Description   string // for screen readers
	Store         storeBox
	Set           *syncSet
	Nodes         []node
	Edges         []edge
}

type box struct{ X, Y, W, H int }

func (b box) middle() int { return b.Y + b.H/2 }

type node struct {
	box
	Class, Name, FullName, Role, State string
	Tone                               tone
}

type edge struct {
	Class, Path string
	Label       string
	Pill        box // around the label
}

type storeBox struct {
	box
	Name, Summary string
	Members       []storeMember
}

type storeMember struct {
	Y    int // relative to the box
	Name string
	Tone tone
}

// syncSet is the area behind the synchronous standbys.
type syncSet struct {
	box
	Label string
}

const (
	nodeHeight  = 56
	indent      = 28 // of a cascading standby
	labelGap    = 36 // above a node whose edge has its label there
	setPadding  = 10
	setCaption  = 26
	storeHeader = 54
	storeLine   = 22
	// charWidth is a generous average width of a character of 12 units.
	charWidth = 7
	// nameWidth is the same for the name of a member.
	nameWidth = 10
)

// standby is a member in the replication tree. upstream is the index of the standby that it follows, or -1.
type standby struct {
	member
	upstream, depth int
	orphaned        bool // its source does not respond, so its published state is out of date
}

// replicationTree returns the leader, if there is one, and the other members in depth-first order.
func replicationTree(members []member) (leader *member, standbys []standby) {
	placed := map[string]bool{}
	var place func(m member, upstream, depth int)
	place = func(m member, upstream, depth int) {
		if placed[m.Name] {
			return
		}
		placed[m.Name] = true
		orphaned := upstream >= 0 && standbys[upstream].Absent || upstream < 0 && (leader == nil || leader.Absent)
		standbys = append(standbys, standby{m, upstream, depth, orphaned})
		index := len(standbys) - 1
		for _, other := range members {
			if other.Upstream == m.Name && !other.Sync {
				place(other, index, depth+1)
			}
		}
	}
	if len(members) > 0 && members[0].Leader {
		leader, placed[members[0].Name] = &members[0], true
	}
	for _, m := range members {
		cascading := slices.ContainsFunc(members, func(u member) bool { return u.Name == m.Upstream && !u.Leader })
		if !cascading || m.Sync {
			place(m, -1, 0)
		}
	}
	for _, m := range members { // standbys that name each other as their upstream
		place(m, -1, 0)
	}
	return leader, standbys
}

func newNode(m member, b box) node {
	state := m.State // the details of these two do not fit
	if m.NotResponding {
		state = "not responding"
	} else if m.Absent {
		state = "missing"
	}
	n := node{
		box: b, Class: string(m.Tone), Tone: m.Tone, FullName: m.Name, Name: shorten(m.Name, (b.W-52)/nameWidth),
		State: shorten(state, (b.W-48)/charWidth),
	}
	if role := strings.ToLower(m.RoleText); m.Role != "" && (len(role)+len(n.State)+3)*6 <= b.W-52 {
		n.Role = role
	}
	if m.Leader {
		n.Class += " leader"
	}
	if m.Absent {
		n.Class += " absent"
	}
	return n
}

func leaderNode(f *frame, leader *member, b box) node {
	if leader != nil {
		return newNode(*leader, b)
	}
	n := node{box: b, Class: "critical absent", Tone: toneCritical, Name: "No leader", State: "no writes"}
	if name := f.View.Leader; name != "" {
		n.Name = shorten(name, 14)
		n.FullName = name
		n.State = "not registered"
	}
	return n
}

// newEdge returns the edge to a standby. Its label is centered on x and y.
func newEdge(s standby, path string, x, y int) edge {
	e := edge{Path: path}
	lag, known := lagOf(s.MemberStatus)
	switch {
	case s.State != stateStreaming, s.orphaned:
		e.Class = "broken idle"
	case s.Sync:
		e.Class = "sync"
	}
	if known && running(s.MemberStatus) {
		e.Label = "lag " + formatBytes(lag)
		width := len(e.Label)*6 + 18
		e.Pill = box{x - width/2, y - 10, width, 20}
	}
	return e
}

// elbow returns an edge that descends at x from the bottom of a node and enters another from the left.
func elbow(s standby, x int, from, to box) edge {
	path := fmt.Sprintf("M%d %dV%dq0 8 8 8H%d", x, from.Y+from.H, to.middle()-8, to.X)
	e := newEdge(s, path, 0, to.Y-14)
	e.Pill.X = to.X
	return e
}

func newStoreBox(f *frame, x, width int) storeBox {
	s := storeBox{box: box{x, 0, width, storeHeader + 4}, Name: "Store", Summary: "reachable"}
	if len(f.View.Etcd) > 0 {
		s.Name = "etcd"
	}
	healthy := 0
	for i, m := range f.View.Etcd {
		line := storeMember{Y: storeHeader + i*storeLine, Name: cmp.Or(m.Name, m.Endpoint), Tone: toneCritical}
		line.Name = shorten(line.Name, (width-44)/charWidth)
		if m.Healthy {
			line.Tone, healthy = toneOK, healthy+1
		}
		s.Members = append(s.Members, line)
		s.H, s.Summary = line.Y+storeLine+6, fmt.Sprintf("%d of %d healthy", healthy, i+1)
	}
	if f.Stale {
		s.Summary = "unreachable"
	}
	return s
}

func leaseEdge(f *frame, path string) edge {
	if f.Stale || f.View.Leader == "" {
		return edge{Class: "broken critical", Path: path}
	}
	return edge{Path: path}
}

// stack places the standbys below each other in the column that begins at top, and returns its end. gap is the space
// above a standby that follows the leader.
func (d *diagram) stack(f *frame, standbys []standby, top box, gap int) (boxes []box, bottom int) {
	last := -1 // the last row in the synchronous set
	for i, s := range standbys {
		if s.Sync {
			last = i
		}
	}
	y := top.Y
	if last >= 0 {
		y += setPadding
	}
	for i, s := range standbys {
		switch {
		case s.depth > 0:
			y += labelGap
		case i > 0 || gap == labelGap:
			y += gap
		}
		shift := min(s.depth, 2) * indent
		b := box{top.X + shift, y, top.W - shift, nodeHeight}
		boxes = append(boxes, b)
		d.Nodes = append(d.Nodes, newNode(s.member, b))
		y = y + nodeHeight
		if s.depth > 0 {
			from := boxes[s.upstream]
			d.Edges = append(d.Edges, elbow(s, b.X-indent/2, from, b))
		}
		if i == last {
			y += setPadding + setCaption - 6
			d.Set = &syncSet{
				box{top.X - setPadding, top.Y, top.W + 2*setPadding, y - top.Y},
				sentence(syncSummary(f.View)),
			}
		}
	}
	return boxes, y
}

// wideDiagram has the store, the leader and the standbys from left to right.
func wideDiagram(f *frame) diagram {
	members := membersOf(f.View)
	leader, standbys := replicationTree(members)
	d := diagram{Class: "wide", Width: 756, Description: describe(f, members)}
	d.Store = newStoreBox(f, 0, 132)
	column := box{X: 526, W: 220}
	_, height := (&diagram{}).stack(f, standbys, column, 12)
	d.Height = max(height, d.Store.H, 200) + 16
	column.Y, d.Store.Y = (d.Height-height)/2, (d.Height-d.Store.H)/2
	from := box{176, (d.Height - nodeHeight) / 2, 184, nodeHeight}
	if len(standbys) == 0 {
		d.Store.X, from.X = 180, 392
	}
	boxes, _ := d.stack(f, standbys, column, 12)
	d.Nodes = append(d.Nodes, leaderNode(f, leader, from))
	d.Edges = append(d.Edges, leaseEdge(f, fmt.Sprintf("M%d %dH%d", d.Store.X+d.Store.W, from.middle(), from.X)))
	for i, s := range standbys {
		if x, y := from.X+from.W, boxes[i].middle(); s.depth == 0 {
			path := fmt.Sprintf("M%d %dC%d %d %d %d %d %dH%d",
				x, from.middle(), x+40, from.middle(), x+24, y, x+64, y, column.X)
			d.Edges = append(d.Edges, newEdge(s, path, x+108, y))
		}
	}
	return d
}

// tallDiagram has the same from top to bottom, for phones.
func tallDiagram(f *frame) diagram {
	members := membersOf(f.View)
	leader, standbys := replicationTree(members)
	d := diagram{Class: "tall", Width: 302, Description: describe(f, members)}
	d.Store = newStoreBox(f, 1, 300)
	from := box{1, d.Store.H + 22, 300, nodeHeight}
	d.Nodes = append(d.Nodes, leaderNode(f, leader, from))
	d.Edges = append(d.Edges, leaseEdge(f, fmt.Sprintf("M23 %dV%d", d.Store.H, from.Y)))
	column := box{X: 48, Y: from.Y + from.H, W: 243}
	if slices.ContainsFunc(standbys, func(s standby) bool { return s.Sync }) {
		column.Y += 12
	}
	boxes, bottom := d.stack(f, standbys, column, labelGap)
	for i, s := range standbys {
		if s.depth == 0 {
			d.Edges = append(d.Edges, elbow(s, 23, from, boxes[i]))
		}
	}
	slices.Reverse(d.Edges) // the edges share their upper part, where the synchronous ones should be on top
	d.Height = bottom + 2
	return d
}

func describe(f *frame, members []member) string {
	parts := []string{"Replication topology"}
	for _, m := range members {
		text := fmt.Sprintf("%s: %s, %s", m.Name, m.RoleText, m.State)
		if lag, ok := lagOf(m.MemberStatus); ok {
			text += ", lag " + formatBytes(lag)
		}
		parts = append(parts, text)
	}
	if len(f.View.Etcd) > 0 {
		parts = append(parts, "etcd: "+f.View.EtcdSummary())
	}
	return strings.Join(parts, ". ")
}
