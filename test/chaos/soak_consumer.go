package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/test/cluster"
)

// The cluster has one logical slot at a time, which the operation slotCreation replaces. After each round, its consumer
// must have every row that was acknowledged since the creation.

// consumer is a logical slot that was created with SQL, and its reader.
type consumer struct {
	slot    string
	reader  *cluster.ChangeReader
	created time.Time
	// since is the time, on the monotonic clock, from which the reader must receive all rows. verified counts those that
	// it was found to have.
	since    time.Duration
	verified int
	// protected is set if every standby had a copy at the end of the last round.
	protected bool
}

const (
	// Since PostgreSQL 16, a standby would create the slot too.
	createSlot = `SELECT pg_create_logical_replication_slot('%[1]s', 'test_decoding', failover => %[2]t)
		WHERE NOT pg_is_in_recovery() AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '%[1]s');
		` + slotIsValid
	slotIsValid = `SELECT count(*) = 1 FROM pg_replication_slots WHERE slot_name = '%[1]s' AND NOT pg_is_in_recovery()
		AND NOT temporary AND confirmed_flush_lsn IS NOT NULL AND invalidation_reason IS NULL`
	dropSlot = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '%s'"
)

// onPrimary runs a statement on the current primary.
func (s *runner) onPrimary(ctx context.Context, format string, args ...any) (string, error) {
	primary := s.c.Primary(ctx)
	if primary == nil {
		return "", errors.New("no primary")
	}
	return primary.SQL(ctx, fmt.Sprintf(format, args...))
}

// startConsumer creates a slot, and waits until it is protected or lost. Every second slot has the failover property.
func startConsumer(ctx context.Context, j *job) error {
	s, k := j.s, j.s.soak
	k.SlotsCreated++
	c, failover := &consumer{slot: fmt.Sprintf("feed_%03d", k.SlotsCreated)}, (int(s.o.seed)+k.SlotsCreated)%2 == 0
	err := retry(ctx, func() error {
		c.created = time.Now()
		if valid, err := s.onPrimary(ctx, createSlot, c.slot, failover); valid != "t" {
			return errors.Join(fmt.Errorf("could not create slot %s", c.slot), err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	s.logf("    created slot %s, failover %t", c.slot, failover)
	c.since, c.reader = cluster.Mono(), s.readChanges(ctx, c.slot)
	k.consumer = c
	return retry(ctx, func() error {
		if valid, _ := s.onPrimary(ctx, slotIsValid, c.slot); valid == "f" {
			return nil // checkConsumer judges that
		}
		return s.slotIsProtected(ctx)
	})
}

func (s *runner) readChanges(ctx context.Context, slot string) *cluster.ChangeReader {
	// Without tcp_user_timeout, the reader would wait for minutes after a network fault.
	return s.c.ReadChanges(ctx, s.soak.primaryDSN+"&connect_timeout=2&tcp_user_timeout=10000", slot)
}

// slotIsProtected returns an error unless all standbys have a copy of the consumer's slot, or there is no consumer.
func (s *runner) slotIsProtected(ctx context.Context) error {
	c, primary := s.soak.consumer, s.c.Primary(ctx)
	if c == nil {
		return nil
	}
	if primary == nil {
		return errors.New("no primary")
	}
	if err := s.c.CheckSlotCopies(ctx, primary, c.slot); err != nil {
		return errors.New(firstLine(err.Error()))
	}
	return nil
}

// dropConsumer stops the consumer, if there is one, and drops its slot if the primary has it.
func (s *runner) dropConsumer(ctx context.Context) error {
	c := s.soak.consumer
	if c == nil {
		return nil
	}
	s.soak.consumer, s.soak.droppedSlot = nil, c.slot
	c.reader.Stop()
	return s.eventually(ctx, s.o.heal, func(ctx context.Context) error {
		_, err := s.onPrimary(ctx, dropSlot, c.slot) // it fails until the reader's session has ended
		return err
	})
}

// dropReturnedSlot drops a slot again that a failover has brought back, because the standbys had not yet dropped their
// copies. A slot that returns in a later step retains WAL, which awaitWhole reports.
func (s *runner) dropReturnedSlot(ctx context.Context, st step) error {
	slot := s.soak.droppedSlot
	s.soak.droppedSlot = ""
	if slot == "" || len(st.kinds) == 0 {
		return nil
	}
	return s.eventually(ctx, s.o.heal, func(ctx context.Context) error {
		returned, err := s.onPrimary(ctx, slotIsValid, slot)
		if returned == "t" {
			s.logf("  slot %s has returned; dropping it again", slot)
			_, err = s.onPrimary(ctx, dropSlot, slot)
		}
		return err
	})
}

// checkConsumer verifies the slot and the received rows after a step.
func (s *runner) checkConsumer(ctx context.Context, st step) error {
	c := s.soak.consumer
	if c == nil {
		return nil
	}
	var valid string
	err := s.eventually(ctx, s.o.heal, func(ctx context.Context) (err error) {
		valid, err = s.onPrimary(ctx, slotIsValid, c.slot)
		return err
	})
	if err != nil {
		return err
	}
	if valid != "t" {
		return s.handleLostSlot(ctx, st)
	}
	if err := s.awaitChanges(ctx); err != nil {
		s.violation(ctx, "%v", err)
		c.since, c.verified = cluster.Mono(), 0 // the next rounds do not wait for the same rows
	}
	// A standby with a full disk gives up its copy for ten minutes, in which switchovers are refused.
	released := func(m *cluster.Member) bool { return m.Reported(cluster.JournalEvent("slot.released").With(c.slot)) }
	if named(st.name(), "disk full") && slices.ContainsFunc(s.c.Members, released) {
		s.logf("  dropping slot %s, because a standby has released its copy", c.slot)
		return s.dropConsumer(ctx)
	}
	return nil
}

// awaitChanges waits until the consumer has the rows that have been acknowledged.
func (s *runner) awaitChanges(ctx context.Context) error {
	c := s.soak.consumer
	due := slices.DeleteFunc(byArrival(s.clients.ledgers()...), func(a cluster.Ack) bool { return a.Sent < c.since })
	return s.eventually(ctx, s.o.heal, func(context.Context) error {
		if missed := cluster.Lost(due, c.reader.IDs()); len(missed) > 0 {
			first := due[slices.IndexFunc(due, func(a cluster.Ack) bool { return a.ID == missed[0] })]
			return fmt.Errorf("the consumer of slot %s lacks %d of %d acknowledged rows\nfirst: %+v\nlast exit: %s",
				c.slot, len(missed), len(due), first, c.reader.LastFailure())
		}
		s.soak.RowsConsumed += len(due) - c.verified
		c.verified = len(due)
		return nil
	})
}

// handleLostSlot accepts the loss of a slot only if the history has it, and the new leader may have had no copy: the slot
// was new, or the step may have both rebuilt a member and replaced the primary. It then gives the slot up.
func (s *runner) handleLostSlot(ctx context.Context, st step) error {
	c := s.soak.consumer
	s.soak.SlotsLost++
	s.logf("  slot %s is lost", c.slot)
	if c.protected && len(st.kinds) < 2 && !st.disturbed() {
		s.violation(ctx, "slot %s was lost although every standby had a copy", c.slot)
	}
	err := s.eventually(ctx, s.o.heal, func(ctx context.Context) error {
		var log history.Log
		err := readJSON(ctx, s.c.Members[0], &log, "history")
		if !slices.ContainsFunc(log.RoleChanges, func(r history.RoleChange) bool {
			return r.Time.After(c.created) && slices.Contains(r.LostSlots, c.slot)
		}) {
			return errors.Join(fmt.Errorf("the history does not report the loss of slot %s", c.slot), err)
		}
		return nil
	})
	if err != nil {
		s.violation(ctx, "%v", err)
	}
	if err := s.dropConsumer(ctx); err != nil {
		return err
	}
	return s.eventually(ctx, s.o.heal, func(ctx context.Context) error {
		all, err := s.list(ctx)
		if slices.ContainsFunc(all.Problems, func(p listedProblem) bool {
			return p.Code == "slot_missing_after_failover" && strings.Contains(p.Summary, c.slot)
		}) {
			s.logf("    %s$ pghactl forget-slots --force", s.c.Members[0].Name)
			_, err = pghactl(ctx, s.c.Members[0], "forget-slots", "--force")
		}
		return err
	})
}

// checkLastChanges checks the consumer after the clients have stopped.
func (s *runner) checkLastChanges(ctx context.Context) error {
	if s.soak.consumer != nil {
		if err := s.awaitChanges(ctx); err != nil {
			return err
		}
	}
	if s.soak.RowsConsumed == 0 {
		return errors.New("no consumer has received a row")
	}
	return nil
}
