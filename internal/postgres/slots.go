package postgres

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/fsutil"
)

// SlotChanges says what SetSlots did, by slot name.
type SlotChanges struct{ Created, Dropped []string }

// Any says whether something changed that people may want to know.
func (c SlotChanges) Any() bool { return len(c.Created)+len(c.Dropped) > 0 }

// SetSlots changes the slots. One that somebody has begun to use is not dropped.
func (s *Server) SetSlots(ctx context.Context, c election.SlotChanges) (done SlotChanges, err error) {
	conn, err := s.adminConnect(ctx, s.opt.Database)
	if err != nil {
		return done, fmt.Errorf("slots: %w", err)
	}
	defer closeConn(conn)
	var errs []error
	failed := func(name, what string, err error) bool {
		if err != nil {
			errs = append(errs, fmt.Errorf("slot %s: %s: %w", name, what, err))
		}
		return err != nil
	}
	for _, name := range c.Drop {
		dropped, err := dropSlot(ctx, conn, name)
		if !failed(name, "drop", err) && dropped {
			done.Dropped = append(done.Dropped, name)
		}
	}
	for _, w := range c.Advance {
		failed(w.Name, "advance", s.advanceSlot(ctx, conn, w))
	}
	for _, w := range c.Make {
		made, err := s.makeSlot(ctx, conn, w)
		if !failed(w.Name, "create", err) && made {
			done.Created = append(done.Created, w.Name)
		}
	}
	return done, errors.Join(errs...)
}

// inDatabase runs fn on a connection to a database, as whatever reads a logical slot must; empty: conn will do.
func (s *Server) inDatabase(ctx context.Context, conn *pgx.Conn, database string, fn func(*pgx.Conn) error) error {
	if database == "" || database == s.opt.Database {
		return fn(conn)
	}
	other, err := s.adminConnect(ctx, database)
	if err != nil {
		return err
	}
	defer closeConn(other)
	return fn(other)
}

// makeSlot makes a slot. A logical one waits until all transactions have ended that run now.
func (s *Server) makeSlot(ctx context.Context, conn *pgx.Conn, w election.WantedSlot) (made bool, err error) {
	err = s.inDatabase(ctx, conn, w.Database, func(conn *pgx.Conn) error {
		if w.Logical() {
			_, err := conn.Exec(ctx, "SELECT pg_create_logical_replication_slot($1, $2)", w.Name, w.Plugin)
			return err
		}
		_, err := conn.Exec(ctx, "SELECT pg_create_physical_replication_slot($1, true)", w.Name)
		return err
	})
	if sqlState(err) == codeDuplicateObject {
		return false, nil
	}
	return err == nil, err
}

// advanceSlot frees the log that the user of a slot has read elsewhere.
func (s *Server) advanceSlot(ctx context.Context, conn *pgx.Conn, w election.WantedSlot) error {
	return s.inDatabase(ctx, conn, w.Database, func(conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, "SELECT pg_replication_slot_advance($1, $2::text::pg_lsn)", w.Name, w.Reached.String())
		return err
	})
}

// CopySlots copies logical slots of the primary into the data of a server that is down: PostgreSQL reads them at its start only. Those that are
// there stay. note is told of the others before one is written.
func (s *Server) CopySlots(ctx context.Context, src Source, want []election.WantedSlot, note func([]string) error) (copied []string, err error) {
	dir := s.Data.Path("pg_replslot")
	var names []string
	want = slices.DeleteFunc(slices.Clone(want), func(w election.WantedSlot) bool {
		_, err := os.Lstat(filepath.Join(dir, w.Name))
		if err != nil {
			names = append(names, w.Name)
		}
		return err == nil
	})
	if len(want) == 0 {
		return nil, nil
	}
	conn, err := s.connectSource(ctx, src)
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	if err := note(names); err != nil {
		return nil, err
	}
	var failed []error // one slot that cannot be had keeps no other away
	for _, w := range want {
		name := w.Name
		state, err := s.copySnapshot(ctx, conn, func() ([]byte, error) { return slotState(ctx, conn, w) })
		if err != nil {
			failed = append(failed, fmt.Errorf("slot %s: %w", name, err))
			continue
		}
		// PostgreSQL does not start with half a slot, and removes what is called .tmp.
		half := filepath.Join(dir, name+".tmp")
		err = fsutil.Sequence(
			func() error { return os.RemoveAll(half) },
			func() error { return s.Data.EnsureDir(half) },
			func() error { return s.Data.WriteFile(filepath.Join(half, "state"), state, s.Data.FileMode()) },
			func() error { return os.Rename(half, filepath.Join(dir, name)) },
			func() error { return fsutil.Sync(dir) },
		)
		if err != nil {
			return copied, fmt.Errorf("slot %s: %w", name, err)
		}
		copied = append(copied, name)
	}
	return copied, errors.Join(failed...)
}

// slotState reads the file in which a server keeps a logical slot.
func slotState(ctx context.Context, conn *pgx.Conn, w election.WantedSlot) (state []byte, err error) {
	err = conn.QueryRow(ctx, `SELECT pg_catalog.pg_read_binary_file('pg_replslot/' || s.slot_name || '/state') FROM pg_catalog.pg_replication_slots s
		WHERE s.slot_type = 'logical' AND NOT s.temporary AND s.wal_status <> 'lost' AND s.slot_name::text = $1
		AND s.database::text = $2 AND s.plugin::text = $3`, w.Name, w.Database, w.Plugin).Scan(&state)
	if errors.Is(err, pgx.ErrNoRows) {
		err = errors.New("the leader has no such slot, or has lost its WAL")
	}
	return state, err
}

// copySnapshot copies the snapshot from which decoding by a slot begins, and returns the state of the slot that goes with it. Without the snapshot
// PostgreSQL builds a new one where transactions ran at that point, and leaves out those that commit meanwhile, without an error.
//
// A slot that has never moved has none, and needs none. But a checkpoint removes that of a slot which has just moved on: so the state is read again.
func (s *Server) copySnapshot(ctx context.Context, conn *pgx.Conn, readState func() ([]byte, error)) ([]byte, error) {
	const restartAt = 96 // restart_lsn in ReplicationSlotOnDisk, of PostgreSQL 14 to 18
	for missing := ""; ; {
		state, err := readState()
		if err != nil {
			return nil, err
		}
		if len(state) < restartAt+8 {
			return nil, errors.New("its state file is too short")
		}
		at := binary.NativeEndian.Uint64(state[restartAt:])
		path := fmt.Sprintf("pg_logical/snapshots/%X-%X.snap", at>>32, uint32(at))
		if path == missing {
			return state, nil
		}
		var snapshot []byte
		err = conn.QueryRow(ctx, "SELECT pg_catalog.pg_read_binary_file($1, 0, size, true) FROM pg_catalog.pg_stat_file($1, true)", path).Scan(&snapshot)
		if err != nil {
			return nil, err
		}
		if snapshot != nil {
			return state, s.Data.WriteFile(s.Data.Path(path), snapshot, s.Data.FileMode())
		}
		missing = path
	}
}

// readSlots reads the slots of any server.
func readSlots(ctx context.Context, conn *pgx.Conn) ([]Slot, error) {
	rows, err := conn.Query(ctx, `SELECT s.slot_name::text, s.slot_type = 'physical', s.temporary, s.active, COALESCE(s.active_pid, 0),
		COALESCE((s.restart_lsn - '0/0')::bigint, 0), COALESCE(s.wal_status, ''),
		COALESCE((to_jsonb(s)->>'failover')::boolean, false), COALESCE((to_jsonb(s)->>'synced')::boolean, false),
		COALESCE((s.confirmed_flush_lsn - '0/0')::bigint, 0), COALESCE(s.database::text, ''), COALESCE(s.plugin::text, ''),
		s.xmin IS NOT NULL OR s.slot_type = 'physical' AND s.catalog_xmin IS NOT NULL
		FROM pg_catalog.pg_replication_slots s ORDER BY 1`)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowToStructByPos[Slot])
}

func dropSlot(ctx context.Context, conn *pgx.Conn, name string) (bool, error) {
	_, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot($1)", name)
	if state := sqlState(err); state == codeUndefinedObject || state == codeObjectInUse {
		return false, nil
	}
	return err == nil, err
}
