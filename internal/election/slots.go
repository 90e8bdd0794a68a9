package election

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// leftToPostgres reports whether PostgreSQL manages the slot. A failover slot is pgha's only if pgha created or copied
// it, and either PostgreSQL does not synchronize slots or the slot has yet to be handed to that synchronization.
func (v *View) leftToPostgres(s *pgstate.Slot) bool {
	own := (!v.Policy.Slots.Synced || v.Policy.Slots.KeepAll) && v.Local.OwnsSlot(s.Name)
	synced := s.Synced && !(own && v.LeaderLease.Held()) // a slot keeps that mark after a promotion
	return s.Temporary || synced || s.Failover && !own
}

// SlotPattern is an entry of ignore_slots (row H-118). All non-empty fields must match.
type SlotPattern struct{ Name, Type, Database, Plugin string }

// Matches reports whether the pattern matches s.
func (p SlotPattern) Matches(s *pgstate.Slot) bool {
	kind := "logical"
	if s.Physical {
		kind = "physical"
	}
	return cmp.Or(p.Name, s.Name) == s.Name && cmp.Or(p.Type, kind) == kind &&
		cmp.Or(p.Database, s.Database) == s.Database && cmp.Or(p.Plugin, s.Plugin) == s.Plugin
}

// SlotPolicy is the configuration of replication slots.
type SlotPolicy struct {
	// KeepFor is how long WAL is retained for an absent member (row H-117). If it is zero, a member has a slot only
	// while it is present and only on its upstream.
	KeepFor time.Duration
	// Permanent lists the slots that must exist on every leader.
	Permanent []pgstate.WantedSlot
	// Ignore lists the slots that pgha does not touch.
	Ignore []SlotPattern
	// KeepAll is true if standbys copy every lasting logical slot of the leader (pgha.keep_slots).
	KeepAll bool
	// Logical is true if the server allows logical slots.
	Logical bool
	// Synced is true if PostgreSQL synchronizes the leader's failover slots to standbys (sync_replication_slots).
	Synced bool
}

// DepartedMember is the last state of a member whose key has been deleted.
type DepartedMember struct {
	Member
	Since Instant
}

// departedAfter updates the list of departed members from one snapshot to the next. Names that map to the same slot
// count as one member, because members that left before this agent started are known only by their slots, from the
// previous agent process or from the leader. Slots that the leader had already published are not added again, because
// their retention may have ended.
func departedAfter(departed []DepartedMember, before, after *Cluster, now Instant) []DepartedMember {
	returned := func(g DepartedMember) bool {
		return slices.ContainsFunc(after.Members, func(m Member) bool { return pgstate.SlotName(m.Name) == pgstate.SlotName(g.Name) })
	}
	if slices.ContainsFunc(departed, returned) {
		// clone it, because decisions still refer to the old slice
		departed = slices.DeleteFunc(slices.Clone(departed), returned)
	}
	for i := range before.Members {
		if m := &before.Members[i]; after.member(m.Name) == nil {
			departed = append(slices.Clip(departed), DepartedMember{*m, now})
		}
	}
	for _, slot := range after.Status.RetainSlots {
		s := Store{Cluster: *after, Departed: departed}
		if m, _ := s.SlotUser(slot); m == nil && !slices.Contains(before.Status.RetainSlots, slot) {
			departed = append(slices.Clip(departed), DepartedMember{Member{Name: slot}, now})
		}
	}
	return departed
}

// SlotUser returns the member that owns the named slot and the time of its departure, which is zero if it is present. m
// is nil if the slot belongs to no member.
func (s *Store) SlotUser(name string) (m *Member, departed Instant) {
	for i := range s.Cluster.Members {
		m = &s.Cluster.Members[i]
		if pgstate.SlotName(m.Name) == name {
			return m, 0
		}
	}
	for i := range s.Departed {
		if g := &s.Departed[i]; pgstate.SlotName(g.Name) == name {
			return &g.Member, g.Since
		}
	}
	return nil, 0
}

// feeds reports whether m streams from this server, or will when it returns. A member whose upstream is absent follows
// the leader (row H-096), and so does a switchover candidate.
func (v *View) feeds(m *Member) bool {
	c, from := &v.Store.Cluster, m.Tags.ReplicateFrom
	if cmp.Or(m.Upstream, from) == v.Self.Name {
		return true
	}
	if !v.LeaderLease.Held() {
		return false
	}
	tagUnusable := from == "" || from == m.Name || c.member(from) == nil
	isCandidate := c.Failover.Candidate == m.Name && v.untilScheduled() <= 0
	return tagUnusable || from == v.Self.Name || isCandidate
}

// memberSlot returns the slot that another member needs on this server. A member has a slot on its upstream and on
// every member that may lead, so that a new leader has the WAL that it needs (row H-108).
func (v *View) memberSlot(m *Member, departed Instant) (w pgstate.WantedSlot, wanted bool) {
	w.Name = pgstate.SlotName(m.Name)
	switch keep := v.Policy.Slots.KeepFor; {
	case m.Tags.NoStream || departed != 0 && v.Now-departed >= keep:
		return w, false
	case m.State == StateKept: // it may wait for weeks, and cannot use this WAL
		return w, false
	case v.feeds(m):
		return w, true
	default:
		w.Reached = max(
			m.XlogLocation,
			v.Store.Cluster.Status.position(w.Name),
		) // without its member key, only the leader reports its position
		mayLead := v.LeaderLease.Held() || !v.Self.Tags.NoFailover
		return w, keep > 0 && mayLead || m.Tags.ReplicateFrom == v.Self.Name
	}
}

// wantedSlot returns the slot that should exist under the given name. A member's slot takes precedence over a
// configured slot of the same name (row H-113).
func (v *View) wantedSlot(name string) (w pgstate.WantedSlot, wanted bool) {
	if name == v.ArchiveSlotName() {
		return v.wantedArchiveSlot()
	}
	if m, departed := v.Store.SlotUser(name); m != nil {
		w, wanted = v.memberSlot(m, departed)
		if wanted {
			return w, true
		}
	}
	for _, w := range v.Policy.Slots.Permanent {
		if w.Name != name || v.Self.Tags.NoFailover && !v.LeaderLease.Held() {
			continue
		}
		w.Permanent = true
		if !v.LeaderLease.Held() {
			w.Reached = v.Store.Cluster.Status.position(name)
		}
		return w, true
	}
	return w, false
}

func (s *Status) position(slot string) pgstate.LSN {
	for _, p := range s.Slots {
		if p.Name == slot {
			return p.LSN
		}
	}
	return 0
}

// mustRecreate reports whether a physical slot must be recreated (row H-110): it retains no WAL, or it would hold back
// vacuum indefinitely because its consumer reads elsewhere. Recreation waits until the consumer needs no more than a
// new slot retains, which is the WAL since the last checkpoint. A logical slot is never recreated, because its consumer
// would not notice the gap.
func (v *View) mustRecreate(s *pgstate.Slot, w *pgstate.WantedSlot) bool {
	retainsNoWAL := s.RestartLSN == 0 || s.Lost()
	staleXmin := s.Xmin && w.Reached != 0 && w.Reached >= max(s.RestartLSN, v.Local.Redo)
	return s.Physical && (retainsNoWAL || staleXmin)
}

// advanceTarget returns the position to which a slot is advanced when its consumer reads elsewhere (row H-109). The
// leader's slot stays at the last checkpoint, from which WAL is retained anyway: after a failover the current leader is
// rewound and needs WAL from there.
func (v *View) advanceTarget(w *pgstate.WantedSlot) pgstate.LSN {
	if w.Logical() {
		return v.copyTarget(w.Reached)
	}
	if w.Name == pgstate.SlotName(v.Store.Cluster.Leader.Name) {
		return min(w.Reached, v.Local.Redo)
	}
	return w.Reached
}

// superseded reports whether a logical slot left from this server's time as leader prevents PostgreSQL from
// synchronizing the leader's slot of the same name (row H-112). The leader must have published the slot in its current
// epoch; otherwise the local slot may be the only one. If all slots are kept, a restart converts the slot instead.
func (v *View) superseded(s *pgstate.Slot) bool {
	st, since := &v.Store.Cluster.Status, v.Store.Cluster.LeaderEpoch.ModRevision
	synchronizes := v.Policy.Slots.Synced && !v.Policy.Slots.KeepAll && !v.LeaderLease.Held()
	idle := !s.Active && !s.Temporary
	leftover := s.Failover && !s.Synced && idle
	onLeader := st.position(s.Name) != 0 && since != 0 && st.ModRevision > since
	return synchronizes && leftover && onLeader
}

// SlotChanges returns the changes that the local server's slots need. Unlike Patroni, pgha does not drop unmanaged
// slots (row H-111): it drops only member slots, slots that were created for the configuration, and a standby's
// copies. Logical slots are created by a separate rule.
func (v *View) SlotChanges() (c pgstate.SlotChanges) {
	for i := range v.Local.Slots {
		s := &v.Local.Slots[i]
		w, wanted := v.wantedSlot(s.Name)
		switch {
		case v.superseded(s) && !v.ignored(s) && !v.Policy.Pause:
			c.Drop = append(c.Drop, s.Name)
		case v.undeclaredCopy(s):
			v.reconcileCopy(&c, s)
		case s.Active || v.leftToPostgres(s) || v.ignored(s) || wanted && v.conflicts(s, &w):
		case wanted && w.Logical() && w.Fits(s) && s.Lost():
			v.dropLostCopy(&c, &w)
		case wanted && w.Fits(s) && !v.mustRecreate(s, &w):
			w.Reached = v.advanceTarget(&w)
			if w.Reached > s.Position() {
				c.Advance = append(c.Advance, w)
			}
		case v.Policy.Pause: // no slot is dropped while paused (row H-174)
		case wanted:
			if v.addSlot(&c, &w) || slices.Contains(v.Local.SlotsCreated, s.Name) { // otherwise no slot would remain
				c.Drop = append(c.Drop, s.Name)
			}
		default:
			if m, _ := v.Store.SlotUser(s.Name); m != nil || slices.Contains(v.Local.SlotsCreated, s.Name) {
				c.Drop = append(c.Drop, s.Name)
			}
		}
	}
	for i := range v.Store.Cluster.Members {
		v.addMissingSlot(&c, pgstate.SlotName(v.Store.Cluster.Members[i].Name))
	}
	for i := range v.Store.Departed {
		v.addMissingSlot(&c, pgstate.SlotName(v.Store.Departed[i].Name))
	}
	for i := range v.Policy.Slots.Permanent {
		v.addMissingSlot(&c, v.Policy.Slots.Permanent[i].Name)
	}
	slices.SortFunc(c.Create, func(a, b pgstate.WantedSlot) int { return strings.Compare(a.Name, b.Name) })
	return c
}

// dropLostCopy drops a standby's invalidated copy of a logical slot if the leader has a valid slot. Rule
// member.copy_slots then replaces it.
func (v *View) dropLostCopy(c *pgstate.SlotChanges, w *pgstate.WantedSlot) {
	if w.Reached != 0 && !v.Policy.Pause && slices.Contains(v.Local.SlotsCreated, w.Name) {
		c.Drop = append(c.Drop, w.Name)
	}
}

// addMissingSlot schedules the creation of the named slot if it is wanted and absent.
func (v *View) addMissingSlot(c *pgstate.SlotChanges, name string) {
	if v.hasSlot(name) {
		return
	}
	if w, wanted := v.wantedSlot(name); wanted {
		v.addSlot(c, &w)
	}
}

// addSlot schedules the creation of a physical slot and reports whether it did. A permanent slot is created on a standby
// only when its consumer's position is known; otherwise it would retain WAL indefinitely.
func (v *View) addSlot(c *pgstate.SlotChanges, w *pgstate.WantedSlot) bool {
	awaitsLeader := w.Permanent && !v.LeaderLease.Held() && w.Reached == 0
	if w.Logical() || awaitsLeader {
		return false
	}
	if !slices.ContainsFunc(c.Create, func(x pgstate.WantedSlot) bool { return x.Name == w.Name }) {
		c.Create = append(c.Create, *w)
	}
	return true
}

func (v *View) hasSlot(name string) bool {
	return slices.ContainsFunc(v.Local.Slots, func(s pgstate.Slot) bool { return s.Name == name })
}

func (v *View) ignored(s *pgstate.Slot) bool { return v.Policy.Slots.Ignores(s) }

// conflicts reports whether an unmanaged slot of another kind has the name of a configured slot.
func (v *View) conflicts(s *pgstate.Slot, w *pgstate.WantedSlot) bool {
	return w.Permanent && !w.Fits(s) && !slices.Contains(v.Local.SlotsCreated, s.Name)
}

// SlotsToAdopt returns the configured slots that another program, such as Patroni, created on this server. They are
// managed from now on; otherwise they would retain WAL indefinitely after their removal from the configuration.
// Slots that PostgreSQL synchronizes at the user's request are excluded, because it maintains them without the
// configuration.
func (v *View) SlotsToAdopt() (names []string) {
	for i := range v.Local.Slots {
		s := &v.Local.Slots[i]
		w, wanted := v.wantedSlot(s.Name)
		configured := wanted && w.Permanent && w.Fits(s)
		synced := (s.Synced || s.Failover && v.Policy.Slots.Synced) && !v.Policy.Slots.KeepAll
		unmanaged := s.Temporary || synced || v.ignored(s)
		if configured && !unmanaged && !slices.Contains(v.Local.SlotsCreated, s.Name) {
			names = append(names, s.Name)
		}
	}
	return names
}

// SlotConflicts returns the names of configured slots that conflict with unmanaged ones.
func (v *View) SlotConflicts() (names []string) {
	for i := range v.Local.Slots {
		s := &v.Local.Slots[i]
		if w, wanted := v.wantedSlot(s.Name); wanted && v.conflicts(s, &w) && !v.ignored(s) {
			names = append(names, s.Name)
		}
	}
	return names
}

// managesSlots reports whether this member manages slots on its server, which must be the leader's or a standby that
// follows a leader.
func (v *View) managesSlots() bool {
	settled := v.leadsReady() || v.runningFollower()
	return v.Policy.UseSlots && v.Local.SlotsKnown && settled
}

// slotsNeedChange reports whether any slot must be changed. Slots that only need advancing wait for the next loop_wait.
func slotsNeedChange(v *View) bool {
	if !v.managesSlots() {
		return false
	}
	c := v.SlotChanges()
	return len(c.Drop)+len(c.Create) > 0 || len(c.Advance) > 0 && v.Now-v.Local.SlotsAdvancedAt >= v.Policy.LoopWait
}

// logicalMissing returns the logical slots that a primary must create. A slot that the previous primary had is not
// recreated, because its consumer would not notice the gap.
func logicalMissing(v *View) (out []pgstate.WantedSlot) {
	if !v.leadsRunning() || !v.managesSlots() {
		return nil
	}
	for _, w := range v.Policy.Slots.Permanent {
		if w.Logical() && !v.hasSlot(w.Name) && !slices.Contains(v.Local.SlotsMissed, w.Name) {
			if w, wanted := v.wantedSlot(w.Name); wanted && w.Logical() {
				w.Failover = onlyPghaMembers(v) // Patroni does not maintain copies of such a slot (row H-112)
				out = append(out, w)
			}
		}
	}
	return out
}

// UnprotectedSlots returns the logical slots whose consumers can receive commits that a failover discards.
func (v *View) UnprotectedSlots() (names []string) {
	waits := v.Policy.UseSlots && v.Policy.Sync.Mode != SyncOff
	for i := range v.Local.Slots {
		if s := &v.Local.Slots[i]; !s.Physical && !s.Temporary && !s.Lost() && !(s.Failover && waits) {
			names = append(names, s.Name)
		}
	}
	return names
}
