//go:build integration

package integration

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
)

func TestSubscriber_SurvivesLeaderChanges(t *testing.T) {
	t.Parallel()
	newScenario(t, logicalOptions(t)).checkLogicalConsumers(false)
}

// logicalOptions returns the options for a cluster with logical replication consumers.
func logicalOptions(t *testing.T) cluster.Options {
	t.Helper()
	return cluster.Options{HAProxy: true, Parameters: map[string]any{"wal_level": "logical"}}
}

// checkLogicalConsumers checks that a subscriber and pg_recvlogical continue across leader changes. $PGHA_ROUNDS sets
// the number of rounds, each with one switchover and one failover. If nativeSync is set, PostgreSQL rather than pgha
// synchronizes the slots to the standbys.
func (s *scenario) checkLogicalConsumers(nativeSync bool) {
	t := s.T
	rounds, err := strconv.Atoi(os.Getenv("PGHA_ROUNDS"))
	if err != nil {
		rounds = 2
	}
	w := s.startWriter(cluster.WriterOptions{})
	waitSlots := s.createConsumerSlots(nativeSync)
	first, err := strconv.ParseInt(s.sql(s.waitStable(), "SELECT max(id) FROM ledger"), 10, 64)
	s.must(err)
	changes, soFar := s.readChanges("reader")
	// number of rows received by the reader -> ID confirmed by the slot on every member at that time
	confirmed := map[int]int64{}
	sub := pgtest.Start(t)
	sub.SQL(t, "CREATE TABLE ledger (id bigint PRIMARY KEY, at timestamptz)")
	sub.SQL(t, "CREATE SUBSCRIPTION feed CONNECTION '"+s.ProxyDSN()+"' PUBLICATION feed WITH (create_slot = false)")
	for i := range rounds {
		for _, crash := range []bool{false, true} { // the member that created the slot switches over first
			old := s.waitStable()
			waitSlots()
			id := s.waitReaderConfirmed(old)
			confirmed[len(soFar())] = id
			if crash {
				s.must(old.Crash(s.ctx))
			} else {
				s.post("/switchover", map[string]any{"leader": old.Name}, 200, "witched over")
			}
			next, err := s.WaitPrimary(s.ctx, promoteTimeout, old)
			s.must(err)
			s.must(w.WaitAcks(s.ctx, 25, shortTimeout))
			newest := s.sql(next, "SELECT max(id) FROM ledger")
			s.must(s.WaitFor(s.ctx, recoveryTimeout, fmt.Sprintf("round %d: the subscriber to receive rows from %s",
				i+1, next.Name), func(ctx context.Context) (bool, string) {
				got, err := pgtest.Query(ctx, sub.DSN(), "SELECT max(id) >= "+newest+" FROM ledger")
				return err == nil && got == "t", fmt.Sprintf("%s, %v\n%s", got, err, sub.Log())
			}))
			s.waitSlot(next, "reader", "confirmed_flush_lsn > '"+s.sql(next, "SELECT pg_current_wal_lsn()")+"'")
			s.must(old.PowerOn(s.ctx))
		}
	}
	w.Stop()
	last := s.waitStable()
	rows, end := s.sql(last, "SELECT json_agg(id) FROM ledger"), s.sql(last,
		"SELECT pg_logical_emit_message(true, 'the', 'end')")
	s.waitSlot(last, "feed", "confirmed_flush_lsn > '"+end+"'")
	s.waitSlot(last, "reader", "confirmed_flush_lsn > '"+end+"'")
	got, err := pgtest.Query(s.ctx, sub.DSN(), "SELECT json_agg(id) FROM ledger")
	s.must(err)
	subscriber, reader := s.compare(s.parseIDs(got), s.parseIDs(rows), 0), s.compare(changes(), s.parseIDs(rows), first)
	t.Logf("%d leader changes\nsubscriber: %s\nreader: %s", 2*rounds, subscriber, reader)
	// Before PostgreSQL 17, both consumers can receive changes that no standby has yet. If the primary then fails, the
	// subscriber resumes from its recorded position and can skip rows.
	if len(reader.missed) > 0 || len(subscriber.missed) > 0 && len(subscriber.phantom) == 0 || nativeSync &&
		len(subscriber.phantom)+len(reader.phantom) > 0 {
		t.Errorf("a consumer missed rows or received rows that were lost\n%s", s.Dump(s.ctx))
	}
	for had, id := range confirmed {
		if again := slices.Min(soFar()[had:]); again <= id {
			t.Errorf("the reader received row %d again, although every slot was past row %d", again, id)
		}
	}
	s.verify(noLoss, 0, w, nil)
}

// waitReaderConfirmed waits until the reader's slot is past the newest row on every member, and returns the ID of that
// row. PostgreSQL does not resend older rows.
func (s *scenario) waitReaderConfirmed(primary *cluster.Member) int64 {
	s.Helper()
	id, err := strconv.ParseInt(s.sql(primary, "SELECT max(id) FROM ledger"), 10, 64)
	s.must(err)
	at := s.sql(primary, "SELECT pg_current_wal_lsn()")
	for _, m := range s.Members {
		s.waitSlot(m, "reader", "confirmed_flush_lsn > '"+at+"'")
	}
	return id
}

// createConsumerSlots creates slots for a subscriber and for pg_recvlogical. The returned function waits until every
// member has both.
func (s *scenario) createConsumerSlots(nativeSync bool) (waitSlots func()) {
	s.Helper()
	primary, present := s.waitStable(), ""
	// must exist before the slot, because decoding looks it up from the slot's position
	s.sql(primary, "CREATE PUBLICATION feed FOR TABLE ledger")
	waitSlots = func() {
		s.Helper()
		for _, m := range s.Members { // PostgreSQL may check for slots to synchronize only every 30 seconds
			s.must(s.WaitFor(s.ctx, recoveryTimeout, "the slots on "+m.Name, func(ctx context.Context) (bool, string) {
				n, err := m.SQL(ctx, "SELECT count(*) FROM pg_replication_slots WHERE "+present+"slot_name IN ('feed', 'reader')")
				return err == nil && n == "2", fmt.Sprint(n, err)
			}))
		}
	}
	if nativeSync { // synchronization starts once the slots are consumed
		s.sql(primary, "SELECT pg_create_logical_replication_slot('feed', 'pgoutput', failover => true)")
		s.sql(primary, "SELECT pg_create_logical_replication_slot('reader', 'test_decoding', failover => true)")
		present = "failover AND (synced OR NOT pg_is_in_recovery()) AND NOT temporary AND "
		return waitSlots
	}
	s.patch(map[string]any{"slots": map[string]any{
		"feed":   map[string]any{"type": "logical", "database": "postgres", "plugin": "pgoutput"},
		"reader": map[string]any{"type": "logical", "database": "postgres", "plugin": "test_decoding"},
	}})
	waitSlots()
	return waitSlots
}

// readChanges runs pg_recvlogical against the current primary and restarts it whenever it exits. Unlike a subscriber,
// it resumes from the slot's position rather than from a position that it recorded. Both returned functions return the
// received row IDs; all stops the reader first.
func (s *scenario) readChanges(slot string) (all, soFar func() []int64) {
	file, done := filepath.Join(s.TempDir(), "changes"), make(chan struct{})
	ctx, stop := context.WithCancel(s.ctx)
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			// Errors are expected when the server stops or the context is canceled.
			_ = exec.CommandContext(ctx, filepath.Join(postgresBin, "pg_recvlogical"), "--start", "--no-loop", "--slot",
				slot, "-d", s.ProxyDSN(),
				"--status-interval", "1", "--fsync-interval", "1", "--file", file).Run()
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
			}
		}
	}()
	end := func() { stop(); <-done }
	s.Cleanup(end)
	soFar = func() []int64 {
		text, err := os.ReadFile(file)
		s.must(err)
		var ids []string
		for _, id := range regexp.MustCompile(`INSERT: id\[bigint\]:(\d+) `).FindAllStringSubmatch(string(text), -1) {
			ids = append(ids, id[1])
		}
		return s.parseIDs("[" + strings.Join(ids, ",") + "]")
	}
	return func() []int64 { end(); return soFar() }, soFar
}

// parseIDs parses a JSON array of row IDs.
func (s *scenario) parseIDs(list string) (ids []int64) {
	s.must(json.Unmarshal([]byte(list), &ids))
	return ids
}

// consumerReport compares the rows that a consumer received with the rows in the table. longestRun is the largest
// number of consecutive duplicates, and phantom lists received rows that the table does not contain.
type consumerReport struct {
	rows, duplicates, longestRun int
	missed, phantom              []int64
}

func (c consumerReport) String() string {
	return fmt.Sprintf("%d rows, %d duplicates, at most %d consecutive; missed %v, phantom %v", c.rows, c.duplicates,
		c.longestRun, c.missed, c.phantom)
}

// compare compares the received ids with the rows in the table. Rows up to and including first may be missing.
func (s *scenario) compare(ids, rows []int64, first int64) (c consumerReport) {
	present, seen, run := map[int64]bool{}, map[int64]bool{}, 0
	for _, id := range rows {
		present[id] = true
	}
	for _, id := range ids {
		if run++; !seen[id] {
			run = 0
		}
		if run > 0 {
			c.duplicates++
		} else if !present[id] {
			c.phantom = append(c.phantom, id)
		}
		seen[id], c.longestRun = true, max(c.longestRun, run)
	}
	for _, id := range rows {
		if id > first && !seen[id] {
			c.missed = append(c.missed, id)
		}
	}
	c.rows = len(ids)
	return c
}
