package server

import (
	"fmt"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/member"
	"github.com/pgha/pgha/internal/postgres"
)

// Guests are slots that are no member's: a subscriber's, a backup tool's. The agent makes and drops only those that the configuration
// asks for, so it says what becomes of the others.
const (
	// guestKeeps is how much log a slot that nobody uses may hold back before that is told.
	guestKeeps = 1 << 30
	// slotFresh is how long after its copying a logical slot may not be safe to read by (row H-115): until the primary has heard what it needs, and the
	// slot has moved past what was removed before that.
	slotFresh = time.Minute
)

// noteFresh forgets the slots that were copied here once they are safe to read by. Callers hold the facts.
func (f *Facts) noteFresh(v *election.View) {
	if !v.Own.Held() && v.Now-f.slots.fresh.At >= slotFresh {
		f.slots.fresh.Names = nil
	}
}

// unused says that nobody uses a slot, and that it holds back much log. Callers hold the facts.
func (f *Facts) unused(s *postgres.Slot) bool {
	return !s.Active && !s.Synced && s.RestartLSN != 0 && f.Local.LSN > s.RestartLSN+guestKeeps
}

// guestWords say what is wrong with them. Callers hold the facts.
func (f *Facts) guestWords(leads bool, taken []string, now election.Instant) (out []string) {
	if missing := f.MissingSlots(now); leads && len(missing) > 0 {
		out = append(out, fmt.Sprintf("the primary before this one had replication slots that are missing here: %s. Whoever reads by one receives nothing: "+
			"make it anew, and copy anew what was written since. Not needed any more: nothing to do", strings.Join(missing, ", ")))
	}
	if names := strings.Join(f.slots.fresh.Names, ", "); leads && names != "" && now-f.slots.fresh.At < member.MissedFor {
		out = append(out, "replication slots were copied here less than a minute before this member led, and may lack what their readers need: "+names+
			". If a reader fails, or misses something: make its slot anew, and copy anew what it reads")
	}
	for _, name := range taken {
		out = append(out, fmt.Sprintf("slots: %s: there is a replication slot of this name that is of another kind, and not pgha's: drop it, or take another name", name))
	}
	for _, s := range f.Local.Slots {
		if m, _ := f.Known.SlotUser(s.Name); leads && m != nil && f.unused(&s) {
			out = append(out, fmt.Sprintf("pg_wal grows for %s, which does not stream: pghactl why %[1]s. To free the space, after which %[1]s is copied anew: "+
				"SELECT pg_drop_replication_slot('%s')", m.Name, s.Name))
		}
	}
	for _, s := range f.GuestSlots() {
		switch {
		case !leads && f.Permanent(s.Name) && f.Known.Cluster.Status.HasSlot(s.Name): // its reader is elsewhere, and it moves on with that
		case s.WALStatus == "lost":
			out = append(out, fmt.Sprintf("replication slot %s has lost its WAL (max_slot_wal_keep_size): whoever reads by it must begin anew, with a new slot", s.Name))
		case f.unused(&s):
			out = append(out, fmt.Sprintf("replication slot %s is used by nobody, and pg_wal grows for it. Start whoever reads by it, "+
				"or: SELECT pg_drop_replication_slot('%[1]s')", s.Name))
		}
	}
	return out
}
