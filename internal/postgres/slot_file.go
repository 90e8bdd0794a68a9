package postgres

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// Offsets in ReplicationSlotOnDisk, PostgreSQL 14 to 19. The last two fields exist from version 17.
const (
	slotChecksumAt    = 4
	slotVersionAt     = 8 // the checksum covers the rest of the file
	slotNameAt        = 16
	slotDatabaseAt    = 80
	slotPersistencyAt = 84 // zero for a persistent slot
	restartAt         = 96
	slotConfirmedAt   = 112
	slotPluginAt      = 129
	slotSyncedAt      = 193
	slotFailoverAt    = 194
)

// slotFile is the content of the state file of a replication slot.
type slotFile []byte

func (f slotFile) checksum() uint32 {
	return crc32.Checksum(f[slotVersionAt:], crc32.MakeTable(crc32.Castagnoli))
}

// valid reports whether the file is complete. The other methods require that.
func (f slotFile) valid() bool {
	return len(f) > slotFailoverAt && binary.NativeEndian.Uint32(f[slotChecksumAt:]) == f.checksum()
}

// persistent reports whether PostgreSQL keeps the slot at startup.
func (f slotFile) persistent() bool { return binary.NativeEndian.Uint32(f[slotPersistencyAt:]) == 0 }

// lasting reports whether the file is that of a persistent logical slot.
func (f slotFile) lasting() bool {
	return f.persistent() && binary.NativeEndian.Uint32(f[slotDatabaseAt:]) != 0
}

func (f slotFile) restart() uint64 { return binary.NativeEndian.Uint64(f[restartAt:]) }

// setSynced hands a failover slot to PostgreSQL's synchronization, or takes it back, and reports whether that changed
// the file. The synchronization stops at a slot without that mark, and SQL cannot advance a slot with it.
func (f slotFile) setSynced(major int, synced bool) (changed bool) {
	if major < failoverSlotsSince {
		return false
	}
	mark := byte(0)
	if synced {
		mark = f[slotFailoverAt]
	}
	changed, f[slotSyncedAt] = f[slotSyncedAt] != mark, mark
	binary.NativeEndian.PutUint32(f[slotChecksumAt:], f.checksum())
	return changed
}

// readSlotFile returns the state file of a local slot, or nil if it is missing or damaged.
func (s *Slots) readSlotFile(name string) slotFile {
	content, err := os.ReadFile(s.Data.Path("pg_replslot", name, "state"))
	if f := slotFile(content); err == nil && f.valid() {
		return f
	}
	return nil
}

// writeSlotFile creates or replaces a slot of a stopped server. PostgreSQL does not start with an incomplete slot, but
// removes directories ending in .tmp.
func (s *Slots) writeSlotFile(name string, f slotFile) error {
	dir := s.Data.Path("pg_replslot", name)
	if _, err := os.Lstat(dir); err == nil {
		return s.Data.WriteFile(filepath.Join(dir, "state"), f, s.Data.FileMode())
	}
	half := dir + ".tmp"
	return fsutil.Sequence(
		func() error { return os.RemoveAll(half) },
		func() error { return s.Data.EnsureDir(half) },
		func() error { return s.Data.WriteFile(filepath.Join(half, "state"), f, s.Data.FileMode()) },
		func() error { return os.Rename(half, dir) },
		func() error { return fsutil.Sync(filepath.Dir(dir)) },
	)
}

// removeSlotFiles removes the logical slots among names from a stopped server.
func (s *Slots) removeSlotFiles(names []string) error {
	var errs []error
	for _, name := range names {
		if f := s.readSlotFile(name); f == nil || !f.lasting() {
			continue
		}
		dir := s.Data.Path("pg_replslot", name)
		if err := fsutil.Sequence(
			func() error { return os.RemoveAll(dir + ".tmp") },
			func() error { return os.Rename(dir, dir+".tmp") },
			func() error { return fsutil.Sync(filepath.Dir(dir)) },
			func() error { return os.RemoveAll(dir + ".tmp") },
		); err != nil {
			errs = append(errs, fmt.Errorf("could not remove the copy of logical slot %s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}

// OfStoppedPrimary returns the control file and the persistent logical slots of a stopped server that last ran as a
// primary. It returns no slots for a standby.
func (s *Slots) OfStoppedPrimary() (wal.ControlData, []Slot, error) {
	c, err := s.Data.Control()
	primary := c.State == wal.ShutDown || c.State == wal.ShuttingDown || c.State == wal.InProduction
	if err != nil || !primary || s.major() > newestVerifiedMajor {
		return c, nil, err
	}
	entries, err := os.ReadDir(s.Data.Path("pg_replslot"))
	var slots []Slot
	for _, e := range entries {
		if f := s.readSlotFile(e.Name()); f != nil && f.lasting() && filepath.Ext(e.Name()) == "" {
			plugin, _, _ := bytes.Cut(f[slotPluginAt:slotSyncedAt], []byte{0})
			confirmed := pgstate.LSN(binary.NativeEndian.Uint64(f[slotConfirmedAt:]))
			slots = append(slots, Slot{Name: e.Name(), Plugin: string(plugin), ConfirmedLSN: confirmed})
		}
	}
	return c, slots, err
}
