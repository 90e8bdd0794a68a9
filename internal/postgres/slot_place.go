package postgres

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// SQL creates a standby's slot at the last restartpoint, and cannot move it back. A slot that has to retain older WAL
// from the first moment is therefore written as a file before the server starts.

// slotFormat is an empty physical slot with the header that a server of that major version has written.
type slotFormat struct {
	major int
	empty slotFile
}

// storedSlots returns the valid state files of the local slots by name. On a running server, they are as old as the
// last checkpoint.
func (s *Slots) storedSlots() map[string]slotFile {
	files := map[string]slotFile{}
	if s.major() > newestVerifiedMajor {
		return files
	}
	entries, _ := os.ReadDir(s.Data.Path("pg_replslot")) // there may be no data
	for _, e := range entries {
		if f := s.readSlotFile(e.Name()); f != nil {
			files[e.Name()] = f
			empty := make(slotFile, len(f))
			copy(empty, f[:slotNameAt])
			s.format.Store(&slotFormat{s.major(), empty})
		}
	}
	return files
}

// StoredPositions returns the position from which the named physical slot retains WAL, and the lowest such position of
// the other slots, according to their files. Zero means that there is no such slot. Call it before a rewind, which
// removes all slots, so that Place can work afterward.
func (s *Slots) StoredPositions(name string) (named, others pgstate.LSN) {
	for slot, f := range s.storedSlots() {
		switch at := pgstate.LSN(f.restart()); {
		case slot == name && !f.lasting():
			named = at
		case at != 0 && (others == 0 || at < others):
			others = at
		}
	}
	return named, others
}

// Place creates or moves a physical slot of a stopped server. limit is max_replication_slots. It does nothing if this
// process has not seen a slot of the server, because PostgreSQL does not start with a file of another format.
func (s *Slots) Place(name string, at pgstate.LSN, limit int) error {
	old, exists := s.storedSlots()[name]
	format := s.format.Load()
	if format == nil || format.major != s.major() || exists && old.lasting() {
		return nil
	}
	entries, err := os.ReadDir(s.Data.Path("pg_replslot"))
	if err == nil && !exists && len(entries) >= limit {
		err = errors.New("max_replication_slots is too low")
	}
	if err == nil {
		f := append(slotFile(nil), format.empty...)
		copy(f[slotNameAt:slotDatabaseAt-1], name)
		binary.NativeEndian.PutUint64(f[restartAt:], uint64(at))
		binary.NativeEndian.PutUint32(f[slotChecksumAt:], f.checksum())
		err = s.writeSlotFile(name, f)
	}
	if err != nil {
		return fmt.Errorf("could not write replication slot %s: %w", name, err)
	}
	return nil
}
