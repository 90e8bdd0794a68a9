package pgstate

import (
	"strconv"
	"strings"
)

// LogicalSlot describes a lasting logical slot of the leader, so that a standby can judge its copy.
type LogicalSlot struct {
	Name string
	// DatabaseID is the OID of the database, which unlike its name cannot change or be reused.
	DatabaseID         uint32
	Plugin             string
	TwoPhase, Failover bool
	// Since is the end of the leader's WAL when the slot was first observed in this form. It distinguishes a slot from
	// an earlier one with the same name, whose consumer cannot have passed that position.
	Since LSN
}

// ID identifies the slot among all that ever had its name.
func (d LogicalSlot) ID() string { return d.Name + "@" + strconv.FormatUint(uint64(d.Since), 16) }

// Describes reports whether s has the name and the properties of d.
func (d LogicalSlot) Describes(s *Slot) bool { return d == s.Describe(d.Since) }

// Describe returns the description of a logical slot.
func (s *Slot) Describe(since LSN) LogicalSlot {
	return LogicalSlot{
		Name: s.Name, DatabaseID: s.DatabaseID, Plugin: s.Plugin, TwoPhase: s.TwoPhase, Failover: s.Failover, Since: since,
	}
}

// synchronizesTable reports whether name has the form pg_%u_sync_%u_%llu, which PostgreSQL's manual gives for the slots
// of a subscription's initial table copies.
func synchronizesTable(name string) bool {
	parts := strings.Split(name, "_")
	return len(parts) == 5 && parts[0] == "pg" && parts[2] == "sync" &&
		strings.Trim(parts[1]+parts[3]+parts[4], "0123456789") == ""
}

// Lasting reports whether s is a valid logical slot that is meant to outlive its session. A slot that is still being
// created has no position.
func (s *Slot) Lasting() bool {
	return !s.Physical && !s.Temporary && !s.Lost() && s.ConfirmedLSN != 0 && !synchronizesTable(s.Name)
}

// SlotCopies describes what a standby does with its logical slots before it starts.
type SlotCopies struct {
	// Want lists the slots that are copied if they are missing or marked with Replace.
	Want []WantedSlot
	// Obsolete names the copies that are removed. Owned names all copies, which are removed unless the server will
	// allow logical slots. Logical is true if its wal_level is logical.
	Obsolete, Owned []string
	Logical         bool
	// Limit is max_replication_slots. With more slots than that, the server would not start.
	Limit int
}
