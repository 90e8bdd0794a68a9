package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// releaseInterval is how often released slots are dropped again during the checkpoint.
const releaseInterval = 200 * time.Millisecond

// releaseSlots drops slots, disconnecting their consumers, and runs a checkpoint that removes their WAL. Physical slots
// are then created again, so that their consumers can stream once they have a new clone or have read the archive.
func (s *Slots) releaseSlots(ctx context.Context, conn *pgx.Conn, slots []Slot) (released []string, err error) {
	for _, slot := range slots {
		if err := evictSlot(ctx, conn, slot); err != nil {
			return released, fmt.Errorf("replication slot %s: could not release it: %w", slot.Name, err)
		}
		released = append(released, slot.Name)
	}
	done := make(chan error, 1)
	go func() { done <- s.conns.checkpoint(ctx) }()
	tick := time.NewTicker(releaseInterval)
	defer tick.Stop()
	for waiting := true; waiting; {
		select {
		case err = <-done:
			waiting = false
		case <-tick.C:
			// A member creates its missing slot, and moves it back to its own position when it reconnects. The
			// checkpoint would then remove nothing.
			for _, slot := range slots {
				if slot.Physical {
					_ = evictSlot(ctx, conn, slot) // at worst, the slot is released once more
				}
			}
		}
	}
	for _, slot := range slots {
		if slot.Physical {
			_, cerr := s.createSlot(ctx, conn, pgstate.WantedSlot{Name: slot.Name})
			err = errors.Join(err, cerr)
		}
	}
	return released, err
}

// evictSlot drops a slot if it exists. It terminates the WAL sender of a physical slot first. That takes two signals if
// the consumer is frozen: after the first, the sender blocks while sending its error message.
func evictSlot(ctx context.Context, conn *pgx.Conn, slot Slot) (err error) {
	const attempts = 50 // of 100 ms each
	for range attempts {
		_, err = conn.Exec(ctx,
			`SELECT CASE WHEN s.active AND $2 THEN pg_catalog.pg_terminate_backend(s.active_pid, 100) END,
			pg_catalog.pg_drop_replication_slot(s.slot_name)
			FROM pg_catalog.pg_replication_slots s WHERE s.slot_name::text = $1`, slot.Name, slot.Physical)
		if sqlState(err) != codeObjectInUse || !slot.Physical {
			break
		}
	}
	return err
}
