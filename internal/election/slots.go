package election

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// Slot is a replication slot of a server; the names are those of the statement that reads it.
type Slot struct {
	Name         string `json:"name"`
	Physical     bool   `json:"physical"`
	Temporary    bool   `json:"temporary"`
	Active       bool   `json:"active"`
	ActivePID    int    `json:"active_pid"`
	RestartLSN   LSN    `json:"restart"`    // zero: nothing reserved
	WALStatus    string `json:"wal_status"` // reserved, extended, unreserved, lost
	Failover     bool   `json:"failover"`   // PostgreSQL 17
	Synced       bool   `json:"synced"`     // PostgreSQL 17
	ConfirmedLSN LSN    `json:"confirmed"`  // what the user of a logical slot has confirmed
	Database     string `json:"database"`   // of a logical slot
	Plugin       string `json:"plugin"`
	// Xmin: it keeps vacuum from removing rows.
	Xmin bool `json:"xmin"`
}

// Position is how far the user of the slot is.
func (s *Slot) Position() LSN {
	if s.Physical {
		return s.RestartLSN
	}
	return s.ConfirmedLSN
}

// inUse says that somebody reads by it, or that PostgreSQL looks after it itself.
func (s *Slot) inUse() bool { return s.Active || s.Temporary || s.Failover || s.Synced }

// WantedSlot is a slot that a server is to have. Database and Plugin are those of a logical one.
type WantedSlot struct {
	Name, Database, Plugin string
	// Permanent: the configuration asks for it. All others are members'.
	Permanent bool
	// Reached is how far its user is, who reads elsewhere. Here the slot is moved on to there. Zero: it reads here, or nobody knows.
	Reached LSN
}

// Logical says that changes are read by it, not log.
func (w *WantedSlot) Logical() bool { return w.Plugin != "" }

func (w *WantedSlot) fits(s *Slot) bool {
	return s.Physical != w.Logical() && (s.Physical || s.Database == w.Database && s.Plugin == w.Plugin)
}

// SlotPattern is an entry of ignore_slots (row H-118): what it gives must all fit.
type SlotPattern struct{ Name, Type, Database, Plugin string }

// Matches says whether the pattern means a slot.
func (p SlotPattern) Matches(s *Slot) bool {
	kind := "logical"
	if s.Physical {
		kind = "physical"
	}
	return cmp.Or(p.Name, s.Name) == s.Name && cmp.Or(p.Type, kind) == kind &&
		cmp.Or(p.Database, s.Database) == s.Database && cmp.Or(p.Plugin, s.Plugin) == s.Plugin
}

// SlotPolicy is what the configuration says of replication slots.
type SlotPolicy struct {
	// KeepFor is how long log is kept for a member that is away (row H-117). Zero: a member has a slot only while it is there, and only where it streams from.
	KeepFor time.Duration
	// Permanent are the slots that are to be there whoever leads.
	Permanent []WantedSlot
	// Ignore are left alone.
	Ignore []SlotPattern
	// Logical: the servers can have logical slots (wal_level).
	Logical bool
	// Synced: PostgreSQL copies the leader's failover slots to standbys (sync_replication_slots).
	Synced bool
}

// Gone is a member whose key is gone, as it was.
type Gone struct {
	Member
	Since Instant
}

// goneAfter is who is gone after a snapshot. A name that makes the same slot is the same member: of those that were there before this agent
// only the slots are known, from its own last life or from the leader. What the leader told before is not learned again: the time of that one may be over.
func goneAfter(gone []Gone, before, after *Cluster, now Instant) []Gone {
	back := func(g Gone) bool {
		return slices.ContainsFunc(after.Members, func(m Member) bool { return SlotName(m.Name) == SlotName(g.Name) })
	}
	if slices.ContainsFunc(gone, back) {
		gone = slices.DeleteFunc(slices.Clone(gone), back) // decisions refer to the one before
	}
	for i := range before.Members {
		if m := &before.Members[i]; after.member(m.Name) == nil {
			gone = append(slices.Clip(gone), Gone{*m, now})
		}
	}
	for _, slot := range after.Status.RetainSlots {
		s := Store{Cluster: *after, Gone: gone}
		if m, _ := s.SlotUser(slot); m == nil && !slices.Contains(before.Status.RetainSlots, slot) {
			gone = append(slices.Clip(gone), Gone{Member{Name: slot}, now})
		}
	}
	return gone
}

// SlotUser is the member whose slot has that name, and since when it is gone; zero: it is there. Nil: the slot is no member's.
func (s *Store) SlotUser(name string) (m *Member, gone Instant) {
	for i := range s.Cluster.Members {
		if m = &s.Cluster.Members[i]; SlotName(m.Name) == name {
			return m, 0
		}
	}
	for i := range s.Gone {
		if g := &s.Gone[i]; SlotName(g.Name) == name {
			return &g.Member, g.Since
		}
	}
	return nil, 0
}

// feeds says that a member streams from here, or will when it is back. One whose source is gone follows the leader (row H-096).
func (v *View) feeds(m *Member) bool {
	from := m.Tags.ReplicateFrom
	return from == v.Self.Name || v.Own.Held() && (from == "" || from == m.Name || v.Store.Cluster.member(from) == nil)
}

// memberSlot is the slot that another member has here: where it streams from, and on each member that may lead, which then has the log
// that the other needs (row H-108).
func (v *View) memberSlot(m *Member, gone Instant) (w WantedSlot, wanted bool) {
	w.Name = SlotName(m.Name)
	switch keep := v.Policy.Slots.KeepFor; {
	case m.Tags.NoStream || gone != 0 && v.Now-gone >= keep:
		return w, false
	case v.feeds(m):
		return w, true
	default:
		w.Reached = max(m.XlogLocation, v.Store.Cluster.Status.position(w.Name)) // without the store only the leader says it
		return w, keep > 0 && (v.Own.Held() || !v.Self.Tags.NoFailover)
	}
}

// wantedSlot is the slot that there should be by a name. A member's counts before one of that name that the configuration asks for (row H-113).
func (v *View) wantedSlot(name string) (w WantedSlot, wanted bool) {
	if name == SlotName(v.Self.Name) {
		return w, false
	}
	if m, gone := v.Store.SlotUser(name); m != nil {
		if w, wanted = v.memberSlot(m, gone); wanted {
			return w, true
		}
	}
	for _, w := range v.Policy.Slots.Permanent {
		if w.Name != name || v.Self.Tags.NoFailover && !v.Own.Held() {
			continue
		}
		if w.Permanent = true; !v.Own.Held() {
			w.Reached = v.Store.Cluster.Status.position(name)
		}
		return w, true
	}
	return w, false
}

func (s *Status) position(slot string) LSN {
	for _, p := range s.Slots {
		if p.Name == slot {
			return p.LSN
		}
	}
	return 0
}

// spoiled says that a physical slot is to be made anew (row H-110): it keeps no log, or it would hold back vacuum for ever, as its user is elsewhere.
// That waits until the user needs no more than a new slot keeps, which is the log from the last checkpoint on. A logical slot is never made anew:
// its user would not notice what it misses.
func (v *View) spoiled(s *Slot, w *WantedSlot) bool {
	return s.Physical && (s.RestartLSN == 0 || s.WALStatus == "lost" || s.Xmin && w.Reached != 0 && w.Reached >= max(s.RestartLSN, v.Local.Redo))
}

// moveTo is how far a slot is moved on whose user reads elsewhere (row H-109). That of the leader stays at the last checkpoint, from which on the log is kept
// anyway: if another leads, the leader of today is rewound, and needs it from there.
func (v *View) moveTo(w *WantedSlot) LSN {
	if w.Name == SlotName(v.Store.Cluster.Leader.Name) {
		return min(w.Reached, v.Local.Redo)
	}
	return w.Reached
}

// SlotChanges is what is to be done about the slots of a server, in this order.
type SlotChanges struct {
	Drop    []string
	Advance []WantedSlot
	Make    []WantedSlot
}

// Nothing says that all slots are as they should be.
func (c *SlotChanges) Nothing() bool { return len(c.Drop)+len(c.Make)+len(c.Advance) == 0 }

func (c SlotChanges) String() string {
	var words []string
	if len(c.Drop) > 0 {
		words = append(words, "drop", strings.Join(c.Drop, " "))
	}
	for i, w := range c.Advance {
		if i == 0 {
			words = append(words, "move")
		}
		words = append(words, w.Name, "to", w.Reached.String())
	}
	for i, w := range c.Make {
		if i == 0 {
			words = append(words, "make")
		}
		words = append(words, w.Name)
	}
	return strings.Join(words, " ")
}

// superseded says that PostgreSQL is to copy a logical slot from the leader, and cannot: this server has one of that name from when it led (row H-112).
// The leader must have said since it leads that it has the slot: else this may be the only one.
func (v *View) superseded(s *Slot) bool {
	st, since := &v.Store.Cluster.Status, v.Store.Cluster.LeaderEpoch.ModRevision
	return v.Policy.Slots.Synced && !v.Own.Held() && s.Failover && !s.Synced && !s.Active && !s.Temporary &&
		st.position(s.Name) != 0 && since != 0 && st.ModRevision > since
}

// SlotChanges says what is to be done about the slots of the own server. Strangers' are left alone, unlike by Patroni (row H-111): what is dropped is a
// member's, or was made because the configuration asked for it. Logical ones are made by a rule of their own.
func (v *View) SlotChanges() (c SlotChanges) {
	for i := range v.Local.Slots {
		s := &v.Local.Slots[i]
		w, wanted := v.wantedSlot(s.Name)
		switch {
		case v.superseded(s) && !v.ignored(s) && !v.Policy.Pause:
			c.Drop = append(c.Drop, s.Name)
		case s.inUse() || v.ignored(s) || wanted && v.taken(s, &w):
		case wanted && w.fits(s) && !v.spoiled(s, &w):
			if w.Reached = v.moveTo(&w); w.Reached > s.Position() {
				c.Advance = append(c.Advance, w)
			}
		case v.Policy.Pause: // nothing is dropped (row H-174)
		case wanted:
			if c.add(v, &w) || slices.Contains(v.Local.SlotsMade, s.Name) { // else nobody would have one
				c.Drop = append(c.Drop, s.Name)
			}
		default:
			if m, _ := v.Store.SlotUser(s.Name); m != nil || slices.Contains(v.Local.SlotsMade, s.Name) {
				c.Drop = append(c.Drop, s.Name)
			}
		}
	}
	for i := range v.Store.Cluster.Members {
		c.lacks(v, SlotName(v.Store.Cluster.Members[i].Name))
	}
	for i := range v.Store.Gone {
		c.lacks(v, SlotName(v.Store.Gone[i].Name))
	}
	for i := range v.Policy.Slots.Permanent {
		c.lacks(v, v.Policy.Slots.Permanent[i].Name)
	}
	slices.SortFunc(c.Make, func(a, b WantedSlot) int { return strings.Compare(a.Name, b.Name) })
	return c
}

// lacks has a slot made that is wanted and not there.
func (c *SlotChanges) lacks(v *View, name string) {
	if v.hasSlot(name) {
		return
	}
	if w, wanted := v.wantedSlot(name); wanted {
		c.add(v, &w)
	}
}

// add has a physical slot made. One that the configuration asks for is made on a standby only when it is known how far its user is: else it would keep
// log for ever.
func (c *SlotChanges) add(v *View, w *WantedSlot) bool {
	if w.Logical() || w.Permanent && !v.Own.Held() && w.Reached == 0 {
		return false
	}
	if !slices.ContainsFunc(c.Make, func(x WantedSlot) bool { return x.Name == w.Name }) {
		c.Make = append(c.Make, *w)
	}
	return true
}

func (v *View) hasSlot(name string) bool {
	return slices.ContainsFunc(v.Local.Slots, func(s Slot) bool { return s.Name == name })
}

func (v *View) ignored(s *Slot) bool {
	return slices.ContainsFunc(v.Policy.Slots.Ignore, func(p SlotPattern) bool { return p.Matches(s) })
}

// taken says that the configuration asks for a slot, and somebody else's of another kind has its name.
func (v *View) taken(s *Slot, w *WantedSlot) bool {
	return w.Permanent && !w.fits(s) && !slices.Contains(v.Local.SlotsMade, s.Name)
}

// SlotsFound are those that the configuration asks for and that somebody else has made here: a Patroni, say. They count as made for it from now
// on, or they would keep log for ever once it asks no more. One that PostgreSQL fails over itself does not need the configuration.
func (v *View) SlotsFound() (names []string) {
	for i := range v.Local.Slots {
		s := &v.Local.Slots[i]
		w, wanted := v.wantedSlot(s.Name)
		if wanted && w.Permanent && w.fits(s) && !s.Temporary && !s.Failover && !v.ignored(s) && !slices.Contains(v.Local.SlotsMade, s.Name) {
			names = append(names, s.Name)
		}
	}
	return names
}

// SlotsTaken are the names of those.
func (v *View) SlotsTaken() (names []string) {
	for i := range v.Local.Slots {
		s := &v.Local.Slots[i]
		if w, wanted := v.wantedSlot(s.Name); wanted && v.taken(s, &w) && !v.ignored(s) {
			names = append(names, s.Name)
		}
	}
	return names
}

// tendsSlots says that the own server is what this member's slots are kept on: a leader's, or a standby that follows one.
func (v *View) tendsSlots() bool {
	return v.Policy.UseSlots && v.Local.SlotsKnown && (v.leadsReady() || v.otherLeads() && v.standby())
}

// slotsAmiss says that slots are to be changed. Those that only have to be moved on wait for the heartbeat.
func slotsAmiss(v *View) bool {
	if !v.tendsSlots() {
		return false
	}
	c := v.SlotChanges()
	return len(c.Drop)+len(c.Make) > 0 || len(c.Advance) > 0 && v.Now-v.Local.SlotsMovedAt >= v.Policy.LoopWait
}

// logicalMissing are the logical slots that a primary is to make. One that the primary before it had is not made anew: its user would not notice
// what it misses.
func logicalMissing(v *View) (out []WantedSlot) {
	if !v.leadsRunning() || !v.tendsSlots() {
		return nil
	}
	for _, w := range v.Policy.Slots.Permanent {
		if w.Logical() && !v.hasSlot(w.Name) && !slices.Contains(v.Local.SlotsMissed, w.Name) {
			if w, wanted := v.wantedSlot(w.Name); wanted && w.Logical() {
				out = append(out, w)
			}
		}
	}
	return out
}

// slotTurn is how long after one standby the next one restarts for a logical slot.
const slotTurn = 10 * time.Second

// slotsDue says that it is this standby's turn to restart for a logical slot.
func slotsDue(v *View) bool {
	turn := Instant(0)
	for i := range v.Store.Cluster.Members {
		if m := &v.Store.Cluster.Members[i]; m.Name < v.Self.Name && m.Name != v.Store.Cluster.Leader.Name && !m.Tags.NoFailover && !m.Tags.NoStream {
			turn += slotTurn
		}
	}
	since := v.Local.SlotsLackSince
	return since != 0 && !v.Policy.Pause && v.Now-since >= turn && v.notYet(JobRestart) == 0
}
