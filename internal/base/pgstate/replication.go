package pgstate

import (
	"fmt"
	"slices"
	"strings"
)

// SyncSetting is a parsed value of synchronous_standby_names. The zero value waits for no standby.
type SyncSetting struct {
	// Any selects ANY Wait of Names instead of FIRST Wait.
	Any   bool
	Wait  int
	Names []string // sorted
}

func (s SyncSetting) String() string {
	switch {
	case s.Wait == 0:
		return "none"
	case s.Any:
		return fmt.Sprintf("any %d of %s", s.Wait, strings.Join(s.Names, ","))
	}
	return fmt.Sprintf("%d of %s", s.Wait, strings.Join(s.Names, ","))
}

// Equal reports whether two settings are equivalent. All settings that wait for no standby are equal.
func (s SyncSetting) Equal(o SyncSetting) bool {
	if s.Wait == 0 || o.Wait == 0 {
		return s.Wait == o.Wait
	}
	return s.Any == o.Any && s.Wait == o.Wait && slices.Equal(s.Names, o.Names)
}

// LocalSync is the state of synchronous_standby_names on the local server.
type LocalSync struct {
	Known bool
	// Setting is the value in the configuration files, for which a reload was requested.
	Setting SyncSetting
	// Foreign is true if the server's value was not written by pgha.
	Foreign bool
	// Applied is true once backends and walsenders are proven to use Setting (docs/development/proofs.md, hazard 13).
	// Barrier is the end of WAL read after that proof: every commit that did not wait under Setting precedes it.
	Applied bool
	Barrier LSN
	// DataIDs lists the members named in Setting with the data ID that each had published when Barrier was read.
	// Earlier acknowledgments under the same name may have come from other data. It is nil if unknown.
	DataIDs []Voter
}

// Voter is a member name and a data ID. A vote cast with a different data ID does not count (docs/development/proofs.md,
// hazard 9).
type Voter struct{ Name, Data string }

// Slot is a replication slot. The JSON names match the columns of the query that reads it.
type Slot struct {
	Name         string `json:"name"`
	Physical     bool   `json:"physical"`
	Temporary    bool   `json:"temporary"`
	Active       bool   `json:"active"`
	ActivePID    int    `json:"active_pid"`
	RestartLSN   LSN    `json:"restart"`    // zero if no WAL is reserved
	WALStatus    string `json:"wal_status"` // reserved, extended, unreserved, lost
	Failover     bool   `json:"failover"`   // PostgreSQL 17
	Synced       bool   `json:"synced"`     // PostgreSQL 17
	ConfirmedLSN LSN    `json:"confirmed"`  // position confirmed by the consumer of a logical slot
	Database     string `json:"database"`   // logical slots only
	Plugin       string `json:"plugin"`
	// Xmin is true if the slot prevents vacuum from removing rows.
	Xmin bool `json:"xmin"`
	// Invalidation is PostgreSQL's reason for invalidating the slot, such as rows_removed. Before version 17 it is
	// empty if the slot has lost its WAL.
	Invalidation string `json:"invalidation"`
	DatabaseID   uint32 `json:"database_id"` // logical slots only
	TwoPhase     bool   `json:"two_phase"`
}

// Lost reports whether PostgreSQL has invalidated the slot, for any reason.
func (s *Slot) Lost() bool { return s.WALStatus == "lost" }

// Position returns the position of the slot's consumer.
func (s *Slot) Position() LSN {
	if s.Physical {
		return s.RestartLSN
	}
	return s.ConfirmedLSN
}

// WantedSlot is a slot that a server should have. Plugin is set for a logical slot, and so is Database if the slot is
// permanent or is to be advanced.
type WantedSlot struct {
	Name, Database, Plugin string
	// Permanent is true for a slot defined in the configuration. All other physical slots belong to members.
	Permanent bool
	// Reached is the position of a consumer that reads from another server; the local slot is advanced to it. It is
	// zero if the consumer reads from this server or its position is unknown.
	Reached LSN
	// Failover creates a logical slot with the failover property, where PostgreSQL has it. synchronized_standby_slots
	// applies only to such slots.
	Failover bool
	// Synced is true if PostgreSQL copies the slot to standbys, provided that it has the failover property.
	Synced bool
	// Source is the leader's description of a logical slot, or the zero value.
	Source LogicalSlot
	// Replace is true if an existing copy is to be replaced.
	Replace bool
}

// LeftToPostgres reports whether PostgreSQL maintains the copies of w, as far as that is known.
func (w *WantedSlot) LeftToPostgres() bool {
	return w.Synced && (w.Source.Failover || w.Source.Name == "")
}

// Logical reports whether w is a logical slot.
func (w *WantedSlot) Logical() bool { return w.Plugin != "" }

// Fits reports whether the existing slot s has the wanted type and, if it is logical, database and plugin.
func (w *WantedSlot) Fits(s *Slot) bool {
	sameDecoding := s.Database == w.Database && s.Plugin == w.Plugin
	return s.Physical != w.Logical() && (s.Physical || sameDecoding)
}

// SlotChanges lists the changes to a server's slots, in the order of execution.
type SlotChanges struct {
	Drop    []string
	Advance []WantedSlot
	Create  []WantedSlot
	// Release lists slots whose WAL is removed although their consumers need it. Only ReleaseSlots sets it.
	Release []Slot
}

// Empty reports whether there are no changes.
func (c *SlotChanges) Empty() bool { return len(c.Drop)+len(c.Create)+len(c.Advance) == 0 }

func (c SlotChanges) String() string {
	var parts []string
	if len(c.Drop) > 0 {
		parts = append(parts, "drop", strings.Join(c.Drop, " "))
	}
	for i, w := range c.Advance {
		if i == 0 {
			parts = append(parts, "advance")
		}
		parts = append(parts, w.Name, "to", w.Reached.String())
	}
	for i, w := range c.Create {
		if i == 0 {
			parts = append(parts, "create")
		}
		parts = append(parts, w.Name)
	}
	return strings.Join(parts, " ")
}

// maxIdentifier is PostgreSQL's maximum identifier length, NAMEDATALEN - 1 bytes.
const maxIdentifier = 63

func validSlotRune(r rune) bool { return r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '_' }

// SlotName returns the name of a member's replication slot (row H-107). The member name is lower-cased, "-" and "."
// become "_", any other character outside [a-z0-9_] becomes "u" and its four-digit decimal code point, and the result
// is truncated to 63 bytes. Two members can map to the same slot name.
func SlotName(member string) string {
	if len(member) <= maxIdentifier && !strings.ContainsFunc(member, func(r rune) bool { return !validSlotRune(r) }) {
		return member // fast path: most names are valid, and every decision calls this
	}
	var b strings.Builder
	for _, r := range strings.ToLower(member) {
		switch {
		case validSlotRune(r):
			b.WriteRune(r)
		case r == '-', r == '.':
			b.WriteByte('_')
		default:
			fmt.Fprintf(&b, "u%04d", r)
		}
	}
	s := b.String()
	return s[:min(len(s), maxIdentifier)]
}
